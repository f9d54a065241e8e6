//! The bound on series, and that the reference, the alerts and Grafana's dashboard name the metrics that exist.

use std::collections::BTreeSet;

use overlay_abi::DropReason;
use overlay_api::FloatingRow;
use overlay_api::model::{Announcement, FloatingAddress, MoveReason};
use overlay_api::{Finding, Outcomes, Place};
use overlayd_kernel::bpf::MapUsage;

use super::*;
use crate::containers::gateway::counters;
use crate::diagnosis::reference;

/// The reading of the manager `n5` in a cluster with `size` objects of each kind. All backends are its own.
fn reading(size: usize) -> Reading {
    let names = |prefix: &'static str| (0..size).map(move |n| format!("{prefix}{n}"));
    let finding = |node| Finding {
        kind: "disk_full".to_owned(),
        severity: Severity::Warning,
        place: Place { nodes: vec![node], ..Place::default() },
        summary: String::new(),
        evidence: Vec::new(),
        seconds: None,
        affected: String::new(),
        hint: String::new(),
    };
    let (from, answers, round_trip_us, loss, mtu) = ("n5", Some(true), Some(250), Some(0.0), Some(1500));
    let service = |name| {
        let (node, state, counts) = (from.to_owned(), BackendState::Active, Counts::default());
        let outcomes = Outcomes::default();
        let backends = vec![BackendReading {
            name: "a".to_owned(),
            node,
            state,
            counts,
            open: 0,
            outcomes,
            is_ejected: false,
        }];
        ServiceReading {
            name,
            backends,
            is_idle: true,
            ingress: Some(outcomes),
            drops: [("no_backend".to_owned(), 1)].into(),
        }
    };
    let subnet =
        |network| SubnetReading { network, net: "10.0.0.0/24".parse().unwrap(), used: 1, size: 253.0 };
    let mut front = FloatingRow::from(FloatingAddress::new(
        "front".parse().unwrap(),
        [[192, 0, 2, 50].into()],
        Announcement::Arp,
    ));
    (front.reason, front.moved_at) = (Some(MoveReason::NodeFailed), Some(1_800_000_000));
    Reading {
        floating: vec![front],
        node: from.to_owned(),
        findings: names("n").map(finding).collect(),
        paths: names("n")
            .map(|to| PathRow { from: from.to_owned(), to, answers, round_trip_us, loss, mtu })
            .collect(),
        services: names("service").map(service).collect(),
        handshakes: names("n").map(|to| (to, 1)).collect(),
        subnets: names("network").map(subnet).collect(),
        drops: (0..=DropReason::ALL.len()).map(|reason| (reason.to_string(), 0)).collect(),
        endpoint_drops: names("endpoint").map(|name| (name, [("spoofed".to_owned(), 1)].into())).collect(),
        ban_drops: names("ban").map(|ban| (["web".to_owned(), ban, "root@n1".to_owned()], 1)).collect(),
        dns: counters::read().collect(),
        maps: overlay_abi::map::ALL.map(|name| MapUsage { name, entries: 1, capacity: 2 }).into(),
        managers: Some(Managers {
            reachable: true,
            majority: Majority::Answers,
            intent_version: 1,
            raft: Some((true, 1, 1)),
        }),
        certificates: vec![("node", 1), ("ca", 1)],
        removed_flows: vec![("cheap", 1)],
        ..Reading::default()
    }
}

fn series(reading: &Reading) -> Vec<String> {
    encode(reading).unwrap().lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("overlay_")).collect()
}

#[test]
fn a_node_has_no_more_series_than_the_reference_states() {
    assert!(reference::metrics().contains("at most 10,000 series"));
    let series = series(&reading(3000));
    assert!(series.len() <= 10_000, "{}", series.len());
    assert!(series.contains(&r#"overlay_omitted_objects{node="n5",kind="backends"} 2000.0"#.to_owned()));
}

#[test]
fn what_is_wrong_is_not_omitted() {
    let mut reading = reading(300);
    reading.paths[299].answers = Some(false);
    reading.findings[299].severity = Severity::Error;
    reading.subnets[299].used = 250;
    let text = encode(&reading).unwrap();
    for part in [r#"peer="n299"} 0.0"#, r#"at="n299""#, r#"network="network299""#] {
        assert!(text.contains(part), "{part}");
    }
}

#[test]
fn names_stay_text() {
    let reading = Reading { node: "a\"} 1\nb\\".to_owned(), ..reading(1) };
    for line in series(&reading) {
        assert!(line.starts_with("overlay_") && line.contains(r#"{node="a\"} 1\nb\\""#), "{line}");
    }
}

#[test]
fn the_reference_lists_all_metrics_and_nothing_uses_others() {
    let text = series(&reading(1)).join("\n");
    let names = metric_names(&text);
    assert_eq!(metric_names(&reference::metrics()), names);
    let alerts = include_str!("../../../../packaging/monitoring/alerts.yml");
    let grafana = include_str!("../../../../packaging/monitoring/grafana.json");
    for used in [alerts, grafana].map(metric_names) {
        assert!(used.is_subset(&names), "{:?}", used.difference(&names));
    }
}
