//! Decides when a snapshot is published, and what it contains.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;

use super::io::Output;
use super::{MIN_PUBLISH_INTERVAL, Node, Timer};
use crate::gossip::snapshot::Snapshot;

/// The time between two snapshots is at least this long for each node and each backend in the cluster. A change of one of them
/// makes the agent visit all (see `make bench`), and under steady change this may take only a part of one CPU core.
const PUBLISH_INTERVAL_PER_ITEM: Duration = Duration::from_micros(10);
/// The news of a failure must not wait longer.
const MAX_PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two snapshots if only the counters change.
const COUNTER_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Publishes a snapshot now, or sets the timer for it, if there is anything new to publish.
    pub(super) fn plan_publishing(&mut self, now: Duration) {
        let has_news = self.snapshot_outdated || !self.changed_owners.is_empty();
        if !has_news && self.counters == self.snapshot.counters {
            return;
        }
        let (last, interval) = if has_news {
            (self.news_published_at, self.publish_interval)
        } else {
            (self.published_at, COUNTER_INTERVAL)
        };
        let at = last.map_or(now, |last| now.max(last + interval));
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
        let owners = std::mem::take(&mut self.changed_owners);
        let mut snapshot = Snapshot::clone(&self.snapshot);
        if std::mem::take(&mut self.snapshot_outdated) || !owners.iter().all(|owner| self.stays_shown(*owner))
        {
            snapshot.missing = self.missing();
            self.update_synced(&snapshot.missing);
            replace_if_different(&mut snapshot.alive, self.alive_nodes());
            replace_if_different(&mut snapshot.view, self.view());
            let items =
                u32::try_from(self.intent.len() + snapshot.view.backends().count()).unwrap_or(u32::MAX);
            self.publish_interval =
                (PUBLISH_INTERVAL_PER_ITEM * items).clamp(MIN_PUBLISH_INTERVAL, MAX_PUBLISH_INTERVAL);
        } else if !owners.is_empty() {
            let view = self.store.refreshed(&snapshot.view, &owners);
            debug_assert!(!cfg!(test) || view == self.view(), "more than these owners' facts has changed");
            replace_if_different(&mut snapshot.view, view);
        }
        (snapshot.synced, snapshot.settled) = (self.synced, self.settled);
        if snapshot != *self.snapshot {
            self.news_published_at = Some(now);
        } else if self.counters == snapshot.counters {
            return;
        }
        self.snapshot = Arc::new(Snapshot { counters: self.counters, ..snapshot });
        self.published_at = Some(now);
        self.outputs.push(Output::Publish(self.snapshot.clone()));
    }

    /// Whether the new facts of a live member change nothing in the snapshot but its own part of the view.
    fn stays_shown(&self, owner: NodeId) -> bool {
        self.snapshot.view.node(owner).is_some()
            && self.store.node_fact(owner).is_some()
            && !self.snapshot.missing.contains(&owner)
    }
}

/// Readers take the same `Arc` for the same content.
fn replace_if_different<T: PartialEq>(shared: &mut Arc<T>, newest: T) {
    if **shared != newest {
        *shared = Arc::new(newest);
    }
}
