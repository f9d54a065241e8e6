//! The tables for services, as the kernel stores them.

use std::net::IpAddr;
use std::path::Path;

use aya::maps::{Array, Map, MapData};
use overlay_abi::map;
use overlay_abi::services::MaglevElement;
use overlay_api::model::{Affinity, EndpointId, Protocol, ServiceId, SourceIp, Unavailable, Vni, Weight};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, BackendEntry, BackendLocation, Lookups, NodeEntry, PortEntry, PortKey, ServiceAction,
    ServiceEntry, ServiceTables, TableAction, TablesByFamily, VipEntry,
};
use overlay_core::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot, Slot as _};
use overlay_harness::pinned_maps;

use crate::lab;
use crate::netns::Bpffs;
use crate::node::vtep;

fn service_slot(number: u32) -> ServiceSlot {
    ServiceSlot::new(number).unwrap()
}

fn backend_slot(number: u32) -> BackendSlot {
    BackendSlot::new(number).unwrap()
}

fn maglev_table(offset: u32) -> Option<MaglevTable> {
    Some(MaglevTable { region: Region::new(offset, 251).unwrap(), digest: u64::MAX })
}

fn backend_entry(n: u8, location: BackendLocation) -> BackendEntry {
    let endpoint = EndpointId::from_bytes([n; 16]);
    BackendEntry {
        service: service_slot(1),
        endpoint,
        generation: Generation::of(ServiceId::from_bytes([1; 16]), endpoint),
        vni: Vni::new(4097).unwrap(),
        mac: lab::mac(n.into()),
        ip4: "10.1.0.1".parse().ok(),
        ip6: None,
        location,
        weight: Weight::default(),
        accepts: true,
        vip_only: true,
    }
}

/// Actions that write at least one entry to each table, with the first and last index of each array.
fn puts() -> Vec<ServiceAction> {
    let [first, last] = [1, ServiceSlot::MAX].map(service_slot);
    let service_entry = |id: u8| ServiceEntry {
        service: ServiceId::from_bytes([id; 16]),
        all: TablesByFamily { v4: maglev_table(3), v6: None },
        local: TablesByFamily { v4: None, v6: maglev_table(254) },
        affinity: Affinity::None,
        source_ip: SourceIp::Snat,
        replies_directly: false,
        ignores_firewall: false,
        unavailable: Unavailable::Reject,
        accepting: 2,
    };
    let source_ip = SourceIp::Preserve;
    let port = PortEntry {
        service: last,
        target: 80,
        source_ip,
        local_only: true,
        restricted: true,
        own_tables: Some(first),
    };
    let vni = Vni::new(4097).unwrap();
    let mut puts = vec![
        ServiceAction::PutBackend(backend_slot(1), backend_entry(1, BackendLocation::Local { ifindex: 7 })),
        ServiceAction::PutBackend(
            backend_slot(BackendSlot::MAX),
            backend_entry(2, BackendLocation::Remote { vtep: vtep(2, true), mtu: 1430, returns: false }),
        ),
        ServiceAction::PutLocalBackend(vni, lab::mac(1), backend_slot(1)),
        ServiceAction::PutService(first, service_entry(1)),
        ServiceAction::PutService(last, service_entry(2)),
        ServiceAction::PutVip(
            vni,
            IpAddr::from([10, 1, 0, 2]),
            VipEntry { service: first, table: maglev_table(3) },
        ),
        ServiceAction::PutAddress(vtep(1, false), AddressEntry::default()),
        ServiceAction::PutAddress(vtep(1, true), AddressEntry { vpn: Some(9) }),
        ServiceAction::PutClients(last, "10.0.0.0/8".parse().unwrap()),
        ServiceAction::PutClients(last, "2001:db8::/32".parse().unwrap()),
        ServiceAction::SetLookups(Lookups { vips: true, ports: true, ..Lookups::default() }),
    ];
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        for address in [None, Some(vtep(1, false)), Some(vtep(1, true))] {
            let key = |port| PortKey { protocol, port, address };
            puts.extend([0, u16::MAX].map(|number| ServiceAction::PutPort(key(number), port)));
        }
    }
    puts
}

fn deletes(tables: &ServiceTables) -> Vec<ServiceAction> {
    let mut deletes = vec![ServiceAction::SetLookups(Lookups::default())];
    deletes.extend(tables.ports.keys().map(|key| ServiceAction::DeletePort(*key)));
    deletes.extend(tables.clients.keys().map(|(slot, subnet)| ServiceAction::DeleteClients(*slot, *subnet)));
    deletes.extend(tables.vips.keys().map(|(vni, address)| ServiceAction::DeleteVip(*vni, *address)));
    deletes.extend(tables.services.keys().map(|slot| ServiceAction::DeleteService(*slot)));
    deletes
        .extend(tables.local_backends.keys().map(|(vni, mac)| ServiceAction::DeleteLocalBackend(*vni, *mac)));
    deletes.extend(tables.backends.keys().map(|slot| ServiceAction::DeleteBackend(*slot)));
    deletes.extend(tables.addresses.keys().map(|address| ServiceAction::DeleteAddress(*address)));
    deletes
}

#[test]
fn the_next_agent_can_read_and_remove_all_entries() {
    let bpffs = Bpffs::new();
    let mut data_path = bpffs.data_path();
    assert_eq!(data_path.observe_services().unwrap(), ServiceTables::default());
    let mut expected = ServiceTables::default();
    for action in puts() {
        data_path.apply_service(&action).unwrap();
        expected.apply(&action);
    }
    // The node's entry and the lookup flags share a map element, but each is written without changing the other.
    let node = NodeEntry {
        underlay_ifindex: 3,
        vxlan_ifindex: None,
        gateway_ifindex: None,
        vtep: vtep(1, false),
        data_port: 4789,
        mark: 1,
        xdp_tx: false,
        xdp_vlan: None,
        ipsec: false,
        direct_routing: false,
        uplinks: [0; 4],
        idle: FlowTimeouts::default(),
        tunnel: None,
    };
    data_path.apply(&TableAction::PutNode(node)).unwrap();
    assert_eq!(data_path.observe_services().unwrap(), expected);
    drop(data_path);

    let mut next = bpffs.data_path();
    assert_eq!(next.observe_services().unwrap(), expected);
    let deletes = deletes(&expected);
    for action in deletes.iter().chain(&deletes) {
        next.apply_service(action).unwrap();
    }
    assert_eq!(next.observe_services().unwrap(), ServiceTables::default());
    assert_eq!(next.observe().unwrap().node, Some(node));
}

#[test]
fn a_maglev_table_is_written_only_to_its_region() {
    let bpffs = Bpffs::new();
    let mut data_path = bpffs.data_path();
    // No region begins or ends at an element's boundary. One crosses a page, and one reaches the end of the array.
    let regions = [(3, 251), (254, 1021), (60_001, 65_521), (Region::CAPACITY - 1021, 1021)];
    let mut expected = vec![0; Region::CAPACITY as usize];
    for (n, (offset, size)) in (1..).zip(regions) {
        let slots: Vec<u32> = (0..size).map(|index| BackendSlot::MAX - index % 9 - n).collect();
        expected[offset as usize..][..size as usize].copy_from_slice(&slots);
        let region = Region::new(offset, size).unwrap();
        let slots = slots.into_iter().map(backend_slot).collect();
        data_path.apply_service(&ServiceAction::WriteTable(region, slots)).unwrap();
    }
    let written = read_maglev(&bpffs.dir());
    assert_eq!(written.len(), expected.len());
    let difference =
        written.iter().zip(&expected).position(|(actual, expected)| u32::from(*actual) != *expected);
    assert_eq!(difference, None);
}

/// Reads all slots, as a program does.
fn read_maglev(dir: &Path) -> Vec<u16> {
    let map = MapData::from_pin(pinned_maps(dir).join(map::MAGLEV)).unwrap();
    let array: Array<_, MaglevElement> = Map::Array(map).try_into().unwrap();
    array.iter().flat_map(|slots| slots.unwrap()).collect()
}
