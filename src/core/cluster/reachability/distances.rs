//! Measures how far some peers are, steadily enough to choose backends by it.
//!
//! Queues and busy hosts only ever add to a round trip, so the shortest of the latest ones is the distance. A peer's figure
//! changes only when that has moved by a fifth, so jitter rewrites no table.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;

/// The time between two probes to a peer, for each [`PEERS_PER_INTERVAL`] peers.
const INTERVAL: Duration = Duration::from_secs(1);
const PEERS_PER_INTERVAL: usize = 100;

/// How many of the latest round trips count.
const SAMPLES: usize = 15;

/// A change below this is noise, however near the peer is.
const NOISE: Duration = Duration::from_micros(500);

/// The measured round trips from this node to others.
pub type RoundTrips = BTreeMap<NodeId, Duration>;

/// The distances of the peers that are measured.
#[derive(Debug, Clone, Default)]
pub struct Distances {
    peers: BTreeMap<NodeId, Samples>,
    round_trips: Arc<RoundTrips>,
    next_probes: Duration,
}

#[derive(Debug, Clone)]
struct Samples {
    vtep: IpAddr,
    /// The peer's count of replies at the latest sample.
    replies: u64,
    latest: VecDeque<Duration>,
}

impl Distances {
    /// Sets the peers to measure, with their VTEPs. A peer keeps its distance unless its VTEP changed.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, IpAddr>) {
        self.peers.retain(|node, samples| peers.get(node) == Some(&samples.vtep));
        Arc::make_mut(&mut self.round_trips).retain(|node, _| self.peers.contains_key(node));
        for (node, vtep) in peers {
            self.peers.entry(*node).or_insert_with(|| {
                self.next_probes = Duration::ZERO;
                Samples { vtep: *vtep, replies: 0, latest: VecDeque::new() }
            });
        }
    }

    /// Returns the peers whose latest reply is to be read now, and which then get the next probe.
    pub fn due(&mut self, now: Duration) -> Vec<(NodeId, IpAddr)> {
        if now < self.next_probes {
            return Vec::new();
        }
        self.next_probes = now + INTERVAL * self.peers.len().div_ceil(PEERS_PER_INTERVAL) as u32;
        self.peers.iter().map(|(node, samples)| (*node, samples.vtep)).collect()
    }

    /// Returns when probes are due again, or `None` without peers.
    pub fn next(&self) -> Option<Duration> {
        (!self.peers.is_empty()).then_some(self.next_probes)
    }

    /// Records how many probes a peer has answered in all, and the round trip of the latest one.
    pub fn replied(&mut self, node: NodeId, replies: u64, round_trip: Duration) {
        let Some(samples) = self.peers.get_mut(&node).filter(|it| replies > 0 && it.replies != replies)
        else {
            return;
        };
        samples.replies = replies;
        samples.latest.push_front(round_trip);
        samples.latest.truncate(SAMPLES);
        let shortest = samples.latest.iter().copied().fold(round_trip, Duration::min);
        if self.round_trips.get(&node).is_none_or(|known| known.abs_diff(shortest) > *known / 5 + NOISE) {
            Arc::make_mut(&mut self.round_trips).insert(node, shortest);
        }
    }

    /// The distances of the peers that have replied.
    pub fn round_trips(&self) -> Arc<RoundTrips> {
        Arc::clone(&self.round_trips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node_id;

    fn measuring(peers: u8) -> Distances {
        let mut distances = Distances::default();
        distances.set_peers(&(1..=peers).map(|n| (node_id(n), IpAddr::from([192, 0, 2, n]))).collect());
        distances
    }

    /// The distances that a peer has in turn, if its replies take so many milliseconds.
    fn figures(samples: impl IntoIterator<Item = u64>) -> Vec<u128> {
        let (mut distances, mut figures) = (measuring(1), Vec::new());
        for (replies, millis) in (1..).zip(samples) {
            distances.replied(node_id(1), replies, Duration::from_millis(millis));
            figures.push(distances.round_trips()[&node_id(1)].as_millis());
        }
        figures.dedup();
        figures
    }

    #[test]
    fn jitter_and_spikes_change_nothing_but_a_new_route_does() {
        let jitter = [20, 23, 19, 250, 22, 18, 40, 21].into_iter().cycle().take(200);
        assert_eq!(figures(jitter.clone().chain([300; SAMPLES - 1]).chain(jitter)), [20]);
        assert_eq!(figures([20].into_iter().chain([80; SAMPLES]).chain([20])), [20, 80, 20]);
    }

    #[test]
    fn a_reply_counts_once_and_only_for_its_vtep() {
        let mut distances = measuring(1);
        distances.replied(node_id(1), 0, Duration::ZERO);
        assert!(distances.round_trips().is_empty());
        distances.replied(node_id(1), 1, INTERVAL);
        (0..100).for_each(|_| distances.replied(node_id(1), 2, 9 * INTERVAL));
        assert_eq!(distances.round_trips()[&node_id(1)], INTERVAL);
        distances.set_peers(&[(node_id(1), IpAddr::from([192, 0, 2, 9]))].into());
        assert!(distances.round_trips().is_empty());
    }

    #[test]
    fn all_peers_are_measured_and_many_of_them_less_often() {
        assert_eq!(measuring(0).next(), None);
        let mut distances = measuring(250);
        assert_eq!(distances.due(Duration::ZERO).len(), 250);
        assert_eq!((distances.due(INTERVAL).len(), distances.next()), (0, Some(3 * INTERVAL)));
    }
}
