//! The observer reads the flow table while programs write to it. It must return each flow once, and end exactly the
//! flows that a filter selects.

use std::collections::BTreeSet;
use std::net::IpAddr;

use aya::maps::{HashMap, Map, MapData};
use overlay_abi::map;
use overlay_abi::services::{Flow, FlowKey, scope};
use overlay_core::datapath::flows::FlowEntry;
use overlay_harness::pinned_maps;
use overlayd_kernel::bpf::DataPath;

use crate::netns::Bpffs;

/// More flows than one batch read returns.
const FLOW_COUNT: u16 = 10_000;

fn key(port: u16) -> FlowKey {
    let end = |text: &str, port| (text.parse::<IpAddr>().unwrap().into(), port);
    FlowKey::new(scope::INGRESS, 0, 17, end("203.0.113.9", port), end("192.0.2.1", 80))
}

#[test]
fn each_flow_is_listed_once_and_only_selected_flows_end() {
    let bpffs = Bpffs::new();
    let data_path = DataPath::open(&bpffs.dir(), FLOW_COUNT.into()).unwrap();
    let path = pinned_maps(&bpffs.dir()).join(map::FLOWS);
    let flows = Map::HashMap(MapData::from_pin(path).unwrap());
    let mut flows: HashMap<_, FlowKey, Flow> = HashMap::try_from(flows).unwrap();
    let observer = data_path.observer();
    let listed_ports = || {
        let mut ports = Vec::new();
        observer.for_each_flow(|flow| ports.push(flow.from.port())).unwrap();
        ports
    };
    assert_eq!(listed_ports(), [0u16; 0]);
    for port in 0..FLOW_COUNT {
        flows.insert(key(port), Flow::default(), 0).unwrap();
    }
    let ports = listed_ports();
    assert_eq!(ports.len(), usize::from(FLOW_COUNT));
    assert_eq!(ports.into_iter().collect::<BTreeSet<_>>(), (0..FLOW_COUNT).collect());

    let has_odd_port = |flow: &FlowEntry| flow.from.port() % 2 == 1;
    assert_eq!(observer.delete_flows(has_odd_port).unwrap(), usize::from(FLOW_COUNT / 2));
    assert_eq!(observer.delete_flows(has_odd_port).unwrap(), 0);
    assert!(listed_ports().into_iter().all(|port| port % 2 == 0));
    assert_eq!(observer.delete_flows(|_| true).unwrap(), usize::from(FLOW_COUNT / 2));
    assert_eq!(listed_ports(), [0u16; 0]);
}
