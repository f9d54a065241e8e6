//! The observer reads the flow table while programs write to it. It must return each flow once, and end exactly the
//! flows that a filter selects.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_abi::services::{Flow, FlowKey, scope};
use overlay_core::datapath::flows::FlowEntry;
use overlay_core::datapath::reconcile::tables::TableAction;
use overlayd_kernel::bpf::DataPath;
use overlayd_kernel::clock;

use crate::lifecycle::node_entry;
use crate::netns::Bpffs;

/// More flows than the observer maps at once.
const FLOW_COUNT: u16 = 10_000;

fn key(port: u16) -> FlowKey {
    let end = |text: &str, port| (text.parse::<IpAddr>().unwrap().into(), port);
    FlowKey::new(scope::INGRESS, 0, 17, end("203.0.113.9", port), end("192.0.2.1", 80))
}

#[test]
fn each_flow_is_listed_once_and_only_selected_flows_end() {
    let bpffs = Bpffs::new();
    let mut data_path = DataPath::open(&bpffs.dir(), 2 * u32::from(FLOW_COUNT)).unwrap().load().unwrap();
    data_path.apply(&TableAction::PutNode(node_entry(false))).unwrap();
    let observer = data_path.observer();
    let listed_ports = || {
        let mut ports = Vec::new();
        observer.for_each_flow(|flow| ports.push(flow.from.port())).unwrap();
        ports
    };
    assert_eq!(listed_ports(), [0u16; 0]);
    for port in 0..FLOW_COUNT {
        let flow = Flow { seen: clock::since_boot().as_nanos() as u64, ..Flow::default() };
        assert!(data_path.store_flow(key(port), flow).unwrap());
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
