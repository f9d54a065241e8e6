//! What a node waits for.

use std::collections::BTreeSet;

use overlay_api::DataPortStatus;
use overlay_api::model::{Availability, NodeId};
use overlay_api::text::Hinted;

use crate::cluster::intent::Intent;
use crate::cluster::model::Node;
use crate::diagnosis::doctor::{AgentObservation, FactsProgress, ManagerContact, Progress};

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
        ephemeral: None,
        unknown: None,
    }
}

/// The message of a node that lacks the facts of the nodes `missing`, and follows node 1 if `reachable` is true.
fn message(missing: &[u8], alive: &[u8], [synced, settled, reachable]: [bool; 3]) -> Option<String> {
    let ids = |numbers: &[u8]| numbers.iter().map(|number| node(*number).id).collect::<BTreeSet<_>>();
    let nodes = (1..10).map(node).map(|node| (node.id, node)).collect();
    let intent = Intent { nodes, ..Intent::default() };
    let (missing, alive, followed) = (&ids(missing), &ids(alive), reachable.then(|| node(1).api_addr()));
    FactsProgress { missing, alive, is_synced: synced, is_settled: settled, followed }.waiting_for(&intent)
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

/// What node 1 waits for if it has everything but what its agent observes.
fn waiting_for(agent: &AgentObservation) -> Vec<String> {
    let (me, none) = (node(1), &BTreeSet::new());
    let progress = Progress {
        me: me.id,
        intent: &Intent { nodes: [(me.id, node(1))].into_iter().collect(), ..Intent::default() },
        version: &me.version,
        advertised: me.addr,
        refusal: None,
        facts: FactsProgress {
            missing: none,
            alive: none,
            is_synced: true,
            is_settled: true,
            followed: None,
        },
        has_underlay: true,
        shuts_down: false,
        lacks_a_list: false,
        has_session: false,
        data_port: &DataPortStatus::default(),
    };
    progress.waiting_for(agent)
}

#[test]
fn a_node_waits_for_the_cause_and_not_for_what_follows_from_it() {
    let mut agent = AgentObservation { unrecovered: vec!["blue".to_owned()], ..AgentObservation::default() };
    assert_eq!(waiting_for(&agent), [""; 0]);
    agent.managers = ManagerContact::Unreachable(node(2).api_addr(), "refused".to_owned());
    assert!(
        waiting_for(&agent).concat().starts_with("a manager: 192.0.2.2:2377 cannot be reached: refused;")
    );
    agent.excluded = Some(Hinted::new("it was removed", "leave"));
    assert_eq!(waiting_for(&agent), ["a cluster: it was removed: leave"]);
    agent.not_the_node = Some(Hinted::new("it is a clone", "leave"));
    assert_eq!(waiting_for(&agent), ["the underlay: it is a clone: leave"]);
}
