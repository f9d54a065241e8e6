//! Keeps the findings, repairs and changes of the last day, and stores them. All methods block.

use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay_api::EventKind;
use overlay_core::config::Config;
use overlay_core::diagnosis::dashboard::Journal;
use overlay_core::diagnosis::events::Filter;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::{clock, repairs};
use parking_lot::Mutex;

use crate::datapath::events::Events;
use crate::diagnosis::doctor;
use crate::node::state::AgentState;

/// The pause after an update is at least so many times as long as its CPU time.
const REST: u32 = 400;
/// The journal is written at this rate at most, in bytes a second. Some hosts run from a memory card.
const WRITE_RATE: f32 = 2000.0;

/// This node's journal.
pub(super) struct JournalKeeper {
    config: Arc<Config>,
    store: Store,
    events: Arc<Events>,
    kept: Mutex<Kept>,
}

struct Kept {
    journal: Journal,
    stored: Journal,
    /// The time of the latest change that it has, in milliseconds since the Unix epoch.
    latest_change: u64,
    /// The same for repairs, since the host's boot.
    latest_repair: Duration,
    next_update: Instant,
    next_write: Instant,
}

impl JournalKeeper {
    /// Continues the journal of an earlier run.
    pub(super) fn open(config: Arc<Config>, store: Store, events: Arc<Events>) -> Self {
        let (journal, now): (Journal, _) =
            (store.get(Key::Journal).ok().flatten().unwrap_or_default(), Instant::now());
        let kept = Kept {
            stored: journal.clone(),
            journal,
            latest_change: 0,
            latest_repair: Duration::ZERO,
            next_update: now,
            next_write: now,
        };
        Self { config, store, events, kept: Mutex::new(kept) }
    }

    pub(super) fn read(&self) -> Journal {
        self.kept.lock().journal.clone()
    }

    pub(super) fn update_if_due(&self, state: &AgentState) {
        let (mut kept, start) = (self.kept.lock(), Instant::now());
        if start >= kept.next_update {
            self.add_changes(&mut kept);
            // A node that has just started finds faults that are none.
            if state.member.as_ref().is_some_and(|member| member.snapshot().settled) {
                let (assessed, cpu_time) =
                    clock::with_cpu_time(|| doctor::assess(&self.config, &self.store, state));
                kept.journal.record(&assessed.findings, clock::unix_seconds());
                kept.next_update = start + cpu_time * REST;
            }
        }
        if start >= kept.next_write {
            self.write(&mut kept);
        }
    }

    /// Stores what is not stored yet.
    pub(super) fn flush(&self) {
        let mut kept = self.kept.lock();
        self.add_changes(&mut kept);
        self.write(&mut kept);
    }

    fn add_changes(&self, kept: &mut Kept) {
        let changes =
            self.events.read(&Filter::default(), Some(kept.latest_change + 1), None).unwrap_or_default();
        for change in changes.into_iter().filter(|event| event.kind == EventKind::Change) {
            kept.latest_change = change.time_ms;
            kept.journal.add_change(change.time_ms / 1000, change.message);
        }
        let boot = clock::since_epoch().saturating_sub(clock::since_boot());
        let mut repairs = repairs::since(kept.latest_repair);
        kept.latest_repair = repairs.last().map_or(kept.latest_repair, |(at, _)| *at);
        repairs.dedup_by(|(_, one), (_, other)| one == other);
        for (at, what) in repairs {
            kept.journal.add_change((boot + at).as_secs(), format!("this node has put back {what}"));
        }
    }

    fn write(&self, kept: &mut Kept) {
        if kept.journal == kept.stored {
            return;
        }
        let size = serde_json::to_vec(&kept.journal).map_or(0, |bytes| bytes.len());
        kept.next_write = Instant::now() + Duration::from_secs_f32(size as f32 / WRITE_RATE);
        match self.store.put(Key::Journal, &kept.journal) {
            Ok(()) => kept.stored = kept.journal.clone(),
            Err(error) => tracing::debug!(%error, "cannot store the journal"),
        }
    }
}
