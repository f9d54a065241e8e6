//! Computes the difference between the desired and the observed service tables.

use std::collections::BTreeSet;

use crate::datapath::reconcile::desired::DesiredServices;
use crate::datapath::reconcile::tables::{ServiceAction, ServiceTables, Steps};
use crate::services::lb::{MaglevTable, maglev};

/// Returns the steps from the observed service tables to the desired ones.
///
/// New and changed entries are written first, each after those that it refers to: backends, Maglev tables, services,
/// virtual addresses, clients, ports, and finally the switches for the lookups. Then old entries are removed in the reverse
/// order. Only old host addresses are removed before everything else, because a full map may have no room for a new
/// address. So at every step, a flow goes to the old or the new backends of a service, and all of them exist. If a step
/// fails, the caller must skip the steps after it, because they may refer to missing entries. The next plan contains
/// them again.
pub fn plan_services(desired: &DesiredServices, observed: &ServiceTables) -> Vec<ServiceAction> {
    let Steps { mut puts, deletes } = desired.tables.steps(observed, None);
    let is_backend =
        |step: &_| matches!(step, ServiceAction::PutBackend(..) | ServiceAction::PutLocalBackend(..));
    let after_backends = puts.iter().rposition(is_backend).map_or(0, |last| last + 1);
    puts.splice(after_backends..after_backends, maglev_tables(desired, observed));
    let lookups = desired.tables.lookups;
    puts.extend((lookups != observed.lookups).then_some(ServiceAction::SetLookups(lookups)));
    let (addresses, deletes): (Vec<_>, _) =
        deletes.into_iter().partition(|step| matches!(step, ServiceAction::DeleteAddress(_)));
    addresses.into_iter().chain(puts).chain(deletes).collect()
}

/// The steps that write the Maglev tables to which no observed entry refers.
fn maglev_tables(desired: &DesiredServices, observed: &ServiceTables) -> impl Iterator<Item = ServiceAction> {
    let written: BTreeSet<MaglevTable> = observed.maglev().collect();
    desired.maglev.iter().filter(move |(table, _)| !written.contains(table)).map(|(table, inputs)| {
        let entries = maglev::table(inputs.service, &inputs.backends, table.region.size());
        ServiceAction::WriteTable(table.region, entries)
    })
}
