use std::collections::BTreeSet;

use overlay_api::model::Availability;
use overlayd_cluster::follower::Majority;

use super::*;

fn node(number: u8) -> Node {
    Node {
        id: NodeId::from_bytes([number; 16]),
        hostname: format!("n{number}"),
        addr: [192, 0, 2, number].into(),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: number == 1,
        underlay: Vec::new(),
        version: String::new(),
        facts_key: String::new(),
        availability: Availability::Active,
        drained_at: 0,
        labels: overlay_api::model::Labels::new(),
        ca_generation: 0,
        key: String::new(),
        tunnel: None,
    }
}

/// The message of a node that lacks the facts of the nodes `missing`, and follows node 1 if `reachable` is true.
fn message(missing: &[u8], alive: &[u8], [synced, settled, reachable]: [bool; 3]) -> Option<String> {
    let ids = |numbers: &[u8]| numbers.iter().map(|number| node(*number).id).collect::<BTreeSet<_>>();
    let nodes = (1..10).map(node).map(|node| (node.id, node)).collect();
    let intent = Intent { nodes, ..Intent::default() };
    let snapshot = Snapshot {
        missing: ids(missing),
        alive: std::sync::Arc::new(ids(alive)),
        synced,
        settled,
        ..Snapshot::default()
    };
    let addr = SocketAddr::new(node(1).addr, node(1).api_port);
    let link = ManagerLink { addr, reachable, majority: Majority::Answers, excluded: None, last_error: None };
    waiting_for_facts(&intent, &snapshot, &link)
}

#[test]
fn nodes_whose_facts_are_missing_are_named() {
    let all = message(&[1, 2, 3], &[9], [false, false, false]).unwrap();
    assert!(all.starts_with("facts: none have arrived from n1, n2 and n3;"), "{all}");
    let alive = message(&[1, 2, 3], &[2, 9], [false, true, false]).unwrap();
    assert!(alive.starts_with("facts: none have arrived from n2;"), "{alive}");
    let many = message(&[2, 3, 4, 5, 6, 7, 8], &[9], [false, false, true]).unwrap();
    assert!(many.starts_with("facts: none have arrived from n2, n3, n4, n5, n6 and 2 more;"), "{many}");
    assert!(message(&[], &[9], [false, false, true]).unwrap().contains("no peer"));
}

#[test]
fn dead_nodes_are_not_needed_except_for_the_followed_manager() {
    assert_eq!(message(&[1, 2], &[9], [true, true, false]), None);
    let followed = message(&[1, 2], &[9], [true, true, true]).unwrap();
    assert!(followed.starts_with("facts: none have arrived from n1;"), "{followed}");
    assert_eq!(message(&[2], &[9], [true, true, true]), None);
}
