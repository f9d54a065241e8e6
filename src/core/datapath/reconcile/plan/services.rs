//! Computes the difference between the desired and the observed service tables.

use std::collections::BTreeSet;

use crate::datapath::reconcile::desired::DesiredServices;
use crate::datapath::reconcile::tables::{
    ServiceAction, ServiceEntry, ServiceTables, Steps, TablesByFamily, VipEntry,
};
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
    let new = Vec::from_iter(desired.maglev.iter().filter(|(table, _)| !written.contains(table)));
    let offsets = new.iter().map(|(table, _)| table.region.offset()).collect();
    let writes = new.into_iter().map(|(table, inputs)| {
        let entries = maglev::table(inputs.service, &inputs.backends, table.region.size());
        ServiceAction::WriteTable(table.region, entries)
    });
    invalidations(observed, &offsets).into_iter().chain(writes)
}

/// The steps that invalidate the digests of the tables at `offsets`, which are about to be overwritten. If the agent stops
/// in between, no entry vouches for content that its table has lost.
fn invalidations(observed: &ServiceTables, offsets: &BTreeSet<u32>) -> Vec<ServiceAction> {
    let one = |table: Option<MaglevTable>| {
        table.map(|it| if offsets.contains(&it.region.offset()) { it.invalidated() } else { it })
    };
    let both = |tables: TablesByFamily| TablesByFamily { v4: one(tables.v4), v6: one(tables.v6) };
    let services = observed.services.iter().filter_map(|(slot, old)| {
        let new = ServiceEntry { all: both(old.all), local: both(old.local), ..*old };
        (new != *old).then_some(ServiceAction::PutService(*slot, new))
    });
    let detours = observed.detours.iter().filter_map(|((backend, asked), old)| {
        let new = both(*old);
        (new != *old).then_some(ServiceAction::PutDetour(*backend, *asked, new))
    });
    let vips = observed.vips.iter().filter_map(|((vni, address), old)| {
        let new = VipEntry { table: one(old.table), ..*old };
        (new != *old).then_some(ServiceAction::PutVip(*vni, *address, new))
    });
    services.chain(detours).chain(vips).collect()
}
