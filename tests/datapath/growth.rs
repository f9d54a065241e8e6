//! Maps begin small, and grow without losing what they hold.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd as _, AsRawFd as _};

use aya::maps::{MapData, MapInfo};
use overlay_abi::flow_table::entries_for;
use overlay_abi::{ABI_VERSION, map};
use overlay_api::model::{Affinity, MacAddr};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{Destination, Program, ServiceAction, TableAction};
use overlay_core::services::lb::{BackendSlot, Region, ServiceSlot, Slot as _};
use overlay_harness::pinned_maps;
use overlayd_kernel::bpf::{self, DataPath};

use crate::full_flow_table::{ACK, SYN, SYN_ACK, from_client, reply};
use crate::golden_mesh::{client, services};
use crate::lab;
use crate::netns::{Bpffs, FLOWS};
use crate::node::{TestNode, vtep};
use crate::services::{TestServices, backend_slot, service_slot};

const MIB: u64 = 1 << 20;

fn room(bpffs: &Bpffs, name: &str) -> u32 {
    MapInfo::from_pin(pinned_maps(&bpffs.dir()).join(name)).unwrap().max_entries()
}

fn folders(bpffs: &Bpffs) -> Vec<String> {
    let names =
        fs::read_dir(bpffs.dir()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    // Only the kernel's own files have a dot.
    let mut names: Vec<_> = names.filter(|name| !name.contains('.')).collect();
    names.sort();
    names
}

/// Attaches a program, makes a change, and checks that a new program has taken its place.
fn replaces_programs(services: &mut TestServices, change: impl FnOnce(&mut DataPath)) {
    let TestNode { netns, data_path, bpffs, .. } = &mut services.node;
    netns.enter(|| {
        data_path.attach(Program::TcEndpoint, "ep0").unwrap();
        let before = data_path.info(Program::TcEndpoint).unwrap().id();
        change(data_path);
        assert_ne!(data_path.info(Program::TcEndpoint).unwrap().id(), before);
        assert!(data_path.attached(Program::TcEndpoint, "ep0").unwrap());
    });
    assert_eq!(folders(bpffs), ["links".to_owned(), format!("v{ABI_VERSION}")]);
}

fn connect(services: &mut TestServices) {
    from_client(services, client(false), SYN);
    assert!(reply(services, client(false), SYN_ACK));
    from_client(services, client(false), ACK);
}

/// The kernel's own account of the maps that the programs use.
#[test]
fn an_idle_node_with_the_smallest_flow_table_has_less_than_18_mib_beside_the_8_of_the_cache() {
    let bpffs = Bpffs::new();
    let data_path = DataPath::open(&bpffs.dir(), map::MIN_FLOWS / 4).unwrap().load().unwrap();
    let ids = data_path.infos().into_iter().flat_map(|info| info.map_ids().unwrap().unwrap());
    let memory = |id| {
        let map = MapData::from_id(id).unwrap();
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", map.fd().as_fd().as_raw_fd())).unwrap();
        let bytes: u64 =
            info.lines().find_map(|line| line.strip_prefix("memlock:")).unwrap().trim().parse().unwrap();
        // These grow with the number of CPUs.
        let is_per_cpu = format!("{:?}", map.info().unwrap().map_type()).contains("PerCpu");
        if is_per_cpu { 0 } else { bytes }
    };
    let total: u64 = std::collections::BTreeSet::from_iter(ids).into_iter().map(memory).sum();
    assert!((MIB..18 * MIB).contains(&(total - 8 * MIB)), "{total} bytes");
}

#[test]
fn a_hundred_thousand_endpoints_fit_with_both_families() {
    let mut services = services(false);
    connect(&mut services);
    let mut expected = services.node.data_path.observe().unwrap();
    replaces_programs(&mut services, |data_path| {
        for n in 0..100_000_u32 {
            let [_, a, b, c] = n.to_be_bytes();
            let (vni, mac) = (lab::vni(), MacAddr::new([2, 1, 0, a, b, c]).unwrap());
            let v6 = IpAddr::from(Ipv6Addr::from_bits(0xfd02 << 112 | u128::from(n)));
            for action in [
                TableAction::PutFdb(vni, mac, Destination::Remote { vtep: vtep(2, false), forward: false }),
                TableAction::PutNeighbour(vni, Ipv4Addr::new(11, a, b, c).into(), mac),
                TableAction::PutNeighbour(vni, v6, mac),
            ] {
                data_path.apply(&action).unwrap();
                expected.apply(&action);
            }
        }
    });
    assert!(services.node.data_path.observe().unwrap() == expected, "entries were lost");
    assert!(reply(&mut services, client(false), ACK));
}

#[test]
fn each_table_of_services_grows_with_its_entries_flows_and_counters() {
    let tables = services(false).node.data_path.observe_services().unwrap();
    let last_region = Region::new(Region::CAPACITY - 1, 1).unwrap();
    for action in [
        ServiceAction::PutBackend(
            BackendSlot::new(BackendSlot::MAX).unwrap(),
            tables.backends[&backend_slot(2)],
        ),
        ServiceAction::PutService(
            ServiceSlot::new(ServiceSlot::MAX).unwrap(),
            tables.services[&service_slot(5)],
        ),
        ServiceAction::WriteTable(last_region, vec![backend_slot(2)]),
    ] {
        let mut services = services(false);
        connect(&mut services);
        let observer = services.node.data_path.observer();
        let (mut expected, traffic) =
            (services.node.data_path.observe_services().unwrap(), observer.traffic().unwrap());
        replaces_programs(&mut services, |data_path| data_path.apply_service(&action).unwrap());
        expected.apply(&action);
        assert_eq!(services.node.data_path.observe_services().unwrap(), expected);
        assert_eq!(observer.traffic().unwrap(), traffic);
        assert!(reply(&mut services, client(false), ACK));
        from_client(&mut services, (client(false).0, 40_001), SYN);
        assert_ne!(observer.traffic().unwrap(), traffic, "the observer reads the former maps");
    }
}

#[test]
fn the_first_service_with_affinity_gets_the_full_map() {
    let mut services = services(false);
    assert!(room(&services.node.bpffs, map::AFFINITY) < map::AFFINITY_SIZE);
    services.add_service(9, &[2], Affinity::ClientIp(600.try_into().unwrap()));
    assert_eq!(room(&services.node.bpffs, map::AFFINITY), map::AFFINITY_SIZE);
}

#[test]
fn a_grown_flow_table_keeps_its_connections_and_its_size() {
    let mut services = services(false);
    connect(&mut services);
    replaces_programs(&mut services, |data_path| {
        assert!(data_path.grow_flow_table(4 * FLOWS, &FlowTimeouts::default()).unwrap());
    });
    let clients = (1..FLOWS as u16).map(|n| (client(false).0, 40_000 + n));
    for (client, flags) in clients.clone().flat_map(|client| [(client, SYN), (client, ACK)]) {
        from_client(&mut services, client, flags);
    }
    assert!(clients.chain([client(false)]).all(|client| reply(&mut services, client, ACK)));
    let dir = services.node.bpffs.dir();
    assert_eq!(bpf::set_aside_other_size(&dir, &(FLOWS..=16 * FLOWS)).unwrap(), 4 * FLOWS);
    assert_eq!(room(&services.node.bpffs, map::FLOW_ENTRIES), entries_for(4 * FLOWS));
    // A new table for these flows is as large as it may be.
    assert_eq!(bpf::set_aside_other_size(&dir, &(FLOWS..=2 * FLOWS)).unwrap(), 2 * FLOWS);
    assert!(services.node.bpffs.data_path().needs_handover());
}
