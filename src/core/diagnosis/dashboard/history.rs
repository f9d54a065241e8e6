//! The traffic that one node has forwarded in the last minutes. Each node keeps its own, so a page that is opened after an
//! incident still shows it, and no node asks another while nobody looks.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use overlay_api::model::ServiceId;
use serde::{Deserialize, Serialize};

use crate::datapath::flows::Backend;
use crate::datapath::traffic::Traffic;

/// The time between two readings of the counters.
pub const STEP: Duration = Duration::from_secs(5);
/// The number of steps that are kept.
pub const STEPS: usize = 60;
/// The maximum number of services whose history a node reports. The busiest come first.
const MAX_SERVICES: usize = 200;

/// Traffic per second. It is encoded as a list, because reports have thousands of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "(f32, f32, f32)", into = "(f32, f32, f32)")]
pub struct Rate {
    /// New flows.
    pub flows: f32,
    /// Bytes from clients.
    pub bytes: f32,
    /// Dropped packets.
    pub drops: f32,
}

impl From<(f32, f32, f32)> for Rate {
    fn from((flows, bytes, drops): (f32, f32, f32)) -> Self {
        Self { flows, bytes, drops }
    }
}

impl From<Rate> for (f32, f32, f32) {
    fn from(Rate { flows, bytes, drops }: Rate) -> Self {
        (flows, bytes, drops)
    }
}

impl std::ops::AddAssign for Rate {
    fn add_assign(&mut self, other: Self) {
        self.flows += other.flows;
        self.bytes += other.bytes;
        self.drops += other.drops;
    }
}

/// The rates of the last [`STEPS`] steps.
#[derive(Debug, Default)]
pub struct History {
    /// The latest reading, and its time.
    latest: Option<(Duration, Traffic)>,
    /// The services that had traffic in each step, the newest step first.
    steps: VecDeque<BTreeMap<ServiceId, Rate>>,
    /// The backends that had traffic in the newest step.
    backends: BTreeMap<Backend, Rate>,
}

/// A node's history, as it tells it to others. It has an age instead of a time, because the nodes' clocks may differ.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recent {
    /// The time since the newest step has ended.
    pub age: Duration,
    /// The number of steps that the node knows.
    pub steps: usize,
    /// The rates of the services that had traffic, the newest step first.
    pub services: BTreeMap<ServiceId, Vec<Rate>>,
    /// The rates of the backends in the newest step.
    pub backends: BTreeMap<Backend, Rate>,
}

impl History {
    /// Takes a reading of the node's counters.
    pub fn record(&mut self, now: Duration, traffic: Traffic) {
        if let Some((then, before)) = self.latest.take().filter(|(then, _)| *then < now) {
            let elapsed = now - then;
            // A counter that has become smaller has started again.
            let rate =
                |new: u64, old: u64| new.checked_sub(old).unwrap_or(new) as f32 / elapsed.as_secs_f32();
            let mut step = BTreeMap::<_, Rate>::new();
            self.backends.clear();
            for (backend, new) in &traffic.backends {
                let old = before.backends.get(backend).copied().unwrap_or_default();
                if *new != old {
                    let rate = Rate {
                        flows: rate(new.flows, old.flows),
                        bytes: rate(new.bytes, old.bytes),
                        drops: 0.0,
                    };
                    self.backends.insert(*backend, rate);
                    *step.entry(backend.service).or_default() += rate;
                }
            }
            for (key, new) in &traffic.drops {
                let old = before.drops.get(key).copied().unwrap_or_default();
                if *new != old {
                    step.entry(key.0).or_default().drops += rate(*new, old);
                }
            }
            // A late reading stands for all the steps that it has missed.
            for _ in 0..(elapsed.div_duration_f32(STEP).round() as usize).clamp(1, STEPS) {
                self.steps.push_front(step.clone());
            }
            self.steps.truncate(STEPS);
        }
        self.latest = Some((now, traffic));
    }

    /// The history at this moment.
    pub fn recent(&self, now: Duration) -> Recent {
        let mut sums = BTreeMap::<ServiceId, Rate>::new();
        for (service, rate) in self.steps.iter().flatten() {
            *sums.entry(*service).or_default() += *rate;
        }
        let mut busiest: Vec<_> = sums.into_iter().collect();
        busiest.sort_by(|(_, one), (_, other)| other.bytes.total_cmp(&one.bytes));
        let series =
            |service| self.steps.iter().map(|step| step.get(&service).copied().unwrap_or_default()).collect();
        Recent {
            age: self.latest.as_ref().map(|(then, _)| now.saturating_sub(*then)).unwrap_or_default(),
            steps: self.steps.len(),
            services: busiest
                .into_iter()
                .take(MAX_SERVICES)
                .map(|(service, _)| (service, series(service)))
                .collect(),
            backends: self.backends.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::Counts;
    use overlay_api::model::EndpointId;

    use super::*;

    const SERVICE: ServiceId = ServiceId::from_bytes([1; 16]);

    /// Records readings of the form (second, flows of each backend), and returns the service's new flows per second.
    fn flow_rates(readings: &[(u64, &[u64])]) -> Vec<f32> {
        let mut history = History::default();
        for (second, flows) in readings {
            let backend = |(n, &flows)| {
                let endpoint = EndpointId::from_bytes([n; 16]);
                (Backend { service: SERVICE, endpoint }, Counts { flows, ..Counts::default() })
            };
            let backends = (0..).zip(*flows).map(backend).collect();
            history.record(Duration::from_secs(*second), Traffic { backends, ..Traffic::default() });
        }
        history.recent(Duration::ZERO).services[&SERVICE].iter().map(|rate| rate.flows).collect()
    }

    #[test]
    fn counters_from_before_the_start_are_no_traffic() {
        assert_eq!(flow_rates(&[(0, &[900, 900]), (5, &[905, 910]), (10, &[905, 910])]), [0.0, 3.0]);
    }

    #[test]
    fn a_backend_that_goes_or_a_counter_that_starts_again_takes_nothing_away() {
        assert_eq!(flow_rates(&[(0, &[100, 100]), (5, &[110]), (10, &[5])]), [1.0, 2.0]);
    }

    #[test]
    fn a_late_reading_fills_the_steps_that_it_has_missed() {
        assert_eq!(flow_rates(&[(0, &[0]), (15, &[30])]), [2.0; 3]);
        assert_eq!(flow_rates(&[(0, &[0]), (5, &[5]), (3605, &[3605])]), [1.0; STEPS]);
    }
}
