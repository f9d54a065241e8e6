//! Slots and ports run out, and nobody can tell the dead connections from the living ones.

use overlay_abi::services::{FlowKey, scope, state};
use overlay_core::config::FlowTimeouts;

use super::connection::End::{Client, Server};
use super::connection::{ACK, Connection, HOUR, Node, PUSH, REQUEST, RST, SLEEP, SYN, WAYS, Way};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, node_ip};
use crate::netns::FLOWS;
use crate::services::TestServices;

const BACKEND: Way = Way::Backend { returns: false };

fn open_idle(node: &mut Node, way: Way, count: u32) -> Vec<Connection> {
    let connections = (0..count).map(|_| node.open(way)).collect();
    node.wait(HOUR);
    connections
}

fn working(node: &mut Node, connections: &mut [Connection]) -> usize {
    connections.iter_mut().filter_map(|it| it.play(node, PUSH).then_some(())).count()
}

#[test]
fn sleepers_keep_nobody_out_and_go_before_idle_connections() {
    for way in WAYS {
        let mut node = Node::new();
        let mut idle = open_idle(&mut node, way, 100);
        for n in 0..2 * FLOWS {
            assert!(node.open(way).play(&mut node, SLEEP), "{way:?}, client {n}");
        }
        let mut by_udp = node.client(way, true);
        by_udp.is_udp = true;
        assert!(by_udp.play(&mut node, REQUEST), "{way:?}");
        assert_eq!(working(&mut node, &mut idle), 100, "{way:?}");
        let observer = node.services.node.data_path.observer();
        let is_cheap = matches!(way, Way::Ingress { .. });
        assert_eq!(observer.evicted_total().unwrap() == 0, is_cheap, "{way:?}");
        assert!(!is_cheap || observer.shortages().unwrap().reclaimed > 0);
    }
}

#[test]
fn a_flow_that_has_found_a_free_slot_outlasts_the_next_flow_of_its_syn() {
    let mut node = Node::new();
    let mut open = open_idle(&mut node, Way::Vip, FLOWS);
    for _ in 0..60 {
        for mut connection in open.split_off(open.len() - 8) {
            connection.play(&mut node, &[(Client, RST), (Server, RST)]);
        }
        node.wait(HOUR);
        for _ in 0..12 {
            let mut connection = node.client(Way::Vip, false);
            assert!(connection.play(&mut node, &[(Client, SYN)]));
            let flows = node.services.node.data_path.flows().unwrap();
            assert_eq!(flows.iter().filter(|(_, flow)| flow.state == state::SYN).count(), 2);
            assert!(connection.play(&mut node, &[(Server, SYN | ACK), (Client, ACK)]));
            open.push(connection);
        }
    }
}

#[test]
fn an_ingress_node_loses_only_flows_that_repeat_maglevs_choice() {
    let (mut node, way) = (Node::new(), Way::Ingress { returns: true });
    let mut idle = [open_idle(&mut node, way, 50), open_idle(&mut node, BACKEND, 50)].concat();
    node.services.set_backend(3, 5);
    node.services.publish(3, &[5], FIRST_PORT + 2, TARGET_PORT);
    for n in 0..3 * FLOWS {
        node.xdp = n % 2 == 0;
        assert!(
            !node.client(way, false).play(&mut node, &[(Client, ACK)]),
            "new clients get the other backend"
        );
    }
    for way in [BACKEND, Way::Local { snat: true }, Way::Vip] {
        idle.extend((0..20).map(|_| node.open(way)));
    }
    assert_eq!(working(&mut node, &mut idle), 160);
    assert_eq!(node.services.node.data_path.observer().evicted_total().unwrap(), 0);
}

#[test]
fn dead_clients_of_an_ingress_node_go_before_udp_sessions_that_pause() {
    let (mut node, way) = (Node::new(), Way::Ingress { returns: false });
    (0..2 * FLOWS).for_each(|_| _ = node.open(way));
    node.wait(10);
    let mut sessions: Vec<_> = (0..100).map(|_| node.open_udp(BACKEND)).collect();
    node.wait(2);
    // Half of them become streams.
    assert_eq!(working(&mut node, &mut sessions[..50]), 50);
    node.wait(20);
    (0..FLOWS / 4).for_each(|_| _ = (node.open(way), node.open_udp(way)));
    assert_eq!(working(&mut node, &mut sessions), 100);
}

#[test]
fn udp_sessions_that_lose_their_slots_are_counted() {
    let mut node = Node::new();
    (0..2 * FLOWS).for_each(|_| _ = node.open_udp(BACKEND));
    node.wait(20);
    let observer = node.services.node.data_path.observer();
    let lost = || {
        observer.removed_flows().unwrap().into_iter().find(|(reason, _)| *reason == "paused_udp").unwrap().1
    };
    let before = lost();
    (0..50).for_each(|_| _ = node.open(BACKEND));
    assert!(lost() > before);
}

#[test]
fn only_a_completed_handshake_evicts_an_open_connection() {
    let mut node = Node::new();
    let observer = node.services.node.data_path.observer();
    open_idle(&mut node, BACKEND, 2 * FLOWS);
    let (flows, evicted) = (node.services.node.data_path.flows().unwrap(), observer.evicted_total().unwrap());
    let flood = |node: &mut Node, count| {
        for _ in 0..count {
            let mut blind = node.client(BACKEND, false);
            assert!(blind.play(node, &[(Client, SYN), (Server, SYN | ACK)]));
            blind.next[Server as usize] ^= 1 << 20;
            assert!(blind.play(node, &[(Client, ACK)]));
            assert!(node.client(BACKEND, false).play(node, &[(Client, ACK), (Server, RST)]));
        }
    };
    flood(&mut node, FLOWS);
    assert!(node.services.node.data_path.flows().unwrap() == flows);
    let mut listed = 0;
    observer.for_each_flow(|_| listed += 1).unwrap();
    assert!(listed > flows.len(), "the waiting room is not listed");

    let mut clients = Vec::from_iter((0..50).map(|_| node.open(BACKEND)));
    assert_eq!(observer.evicted_total().unwrap() - evicted, 50);
    // They have left the waiting room.
    flood(&mut node, 4 * FLOWS);
    assert_eq!(working(&mut node, &mut clients), 50);
}

#[test]
fn sleepers_do_not_take_all_snat_ports() {
    let mut services = TestServices::growing();
    let test = &mut services.node;
    assert!(test.netns.enter(|| test.data_path.grow_flow_table(1 << 18, &FlowTimeouts::default())).unwrap());
    services.publish_service_per_endpoint(4, FIRST_PORT, TARGET_PORT);
    services.add_host_address(node_ip(1, false));
    let mut node = Node::with(services);
    let observer = node.services.node.data_path.observer();
    let mut idle = open_idle(&mut node, Way::IngressWithSnat, 100);
    let sleep = |node: &mut Node, count| {
        (0..count).for_each(|_| assert!(node.open(Way::IngressWithSnat).play(node, SLEEP)));
    };
    sleep(&mut node, 100);
    assert_eq!(observer.shortages().unwrap().ports, 0);
    // Copies of a sleeper take all other ports.
    let data_path = &node.services.node.data_path;
    let mut flows = data_path.flows().unwrap().into_iter();
    let (key, sleeper) = flows
        .find(|(key, flow)| key.scope == scope::SNAT_REPLY && flow.state == state::SERVER_CLOSED)
        .unwrap();
    for key in (1024..=u16::MAX).map(|destination_port| FlowKey { destination_port, ..key }) {
        assert!(data_path.find_flow(key).unwrap().is_some() || data_path.store_flow(key, sleeper).unwrap());
    }
    sleep(&mut node, 2000);
    let reclaimed = observer.shortages().unwrap().ports;
    assert!((3000..5000).contains(&reclaimed), "{reclaimed}");
    for _ in 0..4000 {
        node.client(Way::IngressWithSnat, false).play(&mut node, &[(Client, SYN)]);
    }
    // One SYN in a million misses all free ports.
    assert!(observer.shortages().unwrap().ports <= reclaimed + 2);
    assert_eq!(working(&mut node, &mut idle), 100);
}
