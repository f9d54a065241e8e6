//! A cluster in which tests seed faults, and read the findings.

mod announced;
mod drops;
mod endpoints;
mod harm;
mod labels;
mod lookups;
mod neighbours;
mod nodes;
mod outdated;
mod paths;
mod projects;
mod readiness;
mod routes;
mod spares;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Finding;
use overlay_api::model::NodeId;

use super::{AgentObservation, AnnouncedFaults, Examination, HostObservation, diagnose};
use crate::cluster::facts::{Knock, Path, Report, Symptom, View};
use crate::cluster::intent::Intent;
use crate::fixtures::{cluster, fact, node_id};

const NOW: u64 = 1_000_000;

/// Node 1 is the manager, and examines.
struct Cluster {
    intent: Intent,
    view: View,
    announced: AnnouncedFaults,
    alive: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, Report>,
}

impl Cluster {
    /// Every node has just found all its paths open.
    fn healthy(size: u8) -> Self {
        let open = |to| Path {
            api: Knock::Open,
            gossip_tcp: Knock::Open,
            gossip_udp: Knock::Open,
            ..Path::new(node_id(to))
        };
        let report = |from| Report {
            paths: (1..=size).filter(|to| *to != from).map(open).collect(),
            symptoms: Vec::new(),
        };
        let mut view = View::default();
        (1..=size).for_each(|n| view.node_view_mut(node_id(n)).fact = Some(fact(n, 1500)));
        let reports: BTreeMap<_, _> = (1..=size).map(|n| (node_id(n), report(n))).collect();
        Self {
            intent: cluster(size),
            view,
            announced: AnnouncedFaults::default(),
            alive: reports.keys().copied().collect(),
            reports,
        }
    }

    /// Changes the paths for which `which` holds, given the numbers of the node that probes and of the other one.
    fn with_paths(mut self, which: impl Fn(u8, u8) -> bool, change: impl Fn(&mut Path)) -> Self {
        let number = |id: NodeId| (1..=u8::MAX).find(|n| node_id(*n) == id).unwrap();
        for (from, report) in &mut self.reports {
            report.paths.iter_mut().filter(|path| which(number(*from), number(path.to))).for_each(&change);
        }
        self
    }

    /// The node does not answer the one that examines.
    fn without_report(mut self, n: u8) -> Self {
        self.reports.remove(&node_id(n));
        self
    }

    fn report(&mut self, n: u8) -> &mut Report {
        self.reports.get_mut(&node_id(n)).unwrap()
    }

    fn findings(&self) -> Vec<Finding> {
        let Self { intent, view, announced, alive, reports } = self;
        diagnose(&Examination {
            me: node_id(1),
            intent,
            view,
            announced,
            alive,
            is_settled: true,
            reports,
            now: NOW,
        })
    }

    /// Each finding as its kind and its nodes' numbers.
    fn named(&self) -> Vec<String> {
        let digits = |name: &String| name.chars().filter(char::is_ascii_digit).collect::<String>();
        let named = |it: Finding| {
            format!("{} {}", it.kind, Vec::from_iter(it.place.nodes.iter().map(digits)).join(","))
        };
        self.findings().into_iter().map(named).collect()
    }
}

/// The symptoms of an agent on a healthy host.
fn of_agent(agent: &AgentObservation) -> Vec<Symptom> {
    HostObservation::default().symptoms(agent)
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    for size in [1, 2, 3, 50] {
        assert_eq!(Cluster::healthy(size).findings(), []);
    }
}
