//! Pinned maps and links outlive an agent, and the next agent takes them over.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aya::maps::{Map, MapData, ProgramArray};
use aya::programs::{ProgramInfo, SchedClassifier, TcAttachType};
use overlay_abi::stage::{STAGES, Stage};
use overlay_abi::{DropReason, map};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{NodeEntry, Program, TableAction, VtepEntry};
use overlay_harness::pinned_maps;
use overlayd_kernel::bpf;

use crate::cache::traffic::{LOCAL, Packet, Way};
use crate::netns::{Bpffs, Netns, eventually};
use crate::node::{DROP, REDIRECT, TestNode, vtep};

const PROGRAMS: [Program; 4] =
    [Program::TcEndpoint, Program::TcUnderlay, Program::TcOverlay, Program::TcGuard];

pub(crate) fn node_entry(v6: bool) -> NodeEntry {
    let idle = FlowTimeouts::default();
    NodeEntry {
        underlay_ifindex: 3,
        vxlan_ifindex: None,
        gateway_ifindex: None,
        vtep: vtep(1, v6),
        data_port: 4789,
        mark: 1,
        xdp_tx: false,
        xdp_vlan: None,
        ipsec: false,
        direct_routing: false,
        uplinks: [0; 4],
        idle,
        tunnel: None,
    }
}

fn create_device(netns: &Netns, name: &str) {
    netns.ip(&format!("link add {name} type veth peer name peer0"));
}

#[test]
fn the_next_agent_takes_over_tables_and_links_and_replaces_other_programs() {
    let (netns, bpffs) = (Netns::new(), Bpffs::new());
    create_device(&netns, "dev0.5");
    netns.enter(|| {
        let mut first = bpffs.data_path().load().unwrap();
        let node = node_entry(false);
        first.apply(&TableAction::PutNode(node)).unwrap();
        for program in PROGRAMS {
            assert!(!first.attached(program, "dev0.5").unwrap());
            first.attach(program, "dev0.5").unwrap();
            assert!(!first.runs_earlier_program(program, "dev0.5").unwrap());
        }
        let ids = PROGRAMS.map(|program| first.info(program).unwrap().id());
        drop(first);
        // The programs of another build are as foreign as those on another map.
        fs::remove_file(pinned_maps(&bpffs.dir()).join("DROPS")).unwrap();

        let mut second = bpffs.data_path().load().unwrap();
        assert_eq!(second.observe().unwrap().node, Some(node));
        assert_eq!(second.links().unwrap(), PROGRAMS.map(|program| (program, "dev0.5".to_owned())));
        for (program, old) in PROGRAMS.into_iter().zip(ids) {
            assert!(!second.attached(program, "dev0.5").unwrap(), "the first agent's {program:?} runs");
            assert!(second.runs_earlier_program(program, "dev0.5").unwrap());
            second.attach(program, "dev0.5").unwrap();
            assert!(second.attached(program, "dev0.5").unwrap());
            assert!(!second.runs_earlier_program(program, "dev0.5").unwrap());
            assert_ne!(second.info(program).unwrap().id(), old);
            assert_eq!(count_running(program, "dev0.5"), 1, "{program:?} was added instead of replaced");
        }
        second.detach(Program::TcGuard, "dev0.5").unwrap();
        second.detach(Program::TcGuard, "dev0.5").unwrap();
        eventually("detached", || count_running(Program::TcGuard, "dev0.5") == 0);

        bpf::remove(&bpffs.dir()).unwrap();
        bpf::remove(&bpffs.dir()).unwrap();
        eventually("removed", || count_running(Program::TcEndpoint, "dev0.5") == 0);
    });
}

#[test]
fn the_next_agent_takes_over_the_same_programs_with_their_unpinned_maps() {
    let (netns, bpffs) = (Netns::new(), Bpffs::new());
    create_device(&netns, "dev0");
    netns.enter(|| {
        let programs = [Program::TcEndpoint, Program::XdpEntry, Program::XdpUnderlay];
        let mut first = bpffs.data_path();
        first
            .apply(&TableAction::PutVtep(
                vtep(2, false),
                VtepEntry { mtu: 1280, vpn: Some(7), may_route_directly: false },
            ))
            .unwrap();
        for program in programs {
            first.attach(program, "dev0").unwrap();
        }
        let (ids, tables) =
            (programs.map(|program| first.info(program).unwrap().id()), first.observe().unwrap());
        drop(first);

        let second = bpffs.data_path();
        assert_eq!(programs.map(|program| second.info(program).unwrap().id()), ids);
        assert!(programs.into_iter().all(|program| second.attached(program, "dev0").unwrap()));
        assert_eq!(second.observe().unwrap(), tables);
    });
}

/// Some drivers restart the card for each new program.
#[test]
fn the_card_keeps_its_xdp_program_when_the_mesh_is_replaced_or_detached() {
    let (netns, bpffs) = (Netns::new(), Bpffs::new());
    create_device(&netns, "dev0");
    let at_card = || {
        let link = Command::new("ip").args(["link", "show", "dev0"]).output().unwrap().stdout;
        let link = String::from_utf8(link).unwrap();
        link.split_once("prog/xdp id ").unwrap().1.split(' ').next().unwrap().to_owned()
    };
    netns.enter(|| {
        let mut first = bpffs.data_path();
        first.attach(Program::XdpEntry, "dev0").unwrap();
        first.attach(Program::XdpUnderlay, "dev0").unwrap();
        let before = at_card();
        drop(first);
        // The programs of another build are as foreign as those on another map.
        fs::remove_file(pinned_maps(&bpffs.dir()).join("DROPS")).unwrap();

        let mut second = bpffs.data_path();
        assert!(second.runs_earlier_program(Program::XdpUnderlay, "dev0").unwrap());
        second.attach(Program::XdpEntry, "dev0").unwrap();
        second.attach(Program::XdpUnderlay, "dev0").unwrap();
        assert!(second.attached(Program::XdpUnderlay, "dev0").unwrap());
        second.detach(Program::XdpUnderlay, "dev0").unwrap();
        assert!(!second.attached(Program::XdpUnderlay, "dev0").unwrap());
        assert_eq!(second.links().unwrap(), [(Program::XdpEntry, "dev0".to_owned())]);
        assert_eq!(at_card(), before);
    });
}

#[test]
fn only_maps_of_other_abi_versions_are_unpinned() {
    let (netns, bpffs) = (Netns::new(), Bpffs::new());
    netns.enter(|| {
        let mut data_path = bpffs.data_path();
        let folders = || {
            let entries = fs::read_dir(bpffs.dir()).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        let expected = folders();
        for other in ["v0", "v999", "vault"] {
            fs::create_dir_all(bpffs.dir().join(other).join("maps")).unwrap();
        }
        let mut removed = data_path.remove_other_versions().unwrap();
        removed.sort();
        assert_eq!(removed, ["v0", "v999"]);
        fs::remove_dir_all(bpffs.dir().join("vault")).unwrap();
        assert_eq!(folders(), expected);
        assert!(data_path.remove_other_versions().unwrap().is_empty());
    });
}

/// Counts how often the program is attached to the device. Kernels before 6.6 have filters instead of tcx.
fn count_running(program: Program, ifname: &str) -> usize {
    let is_egress = program == Program::TcGuard;
    let (hook, direction) =
        if is_egress { (TcAttachType::Egress, "egress") } else { (TcAttachType::Ingress, "ingress") };
    let name = bpf::program_name(program);
    if let Ok((_, programs)) = SchedClassifier::query_tcx(ifname, hook) {
        return programs.iter().filter(|info| info.name_as_str() == Some(name)).count();
    }
    let filters = Command::new("tc").args(["filter", "show", "dev", ifname, direction]).output().unwrap();
    String::from_utf8(filters.stdout).unwrap().matches(&format!(" {name} direct-action")).count()
}

#[test]
fn programs_are_attached_again_to_a_recreated_device() {
    for program in [Program::TcEndpoint, Program::XdpEntry] {
        let (netns, bpffs) = (Netns::new(), Bpffs::new());
        create_device(&netns, "dev0");
        let mut data_path = netns.enter(|| {
            let mut data_path = bpffs.data_path().load().unwrap();
            data_path.attach(program, "dev0").unwrap();
            data_path
        });
        netns.ip("link del dev0");
        assert!(!netns.enter(|| data_path.attached(program, "dev0").unwrap()));
        // A pinned link stays without its device. Kernels without tcx have filters, which go with it.
        let is_filter = program == Program::TcEndpoint
            && SchedClassifier::query_tcx("lo", TcAttachType::Ingress).is_err();
        let left = if is_filter { vec![] } else { vec![(program, "dev0".to_owned())] };
        assert_eq!(data_path.links().unwrap(), left);
        create_device(&netns, "dev0");
        netns.enter(|| {
            assert!(!data_path.attached(program, "dev0").unwrap());
            data_path.attach(program, "dev0").unwrap();
            assert!(data_path.attached(program, "dev0").unwrap());
        });
    }
}

#[test]
fn lost_pins_are_restored() {
    let bpffs = Bpffs::new();
    let mut data_path = bpffs.data_path();
    let node = node_entry(true);
    data_path.apply(&TableAction::PutNode(node)).unwrap();
    assert!(data_path.repair_pins().unwrap().is_empty());
    for name in ["NODE", "FDB"] {
        fs::remove_file(pinned_maps(&bpffs.dir()).join(name)).unwrap();
    }
    assert_eq!(data_path.repair_pins().unwrap(), ["NODE", "FDB"]);
    assert_eq!(bpffs.data_path().observe().unwrap().node, Some(node));
    bpf::remove(&bpffs.dir()).unwrap();
    assert_eq!(data_path.repair_pins().unwrap().len(), map::ALL.len());
}

#[test]
fn written_entries_can_be_read_and_removed() {
    let mut node = TestNode::new(true);
    let tables = node.data_path.observe().unwrap();
    assert_eq!((tables.networks.len(), tables.fdb.len(), tables.neighbours.len()), (2, 7, 14));
    assert_eq!((tables.vteps.len(), tables.sources.len()), (2, 5));
    let mut actions = Vec::new();
    actions.extend(tables.networks.keys().map(|vni| TableAction::DeleteNetwork(*vni)));
    actions.extend(tables.fdb.keys().map(|(vni, mac)| TableAction::DeleteFdb(*vni, *mac)));
    actions
        .extend(tables.neighbours.keys().map(|(vni, address)| TableAction::DeleteNeighbour(*vni, *address)));
    actions.extend(tables.vteps.keys().map(|address| TableAction::DeleteVtep(*address)));
    actions.extend(tables.sources.keys().map(|ifindex| TableAction::DeleteSource(*ifindex)));
    for action in actions.iter().chain(&actions) {
        node.data_path.apply(action).unwrap();
    }
    let left = node.data_path.observe().unwrap();
    assert_eq!(
        left,
        overlay_core::datapath::reconcile::tables::Tables { node: tables.node, ..Default::default() }
    );
}

#[test]
fn programs_stay_far_below_the_verifiers_limit() {
    let bpffs = Bpffs::new();
    let data_path = bpffs.data_path().load().unwrap();
    let size = |info: &ProgramInfo| {
        let (instructions, maps) =
            (info.verified_instruction_count().unwrap(), info.map_ids().unwrap().unwrap().len());
        println!("{}: {instructions} instructions verified, {maps} maps", info.name_as_str().unwrap());
        (instructions, maps)
    };
    let (instructions, maps): (Vec<_>, Vec<_>) = data_path.infos().iter().map(size).unzip();
    assert!(instructions.len() > Stage::ALL.len() + PROGRAMS.len());
    assert!(instructions.iter().all(|count| *count <= 90_000), "the verifier's limit is a million");
    assert!(maps.iter().all(|count| *count <= 48), "the kernel allows 64");
}

fn stage_pins(bpffs: &Bpffs) -> Vec<PathBuf> {
    let pins = fs::read_dir(pinned_maps(&bpffs.dir())).unwrap().map(|entry| entry.unwrap());
    pins.filter(|pin| pin.file_name().to_str().unwrap().starts_with(STAGES)).map(|pin| pin.path()).collect()
}

#[test]
fn an_earlier_builds_stages_stay_until_its_last_hook_is_replaced() {
    let (netns, bpffs) = (Netns::new(), Bpffs::new());
    create_device(&netns, "dev0");
    netns.enter(|| {
        let mut first = bpffs.data_path();
        ["dev0", "peer0"].into_iter().for_each(|device| first.attach(Program::TcEndpoint, device).unwrap());
        drop(first);
        let former = stage_pins(&bpffs);
        // The programs of another build are as foreign as those on another map.
        fs::remove_file(pinned_maps(&bpffs.dir()).join("DROPS")).unwrap();

        let mut second = bpffs.data_path();
        for (device, arrays) in [("dev0", 2), ("peer0", 1)] {
            second.attach(Program::TcEndpoint, device).unwrap();
            second.remove_other_versions().unwrap();
            assert_eq!(stage_pins(&bpffs).len(), arrays, "after {device}");
        }
        assert_ne!(stage_pins(&bpffs), former);
    });
}

#[test]
fn a_packet_whose_stage_is_missing_is_dropped_and_counted() {
    let mut node = TestNode::growing(false);
    let (program, case) = Packet::new(Way::Direct(LOCAL)).case();
    // On the same node, this packet would fill the cache.
    assert_eq!(TestNode::growing(false).run(program, &case, &case.packet).verdict, REDIRECT);
    node.data_path.load_program(program).unwrap();
    let array = Map::ProgramArray(MapData::from_pin(&stage_pins(&node.bpffs)[0]).unwrap());
    ProgramArray::try_from(array).unwrap().clear_index(&(Stage::Delivery as u32)).unwrap();
    let output = node.run(program, &case, &case.packet);
    assert_eq!((output.verdict, output.dropped), (DROP, [(DropReason::NoStage, 1)].into()));
}
