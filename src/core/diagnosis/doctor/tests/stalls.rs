//! Stalled connections become a part of the finding that explains them.

use super::Cluster;
use crate::cluster::facts::Symptom;
use crate::diagnosis::doctor::FindingKind::{self, *};
use crate::diagnosis::doctor::symptoms::symptom;
use crate::fixtures::node_id;

fn at(endpoint: &str, kind: FindingKind) -> Symptom {
    Symptom { endpoints: vec![endpoint.to_owned()], ..symptom(kind, [kind.code(), "", ""]) }
}

fn towards_node_3(kind: FindingKind) -> Symptom {
    Symptom { towards: vec![node_id(3)], servers: vec!["db".to_owned()], ..at("web", kind) }
}

fn named(mut cluster: Cluster, symptoms: impl Into<Vec<Symptom>>) -> Vec<String> {
    cluster.report(2).symptoms = symptoms.into();
    cluster.named()
}

#[test]
fn a_narrow_path_between_nodes_explains_only_the_large_packets_that_take_it() {
    let narrow =
        || Cluster::healthy(3).with_paths(|from, to| from + to == 5, |path| path.narrow = Some(1300));
    assert_eq!(named(narrow(), [towards_node_3(LargePacketsLost)]), ["small_mtu 2,3"]);
    assert_eq!(named(narrow(), [at("web", LargePacketsLost)]), ["large_packets_lost 2", "small_mtu 2,3"]);
}

#[test]
fn stalls_are_a_part_of_other_harm_at_the_same_containers() {
    let named = |symptoms: [Symptom; 2]| named(Cluster::healthy(3), symptoms);
    assert_eq!(named([towards_node_3(ConnectionsStall), at("db", ConnectionsFail)]), ["connections_fail 2"]);
    assert_eq!(named([towards_node_3(ConnectionsStall), at("app", ConnectionsFail)]).len(), 2);
    assert_eq!(named([at("web", ConnectionsStall), at("app", LargePacketsLost)]), ["large_packets_lost 2"]);
    assert_eq!(
        named([at("web", RequestsUnanswered), at("web", ClientsUnanswered)]),
        ["clients_unanswered 2"]
    );
    assert_eq!(named([at("web", RequestsUnanswered), at("web", BackendUnhealthy)]), ["backend_unhealthy 2"]);
}

#[test]
fn a_fault_on_the_way_explains_stalls_but_no_program_that_hangs() {
    let lossy =
        || Cluster::healthy(3).with_paths(|from, to| from + to == 5, |path| path.loss_percent = Some(30));
    assert_eq!(named(lossy(), [towards_node_3(ConnectionsStall)]), ["packet_loss 2,3"]);
    assert_eq!(named(lossy(), [at("web", RequestsUnanswered)]).len(), 2);
}

#[test]
fn an_overflow_gives_the_first_hint_for_unanswered_clients() {
    let mut cluster = Cluster::healthy(3);
    let overflow = Symptom { hint: "raise the backlog".to_owned(), ..at("web", KernelDrops) };
    cluster.report(2).symptoms = vec![overflow, at("web", ClientsUnanswered)];
    assert!(matches!(&cluster.findings()[..], [it] if it.hint.starts_with("raise the backlog")));
}
