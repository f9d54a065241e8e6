//! What a flow still does after its connection has ended.

use overlay_core::config::FlowTimeouts;

use super::connection::End::{Client, Server};
use super::connection::{ACK, DATA, FIN, HOUR, Node, PUSH, REQUEST, RST, Script, Way};
use crate::cache::traffic::add_policies;
use crate::golden_mesh::node_ip;

const INGRESS: Way = Way::Ingress { returns: true };

/// The connection that has not ended is the control. At a floating IP, it may have ended at another node.
#[test]
fn a_flow_of_a_former_backend_rejects_no_connection_that_has_begun_elsewhere() {
    let cases: [(Script, bool); 4] =
        [(&[(Client, FIN)], false), (&[(Client, RST)], false), (&[], false), (&[], true)];
    let mut node = Node::new();
    for (ending, floats) in cases {
        if floats {
            node.services.float(node_ip(1, false));
        }
        for (xdp, script) in [(false, REQUEST), (true, REQUEST), (false, PUSH)] {
            node.xdp = xdp;
            let mut connection = node.open(INGRESS);
            assert!(connection.play(&mut node, ending));
            node.wait(HOUR);
            node.replace_backend(INGRESS);
            assert_eq!(
                connection.play(&mut node, script),
                floats || !ending.is_empty(),
                "{ending:?}, {script:?}"
            );
        }
    }
}

#[test]
fn a_late_answer_reaches_a_client_that_has_given_up() {
    let mut node = Node::new();
    add_policies(&mut node.services.node);
    let mut connection = node.open(Way::Vip);
    assert!(connection.play(&mut node, &[(Client, DATA), (Client, FIN), (Server, ACK)]));
    node.wait(120);
    node.sweep([].iter());
    let removed = node.services.node.data_path.observer().removed_flows().unwrap();
    assert!(removed.contains(&("no_socket", 4)), "{removed:?}");
    assert!(connection.play(&mut node, &[(Server, DATA), (Client, RST)]));
}

#[test]
fn the_agent_lists_the_flows_that_the_programs_find() {
    let mut node = Node::new();
    for way in [INGRESS, Way::Vip] {
        assert!(node.open(way).play(&mut node, &[(Client, RST)]));
        node.open(way);
    }
    node.wait(HOUR);
    node.sweep([].iter());
    let (data_path, mut listed) = (&node.services.node.data_path, 0);
    data_path.observer().for_each_valid_flow(&FlowTimeouts::default(), |_| listed += 1).unwrap();
    let flows = data_path.flows().unwrap();
    let found = flows.iter().filter(|(key, _)| data_path.find_flow(*key).unwrap().is_some());
    assert_eq!((flows.len(), found.count(), listed), (6, 4, 4));
}
