//! Segments that both ends ignore change nothing for their connection.

use overlay_abi::services::state;

use super::connection::End::{Client, Server};
use super::connection::{FIN, HOUR, Node, PUSH, REQUEST, RST, SYN, WAYS, Way};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT};
use crate::netns::FLOWS;

/// Lets attempts take all slots that nobody needs.
fn flood(node: &mut Node) {
    for _ in 0..3 * FLOWS {
        assert!(node.client(Way::Local { snat: false }, false).play(node, &[(Client, SYN)]));
    }
}

#[test]
fn a_reset_or_a_syn_with_a_wrong_number_ends_no_flow() {
    let (mut node, mut connections) = (Node::new(), Vec::new());
    for way in WAYS {
        for (from, flags) in [(Client, RST), (Server, RST), (Client, SYN)] {
            for error in [1, 100_000, 1 << 31, 1000_u32.wrapping_neg(), 1 << 30] {
                node.xdp = !node.xdp;
                let connection = node.open(way);
                (0..2).for_each(|_| connection.forge(&mut node, from, flags, error));
                connections.push((connection, (from, flags, error)));
            }
        }
    }
    // Only its flow still leads a client to the backend of the virtual address.
    node.services.set_vip_backends(2, &[]);
    node.wait(HOUR);
    flood(&mut node);
    for (mut connection, forged) in connections {
        assert!(connection.play(&mut node, PUSH), "after {forged:?}: {connection:?}");
    }
}

#[test]
fn a_reset_with_the_right_number_ends_all_flows() {
    let mut node = Node::new();
    for way in WAYS {
        for from in
            [Client, Server].into_iter().filter(|from| *from == Client || !matches!(way, Way::Ingress { .. }))
        {
            assert!(node.open(way).play(&mut node, &[REQUEST, &[(from, RST)]].concat()));
            let flows = node.services.node.data_path.flows().unwrap();
            assert!(flows.iter().all(|(_, flow)| flow.state == state::RST), "{way:?}, {from:?}: {flows:?}");
        }
    }
}

#[test]
fn the_socket_settles_a_doubted_reset() {
    let mut node = Node::new();
    let states = |node: &Node| {
        Vec::from_iter(node.services.node.data_path.flows().unwrap().iter().map(|it| it.1.state))
    };
    let connections = [(); 2].map(|()| node.open(Way::Local { snat: false }));
    connections.iter().for_each(|it| it.forge(&mut node, Client, RST, 1000));
    node.wait(60);
    node.services.node.data_path.observer().sweep(|_| None).unwrap();
    assert_eq!(states(&node), [state::DOUBTED; 4]);
    node.sweep(connections[..1].iter());
    let mut settled = states(&node);
    settled.sort_unstable();
    assert_eq!(settled, [state::ESTABLISHED, state::ESTABLISHED, state::RST, state::RST]);
}

#[test]
fn an_ingress_node_keeps_a_draining_backend_after_a_reset() {
    let mut node = Node::new();
    let mut connection = node.open(Way::Ingress { returns: true });
    node.services.set_backend(3, 5);
    node.services.publish(3, &[5], FIRST_PORT + 2, TARGET_PORT);
    connection.forge(&mut node, Client, RST, 1 << 31);
    node.wait(HOUR);
    flood(&mut node);
    assert!(connection.play(&mut node, PUSH));
}

#[test]
fn an_ingress_node_keeps_what_seems_ended_when_the_backends_change() {
    let mut node = Node::new();
    let [mut half_closed, mut reset] = [(); 2].map(|()| node.open(Way::Ingress { returns: true }));
    assert!(half_closed.play(&mut node, &[(Client, FIN)]));
    reset.forge(&mut node, Client, RST, 1 << 31);
    node.services.set_backend(3, 5);
    node.services.publish(3, &[5], FIRST_PORT + 2, TARGET_PORT);
    node.wait(HOUR / 2);
    flood(&mut node);
    assert!(half_closed.play(&mut node, PUSH) && reset.play(&mut node, PUSH));
}
