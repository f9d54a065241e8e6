//! Permanent neighbour entries.

use overlay_api::model::MacAddr;

use super::Cluster;
use crate::cluster::facts::{Knock, Path, Symptom};
use crate::diagnosis::doctor::PermanentNeighbour;
use crate::fixtures::node_id;

/// An entry with the MAC address 1, for which these answer, and behind which these nodes are.
fn entry(answers: &[u8], nodes: &[u8]) -> Option<Symptom> {
    let answers = answers.iter().map(|last| MacAddr::locally_administered([2, 0, 0, 0, 0, *last])).collect();
    let nodes = nodes.iter().copied().map(node_id).collect();
    let (address, device) = ([192, 0, 2, 2].into(), "eth0".to_owned());
    PermanentNeighbour { address, device, mac: [2, 0, 0, 0, 0, 1], answers, nodes }.symptom()
}

fn cut(path: &mut Path) {
    (path.is_silent, path.api, path.gossip_tcp, path.gossip_udp) =
        (true, Knock::Silent, Knock::Silent, Knock::Silent);
}

#[test]
fn an_entry_is_wrong_only_if_another_machine_answers_in_its_place() {
    for fine in [&[][..], &[1], &[1, 2]] {
        assert_eq!(entry(fine, &[2]), None);
    }
    assert!(entry(&[2], &[2]).unwrap().hint.contains("`ip neigh delete 192.0.2.2 dev eth0`"));
}

#[test]
fn a_wrong_entry_takes_the_place_of_the_blocked_ports() {
    let mut cluster = Cluster::healthy(3).with_paths(|from, to| from + to == 5, cut);
    assert_eq!(cluster.named(), ["path_blocked 2,3"]);
    cluster.report(3).symptoms.extend(entry(&[2], &[2]));
    assert_eq!(cluster.named(), ["wrong_neighbour 3"]);
}

#[test]
fn the_entry_of_a_node_that_only_others_reach_comes_by_gossip() {
    let mut cluster = Cluster::healthy(3).with_paths(|from, to| from + to == 3, cut).without_report(2);
    let fact = cluster.view.node_view_mut(node_id(2)).fact.as_mut().unwrap();
    fact.report.symptoms.extend(entry(&[2], &[1]));
    assert_eq!(cluster.named(), ["wrong_neighbour 2"]);
}

#[test]
fn the_nodes_behind_a_wrong_entry_of_the_examiner_are_not_down() {
    for (size, behind, without_entry) in [(2, &[2][..], "node_down 2"), (3, &[2, 3], "agent_away 2,3")] {
        let mut cluster =
            Cluster::healthy(size).with_paths(|_, _| true, cut).without_report(2).without_report(3);
        cluster.alive = [node_id(1)].into();
        assert_eq!(cluster.named(), [without_entry]);
        cluster.report(1).symptoms.extend(entry(&[2], behind));
        assert_eq!(cluster.named(), ["wrong_neighbour 1"]);
    }
}

#[test]
fn a_wrong_entry_does_not_hide_another_node_that_is_down() {
    let mut cluster =
        Cluster::healthy(4).with_paths(|from, to| from + to == 3 || to == 4, cut).without_report(4);
    cluster.report(1).symptoms.extend(entry(&[2], &[2]));
    assert_eq!(cluster.named(), ["node_down 4", "wrong_neighbour 1"]);
}
