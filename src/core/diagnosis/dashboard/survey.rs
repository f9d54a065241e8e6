//! The reports of all nodes, on the node whose dashboard somebody looks at. A round asks a limited number of nodes, so a larger
//! cluster has older reports, and not more requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::PathRow;
use overlay_api::model::{NodeId, ServiceId};
use serde::{Deserialize, Serialize};

use super::history::{Rate, Recent, STEP, STEPS};
use crate::datapath::flows::Backend;
use crate::datapath::traffic::Traffic;

/// The most nodes that one round asks.
const ROUND_SIZE: usize = 64;
/// The shortest time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(1500);
/// How long a report is kept: until its history has left the plots.
const RETENTION: Duration = STEP.saturating_mul(STEPS as u32);

/// The fields of a [`PathRow`] without the names: whether it answers, the round trip in microseconds, the loss and the MTU. It is
/// encoded as a list, because 300 nodes have 90,000 paths.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Path(Option<bool>, Option<u32>, Option<f32>, Option<u16>);

impl From<&PathRow> for Path {
    fn from(row: &PathRow) -> Self {
        Self(row.answers, row.round_trip_us, row.loss, row.mtu)
    }
}

/// What one node has measured.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// Its paths to its peers.
    pub paths: BTreeMap<NodeId, Path>,
    /// Its counters.
    pub traffic: Traffic,
    /// The open connections that it forwards to each backend.
    pub open: BTreeMap<Backend, u64>,
    /// Its traffic of the last minutes.
    pub recent: Recent,
}

/// The latest report of each node.
#[derive(Debug, Default)]
pub struct Survey {
    /// The nodes whose agents are alive, as of the latest round.
    alive: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, Asked>,
    last_round: Option<Duration>,
}

#[derive(Debug, Default)]
struct Asked {
    at: Duration,
    /// The latest report, and when it has arrived.
    report: Option<(Duration, NodeReport)>,
    /// Why the latest request has brought none.
    error: Option<String>,
}

/// The traffic of all nodes together.
#[derive(Debug, Default, PartialEq)]
pub struct Sums {
    /// The counters.
    pub traffic: Traffic,
    /// The open connections of each backend.
    pub open: BTreeMap<Backend, u64>,
    /// The current rate of each backend.
    pub backends: BTreeMap<Backend, Rate>,
    /// The rates of each service that had traffic, the newest step first.
    pub services: BTreeMap<ServiceId, [Rate; STEPS]>,
    /// The number of steps that any node knows.
    pub steps: usize,
}

impl Survey {
    /// Begins a round, and returns the nodes to ask: those that have waited longest. There are none if the last round was a
    /// moment ago.
    pub fn begin_round(&mut self, now: Duration, alive: BTreeSet<NodeId>) -> Vec<NodeId> {
        self.alive = alive;
        if self.last_round.is_some_and(|last| now < last + ROUND_INTERVAL) {
            return Vec::new();
        }
        self.last_round = Some(now);
        let mut due: Vec<_> = self.alive.iter().copied().collect();
        due.sort_by_key(|node| self.nodes.get(node).map(|asked| asked.at));
        due.truncate(ROUND_SIZE);
        for node in &due {
            self.nodes.entry(*node).or_default().at = now;
        }
        due
    }

    /// Takes a node's answer, or the reason why there is none.
    pub fn record(&mut self, now: Duration, node: NodeId, answer: Result<NodeReport, String>) {
        let asked = self.nodes.entry(node).or_default();
        match answer {
            Ok(report) => (asked.report, asked.error) = (Some((now, report)), None),
            Err(cause) => asked.error = Some(cause),
        }
    }

    /// Forgets the nodes that were not asked for some minutes.
    pub fn expire(&mut self, now: Duration) {
        self.nodes.retain(|_, asked| now < asked.at + RETENTION);
    }

    /// A node's report, if it still holds.
    ///
    /// # Errors
    /// The reason why nothing is known of the node at the moment.
    pub fn current(&self, node: NodeId) -> Result<&NodeReport, &str> {
        match self.nodes.get(&node) {
            _ if !self.alive.contains(&node) => Err("its agent is away"),
            Some(Asked { error: Some(cause), .. }) => Err(cause),
            Some(Asked { report: Some((_, report)), .. }) => Ok(report),
            _ => Err("it has not answered yet"),
        }
    }

    /// Adds up the reports. A node that has stopped answering keeps its part of the past.
    pub fn sums(&self, now: Duration) -> Sums {
        let mut sums = Sums::default();
        for (node, asked) in &self.nodes {
            let Some((arrived, NodeReport { traffic, open, recent, .. })) = &asked.report else { continue };
            let is_current = self.current(*node).is_ok();
            sums.traffic.add(traffic.clone());
            if is_current {
                for (backend, open) in open {
                    let sum = sums.open.entry(*backend).or_default();
                    *sum = sum.saturating_add(*open);
                }
                for (backend, rate) in &recent.backends {
                    *sums.backends.entry(*backend).or_default() += *rate;
                }
            }
            let age = now.saturating_sub(*arrived).saturating_add(recent.age);
            let missed = (age.div_duration_f32(STEP) as usize).min(STEPS);
            sums.steps = sums.steps.max(recent.steps.saturating_add(missed).min(STEPS));
            for (service, rates) in &recent.services {
                // The newest rate stands for the steps since the report, or each plot would end in a drop.
                let held = rates.first().copied().filter(|_| is_current).unwrap_or_default();
                let rates = std::iter::repeat_n(held, missed).chain(rates.iter().copied());
                let series = sums.services.entry(*service).or_insert([Rate::default(); STEPS]);
                series.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
            }
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::codec;
    use crate::fixtures::node_id;

    const SERVICE: ServiceId = ServiceId::from_bytes([1; 16]);
    const SECOND: Duration = Duration::from_secs(1);

    fn report(flows: &[f32]) -> NodeReport {
        let rates = flows.iter().map(|&flows| Rate { flows, ..Rate::default() }).collect();
        let recent = Recent { steps: flows.len(), services: [(SERVICE, rates)].into(), ..Recent::default() };
        NodeReport { recent, ..NodeReport::default() }
    }

    #[test]
    fn a_large_cluster_is_asked_in_turns_however_many_people_look() {
        let alive: BTreeSet<_> = (0..300_u128).map(|n| NodeId::from_bytes(n.to_be_bytes())).collect();
        let (mut survey, mut asked) = (Survey::default(), BTreeSet::new());
        for round in 0..5 {
            let due = survey.begin_round(2 * round * SECOND, alive.clone());
            assert_eq!(due.len(), ROUND_SIZE);
            asked.extend(due);
            assert_eq!(survey.begin_round((2 * round + 1) * SECOND, alive.clone()), []);
        }
        assert_eq!(asked, alive);
        survey.expire(8 * SECOND + RETENTION);
        assert!(survey.nodes.is_empty());
    }

    #[test]
    fn reports_of_different_ages_are_added_at_the_right_steps() {
        let mut survey = Survey::default();
        survey.begin_round(Duration::ZERO, [1, 2].map(node_id).into());
        survey.record(Duration::ZERO, node_id(1), Ok(report(&[1.0, 2.0])));
        survey.record(2 * STEP, node_id(2), Ok(report(&[10.0, 20.0, 30.0])));
        let flows = |survey: &Survey| survey.sums(2 * STEP).services[&SERVICE].map(|rate| rate.flows);
        assert_eq!(flows(&survey)[..5], [11.0, 21.0, 31.0, 2.0, 0.0]);
        assert_eq!(survey.sums(2 * STEP).steps, 4);

        survey.record(2 * STEP, node_id(1), Err("no answer".to_owned()));
        assert_eq!(flows(&survey)[..5], [10.0, 20.0, 31.0, 2.0, 0.0]);
        assert_eq!(survey.current(node_id(1)), Err("no answer"));
        survey.begin_round(2 * STEP, [node_id(1)].into());
        assert_eq!(survey.current(node_id(2)), Err("its agent is away"));
    }

    #[test]
    fn a_report_travels_and_absurd_numbers_do_no_harm() {
        let mut report = report(&[1.0; 2 * STEPS]);
        (report.recent.age, report.recent.steps) = (Duration::MAX, usize::MAX);
        report.paths.insert(node_id(2), Path(Some(true), Some(120), Some(0.1), None));
        assert_eq!(codec::decode::<NodeReport>(&codec::encode(&report).unwrap()).unwrap(), report);
        let mut survey = Survey::default();
        survey.record(Duration::ZERO, node_id(1), Ok(report));
        assert_eq!(survey.sums(SECOND).steps, STEPS);
    }
}
