//! Computes the difference between the desired and the observed service tables.

use std::collections::BTreeSet;

use super::{changed, removed};
use crate::datapath::reconcile::desired::DesiredServices;
use crate::datapath::reconcile::tables::{ServiceAction, ServiceTables};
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
    let (tables, lookups) = (&desired.tables, desired.tables.lookups);
    let old_addresses = removed(&tables.addresses, &observed.addresses);
    let mut plan: Vec<ServiceAction> =
        old_addresses.map(|address| ServiceAction::DeleteAddress(*address)).collect();
    plan.extend(puts(desired, observed));
    plan.extend((lookups != observed.lookups).then_some(ServiceAction::SetLookups(lookups)));
    plan.extend(deletes(tables, observed));
    plan
}

fn puts<'a>(
    desired: &'a DesiredServices,
    observed: &'a ServiceTables,
) -> impl Iterator<Item = ServiceAction> + 'a {
    let written: BTreeSet<MaglevTable> = observed.maglev().collect();
    let backends = changed(&desired.tables.backends, &observed.backends)
        .map(|(slot, entry)| ServiceAction::PutBackend(*slot, *entry));
    let local_backends = changed(&desired.tables.local_backends, &observed.local_backends)
        .map(|((vni, mac), slot)| ServiceAction::PutLocalBackend(*vni, *mac, *slot));
    let maglev =
        desired.maglev.iter().filter(move |(table, _)| !written.contains(table)).map(|(table, inputs)| {
            let entries = maglev::table(inputs.service, &inputs.backends, table.region.size());
            ServiceAction::WriteTable(table.region, entries)
        });
    let services = changed(&desired.tables.services, &observed.services)
        .map(|(slot, entry)| ServiceAction::PutService(*slot, *entry));
    let vips = changed(&desired.tables.vips, &observed.vips)
        .map(|((vni, address), entry)| ServiceAction::PutVip(*vni, *address, *entry));
    let new_clients = desired.tables.clients.difference(&observed.clients);
    let clients = new_clients.map(|(service, net)| ServiceAction::PutClients(*service, *net));
    let ports = changed(&desired.tables.ports, &observed.ports)
        .map(|(key, entry)| ServiceAction::PutPort(*key, *entry));
    let addresses = changed(&desired.tables.addresses, &observed.addresses)
        .map(|(address, entry)| ServiceAction::PutAddress(*address, *entry));
    let (backends, ports) = (backends.chain(local_backends), clients.chain(ports).chain(addresses));
    backends.chain(maglev).chain(services).chain(vips).chain(ports)
}

fn deletes<'a>(
    desired: &'a ServiceTables,
    observed: &'a ServiceTables,
) -> impl Iterator<Item = ServiceAction> + 'a {
    let ports = removed(&desired.ports, &observed.ports).map(|key| ServiceAction::DeletePort(*key));
    let old_clients = observed.clients.difference(&desired.clients);
    let clients = old_clients.map(|(service, net)| ServiceAction::DeleteClients(*service, *net));
    let vips =
        removed(&desired.vips, &observed.vips).map(|(vni, address)| ServiceAction::DeleteVip(*vni, *address));
    let services =
        removed(&desired.services, &observed.services).map(|slot| ServiceAction::DeleteService(*slot));
    let backends =
        removed(&desired.backends, &observed.backends).map(|slot| ServiceAction::DeleteBackend(*slot));
    let local_backends = removed(&desired.local_backends, &observed.local_backends)
        .map(|(vni, mac)| ServiceAction::DeleteLocalBackend(*vni, *mac));
    ports.chain(clients).chain(vips).chain(services).chain(local_backends).chain(backends)
}
