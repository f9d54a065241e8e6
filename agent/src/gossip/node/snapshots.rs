//! Decides when a snapshot is published, and what it contains.

use std::sync::Arc;
use std::time::Duration;

use super::io::Output;
use super::{MIN_PUBLISH_INTERVAL, Node, Timer};
use crate::gossip::snapshot::Snapshot;

/// The time between two snapshots is at least this long for each endpoint in the cluster. After each snapshot, the
/// agent compares all entries of its plan (see `make bench`), and under steady change this may take only a part of one
/// CPU core.
const PUBLISH_INTERVAL_PER_ENDPOINT: Duration = Duration::from_micros(1);
/// The time between two snapshots if only the counters change.
const COUNTER_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Publishes a snapshot now, or sets the timer for it, if there is anything new to publish.
    pub(super) fn plan_publishing(&mut self, now: Duration) {
        if !self.snapshot_outdated && self.counters == self.snapshot.counters {
            return;
        }
        let interval = if self.snapshot_outdated { self.publish_interval } else { COUNTER_INTERVAL };
        let at = self.published_at.map_or(now, |last| now.max(last + interval));
        if at == now {
            self.publish(now);
        } else if self.publish_at.is_none_or(|planned| at < planned) {
            self.publish_at = Some(at);
            self.timers.set(at, Timer::Publish);
        }
    }

    /// Publishes a snapshot, unless it equals the last one.
    pub(super) fn publish(&mut self, now: Duration) {
        self.publish_at = None;
        let mut missing = self.snapshot.missing.clone();
        let (mut view, mut alive) = (self.snapshot.view.clone(), self.snapshot.alive.clone());
        if std::mem::take(&mut self.snapshot_outdated) {
            missing = self.missing();
            self.update_synced(&missing);
            alive = self.alive_nodes();
            let newest = self.view();
            if newest != *view {
                view = Arc::new(newest);
                let endpoints = u32::try_from(view.endpoint_count()).unwrap_or(u32::MAX);
                self.publish_interval = MIN_PUBLISH_INTERVAL.max(PUBLISH_INTERVAL_PER_ENDPOINT * endpoints);
            }
        }
        let (synced, settled) = (self.synced, self.settled);
        let snapshot = Snapshot { view, alive, missing, synced, settled, counters: self.counters };
        if snapshot != *self.snapshot {
            self.snapshot = Arc::new(snapshot);
            self.published_at = Some(now);
            self.outputs.push(Output::Publish(self.snapshot.clone()));
        }
    }
}
