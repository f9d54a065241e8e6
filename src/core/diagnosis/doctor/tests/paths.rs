//! Faults between nodes, and nodes that do not answer.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::FailedAction;

use super::{Cluster, NOW, of_agent};
use crate::cluster::facts::{Knock, Path, Presence};
use crate::cluster::intent::Command;
use crate::diagnosis::doctor::{
    AgentObservation, BURST, Depth, SAMPLE, clock_ahead, loss_percent, peers_to_probe,
};
use crate::fixtures::{apply, encrypted, joins, node_id};

fn at(n: u8) -> impl Fn(u8, u8) -> bool {
    move |from, to| from == n || to == n
}

fn between(one: u8, other: u8) -> impl Fn(u8, u8) -> bool {
    move |from, to| [from, to] == [one, other] || [from, to] == [other, one]
}

fn silent(path: &mut Path) {
    (path.is_silent, path.hears) = (true, Some(false));
}

fn knocks(knock: Knock) -> impl Fn(&mut Path) {
    move |path| (path.api, path.gossip_tcp, path.gossip_udp) = (knock, knock, Knock::Silent)
}

fn cut(path: &mut Path) {
    silent(path);
    knocks(Knock::Silent)(path);
}

#[test]
fn one_cause_is_one_finding_at_its_place_whatever_the_size() {
    type Seed = fn(&mut Path);
    let faults: [(&str, Seed); 8] = [
        ("data_port_blocked", silent),
        ("packet_loss", |path| path.loss_percent = Some(10)),
        ("small_mtu", |path| path.narrow = Some(1400)),
        ("gossip_port_blocked", |path| path.gossip_udp = Knock::Silent),
        ("api_port_blocked", |path| path.api = Knock::Refused),
        ("wrong_clock", |path| path.clock_ahead = Some(600)),
        ("certificate_refused", |path| path.api = Knock::Untrusted),
        ("path_blocked", cut),
    ];
    for (kind, seed) in faults {
        for size in [3, 4, 40] {
            let cluster = || Cluster::healthy(size);
            assert_eq!(cluster().with_paths(at(3), seed).named(), [format!("{kind} 3")]);
            assert_eq!(cluster().with_paths(|_, to| to == 3, seed).named(), [format!("{kind} 3")]);
            assert_eq!(cluster().with_paths(between(2, 3), seed).named(), [format!("{kind} 2,3")]);
            let everywhere = cluster().with_paths(|_, _| true, seed).findings();
            assert!(
                matches!(&everywhere[..], [one] if one.summary.contains("between all nodes")),
                "{everywhere:?}"
            );
        }
    }
}

#[test]
fn separate_causes_are_separate_findings() {
    let cluster = Cluster::healthy(8).with_paths(at(8), silent);
    let cluster = cluster.with_paths(between(2, 3), silent).with_paths(between(4, 5), silent);
    assert_eq!(cluster.named(), ["data_port_blocked 8", "data_port_blocked 2,3", "data_port_blocked 4,5"]);
    let two_sites = Cluster::healthy(6).with_paths(|from, to| (from <= 3) != (to <= 3), silent);
    assert_eq!(two_sites.named(), ["data_port_blocked 1,2,3,4,5,6"]);
}

#[test]
fn a_block_in_one_direction_names_it() {
    let blocked = Cluster::healthy(3).with_paths(between(2, 3), silent);
    assert!(blocked.findings()[0].summary.contains(" between "));
    let one_way = blocked.with_paths(|from, to| (from, to) == (2, 3), |path| path.hears = Some(true));
    let [from, to] = [2, 3].map(|n| one_way.intent.hostname(node_id(n)));
    assert_eq!(one_way.findings()[0].summary, format!("UDP 4789 is blocked from {from} to {to}"));
}

#[test]
fn probes_that_fail_on_a_lossy_path_are_no_further_findings() {
    let lossy = Cluster::healthy(3).with_paths(at(3), |path| path.loss_percent = Some(19));
    assert_eq!(lossy.with_paths(between(1, 3), knocks(Knock::Silent)).named(), ["packet_loss 3"]);
}

#[test]
fn a_node_without_an_answer_is_named_by_what_its_ports_do_before_gossip_misses_it() {
    let silent_node = || Cluster::healthy(3).without_report(3);
    assert_eq!(silent_node().with_paths(at(3), knocks(Knock::Refused)).named(), ["agent_away 3"]);
    assert_eq!(silent_node().with_paths(at(3), knocks(Knock::Stalls)).named(), ["agent_frozen 3"]);
    assert_eq!(silent_node().with_paths(at(3), cut).named(), ["node_down 3"]);
    assert_eq!(
        silent_node().with_paths(at(3), |path| path.api = Knock::Silent).named(),
        ["api_port_blocked 3"]
    );
    assert_eq!(silent_node().with_paths(between(1, 3), cut).named(), ["path_blocked 1,3"]);
}

#[test]
fn a_node_that_reaches_nobody_blames_itself() {
    let mut cluster = Cluster::healthy(3).without_report(2).without_report(3).with_paths(at(1), cut);
    cluster.alive = [node_id(1)].into();
    [2, 3].into_iter().for_each(|n| cluster.view.set_presence(node_id(n), Presence::Lost));
    assert_eq!(cluster.named(), ["node_cut_off 1"]);
}

#[test]
fn without_fresh_reports_gossip_decides() {
    let mut cluster = Cluster::healthy(4).without_report(2).without_report(3).without_report(4);
    cluster.report(1).paths.clear();
    assert_eq!(cluster.findings(), []);
    let mut misses = |since| {
        cluster.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().unreached =
            [(node_id(3), since)].into();
        cluster.named()
    };
    assert_eq!(misses(NOW - 2), [""; 0], "the host may have lost its power");
    assert_eq!(misses(NOW - 60), ["data_port_blocked 2,3"]);
    assert_eq!(cluster.findings()[0].seconds, Some(60));
    cluster.alive.retain(|node| ![3, 4].map(node_id).contains(node));
    cluster.view.set_presence(node_id(3), Presence::Lost);
    cluster.view.set_presence(node_id(4), Presence::Unattended);
    assert_eq!(cluster.named(), ["node_down 3", "agent_away 4"]);
}

#[test]
fn a_node_probes_few_peers_and_all_of_them_in_time() {
    let peers: Vec<_> = (1..=200).filter(|n| *n != 7).map(node_id).collect();
    let chosen = |suspects: &[_], depth, round| {
        peers_to_probe(node_id(7), &peers, &suspects.iter().copied().collect(), depth, round)
    };
    let all = |depth| (0..9).flat_map(|round| chosen(&[], depth, round)).collect::<BTreeSet<_>>();
    assert_eq!(all(Depth::Routine), (8..=15).map(node_id).collect());
    assert_eq!(all(Depth::Thorough).len(), peers.len());
    assert_eq!(chosen(&[node_id(100)], Depth::Routine, 0), [8, 100].map(node_id).into());
    assert_eq!(chosen(&peers, Depth::Thorough, 0).len(), 32);
    assert_eq!(peers_to_probe(node_id(1), &[], &BTreeSet::new(), Depth::Thorough, 3), BTreeSet::new());
}

#[test]
fn chance_and_delay_are_no_faults() {
    let losses = [(BURST, BURST - 5), (BURST, BURST - 20), (BURST, 0), (SAMPLE, 1), (0, 0)];
    assert_eq!(
        losses.map(|(sent, received)| loss_percent(sent, received)),
        [None, Some(10), None, None, None]
    );
    let slow_answer = Duration::from_secs(100)..=Duration::from_secs(130);
    let clocks =
        [40, 97, 115, 134, 190].map(|theirs| clock_ahead(slow_answer.clone(), Duration::from_secs(theirs)));
    assert_eq!(clocks, [Some(-60), None, None, None, Some(60)]);
}

#[test]
fn an_encrypted_cluster_is_told_the_port_of_the_tunnel() {
    let cluster = Cluster { intent: encrypted(3), ..Cluster::healthy(3) }.with_paths(at(3), silent);
    assert_eq!(cluster.named(), ["tunnel_blocked 3"]);
    let text = format!("{:?}", cluster.findings());
    assert!(text.contains("allow UDP 7945") && !text.contains("4789"), "{text}");
}

#[test]
fn only_a_tunnel_that_is_silent_between_two_nodes_names_the_kernels_stall() {
    let names_stall = |cluster: Cluster| {
        let [finding] = &cluster.findings()[..] else { panic!("{:?}", cluster.named()) };
        finding.hint.contains("CVE-2026-52945") && finding.hint.contains("`ip link delete overlay-wg`")
    };
    let of = |size| Cluster { intent: encrypted(size), ..Cluster::healthy(size) };
    assert!(names_stall(of(4).with_paths(between(2, 3), silent)));
    assert!(names_stall(of(2).with_paths(at(2), silent)));
    assert!(!names_stall(of(4).with_paths(at(3), silent)));
    assert!(!names_stall(Cluster::healthy(4).with_paths(between(2, 3), silent)));
}

#[test]
fn without_the_tunnel_no_port_of_a_node_behind_nat_is_blamed() {
    let sites = || {
        let mut intent = encrypted(2);
        (3..=4).for_each(|n| drop(apply(&mut intent, &joins(n, Some(10))).unwrap()));
        Cluster { intent, ..Cluster::healthy(4) }
    };
    assert_eq!(sites().with_paths(between(3, 4), cut).named(), ["nat_between_nodes 3,4"]);
    assert_eq!(sites().with_paths(between(2, 4), cut).named(), ["tunnel_blocked 2,4"]);
}

#[test]
fn a_silent_tunnel_names_the_cure_for_a_clock_that_was_set_back() {
    let at_home = || {
        let mut intent = encrypted(2);
        apply(&mut intent, &joins(3, Some(10))).unwrap();
        let public = "203.0.113.1:7945".parse().unwrap();
        apply(&mut intent, &Command::LocateNode { node: node_id(3), public }).unwrap();
        Cluster { intent, ..Cluster::healthy(3) }
    };
    for (cluster, named) in [
        (at_home().without_report(3).with_paths(at(3), cut), "node_down 3"),
        (at_home().with_paths(at(3), silent), "tunnel_blocked 3"),
    ] {
        assert_eq!(cluster.named(), [named]);
        assert!(cluster.findings()[0].hint.contains("run `overlayctl node rotate-key`"), "{named}");
    }
}

#[test]
fn only_a_worker_that_lets_nothing_in_is_told_to_join_from_behind_nat() {
    let told = |node: u8, close: fn(&mut Path)| {
        let cluster = Cluster { intent: encrypted(3), ..Cluster::healthy(3) };
        let findings = cluster.with_paths(|_, to| to == node, close).findings();
        Vec::from_iter(findings.iter().map(|it| it.hint.contains("behind NAT")))
    };
    let both: fn(&mut Path) = |path| (path.api, path.gossip_tcp) = (Knock::Silent, Knock::Silent);
    assert_eq!([told(3, both), told(1, both)], [[true; 2], [false; 2]]);
    assert_eq!(told(3, |path| path.api = Knock::Silent), [false]);
}

#[test]
fn a_missing_device_explains_its_nodes_paths() {
    let mut cluster = Cluster { intent: encrypted(3), ..Cluster::healthy(3) }.with_paths(at(3), silent);
    let failure = FailedAction { action: "create it".into(), cause: "no WireGuard".into(), attempts: 1 };
    let agent =
        AgentObservation { lacks_tunnel: true, failures: vec![failure], ..AgentObservation::default() };
    cluster.report(3).symptoms = of_agent(&agent);
    assert_eq!(cluster.named(), ["tunnel_missing 3"]);
}
