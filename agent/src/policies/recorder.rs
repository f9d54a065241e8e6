//! Reads the connections that the data path has counted, gives their ends the names that a rule would use, and stores the totals.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::Direction;
use overlay_api::{Event, Verdict};
use overlay_core::cluster::intent::Intent;
use overlay_core::config::FlowTimeouts;
use overlay_core::diagnosis::denial;
use overlay_core::policies::{Census, ConnectionLedger, ConnectionReport};
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::bpf::{NamedAddresses, Observer, Opening, OpeningPeer, Openings};
use overlayd_kernel::clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{debug, warn};

use super::ends::{Ends, Moment};
use crate::datapath::events::Events;
use crate::node::state::AgentState;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long after a change the ends of connections are still looked for in the state before it, and in how many states at most.
const MEMORY: Duration = Duration::from_secs(3);
const MAX_MOMENTS: usize = 64;
/// In how many readings the ends of a connection are looked for.
const MAX_READINGS: u8 = 10;
/// How long a new kind of connection may wait to be stored, and how long new counts may.
const SAVE_NEWS: Duration = Duration::from_secs(2);
const SAVE_COUNTS: Duration = Duration::from_secs(300);
/// Each save writes all records. So news wait a second longer for each so many bytes of them, which spares the disk.
const SAVE_RATE: usize = 512 << 10;
/// The pause between two evictions, each of which visits all endpoints of the cluster.
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// How often open connections are looked for, and old records are forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The end of a container costs a look at so many others, on average.
const CONTAINERS_PER_END: usize = 64;

/// Who has talked to whom, of the containers that policies select. The recorder fills and stores it, the gateway adds the
/// lookups of names, and managers read it.
pub(crate) type Ledger = Arc<Mutex<ConnectionLedger>>;

/// The task that records.
pub(crate) struct Recorder {
    ledger: Ledger,
    /// Gets the connections that a policy in audit mode would deny.
    events: Arc<Events>,
    source: Source,
    store: Store,
    /// The connections of which an end is not known yet, each with the number of its next reading.
    waiting: Vec<(Opening, u8)>,
    /// The latest come first. A container may have gone by the time its connections are read.
    moments: VecDeque<Moment>,
    swept: Instant,
    saved: Instant,
    next_eviction: Instant,
    /// The containers that have changed or ended, and were not noted at once.
    ends: usize,
}

/// What the recorder reads in the kernel.
pub(crate) struct Source {
    pub(crate) openings: Openings,
    pub(crate) named: Arc<NamedAddresses>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) idle: FlowTimeouts,
}

impl Recorder {
    /// Continues with the records of an earlier run.
    pub(crate) fn new(ledger: Ledger, events: Arc<Events>, source: Source, store: Store) -> Self {
        match store.get::<ConnectionReport>(Key::ConnectionRecords) {
            Ok(stored) => *ledger.lock() = stored.unwrap_or_default().into(),
            Err(error) => warn!(%error, "the recorded connections of containers are lost"),
        }
        let now = Instant::now();
        Self {
            ledger,
            events,
            source,
            store,
            waiting: Vec::new(),
            moments: VecDeque::new(),
            swept: now,
            saved: now,
            ends: 0,
            next_eviction: now,
        }
    }

    /// Records until `stop` completes.
    pub(crate) async fn run(
        mut self,
        mut states: watch::Receiver<Arc<AgentState>>,
        stop: impl Future<Output = ()>,
    ) {
        let mut tick = interval(INTERVAL);
        let mut stop = std::pin::pin!(stop);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Without guards, nothing is counted, and only old records are to be forgotten.
        let mut sweeps = interval(SWEEP_INTERVAL);
        sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first state lacks the result of a pass.
        states.mark_unchanged();
        loop {
            let is_busy = self.has_guards() || self.ledger.lock().has_news();
            let is_last = tokio::select! {
                Ok(()) = states.changed() => {
                    let state = Arc::clone(&states.borrow());
                    self.remember(state);
                    continue;
                }
                _ = tick.tick(), if is_busy => false,
                _ = sweeps.tick() => false,
                () = &mut stop => true,
            };
            if let Err(error) = self.step(is_last) {
                warn!(error = format!("{error:#}"), "cannot record the connections of containers");
            }
            if is_last {
                return;
            }
        }
    }

    fn remember(&mut self, state: Arc<AgentState>) {
        let Some(member) = &state.member else {
            self.moments.clear();
            return self.ledger.lock().follow(&Intent::default(), std::iter::empty(), 0);
        };
        // Until then, the ends on other nodes are unknown. The data path goes on counting.
        let Some(snapshot) = Some(member.snapshot()).filter(|it| it.settled) else { return };
        let now = Moment {
            me: member.node,
            intent: member.intent(),
            view: Arc::clone(&snapshot.view),
            ended: None,
            state,
        };
        let has_changed = self.moments.front_mut().is_none_or(|before| {
            before.ended = Some(Instant::now());
            !Arc::ptr_eq(&before.intent, &now.intent)
                || !Arc::ptr_eq(&before.state.local.guarded, &now.state.local.guarded)
        });
        if has_changed && !self.follow_starts(&now) {
            self.follow(&now);
        }
        // Without guards, nothing is counted that an earlier state would explain.
        self.moments.retain(|it| !it.state.local.guarded.containers.is_empty());
        self.moments.truncate(MAX_MOMENTS);
        self.moments.push_front(now);
    }

    /// Notes the containers that have started. Returns false if the policies have changed, or enough containers have changed or
    /// ended for a look at all. The next sweep notes fewer.
    fn follow_starts(&mut self, now: &Moment) -> bool {
        let Some(before) = self.moments.front().filter(|it| it.intent.policies == now.intent.policies) else {
            return false;
        };
        let running = &now.state.local.guarded.containers;
        for (_, old, new) in running.changes_since(&before.state.local.guarded.containers) {
            self.ends += usize::from(old.is_some());
            if self.ends * CONTAINERS_PER_END > running.len() {
                self.ends = 0;
                return false;
            }
            if let Some(new) = new {
                self.ledger.lock().add_container(&now.intent, &new.identity, clock::unix_seconds());
            }
        }
        true
    }

    fn follow(&self, now: &Moment) {
        let running = now.state.local.guarded.containers.values().map(|container| container.identity.clone());
        self.ledger.lock().follow(&now.intent, running, clock::unix_seconds());
    }

    fn has_guards(&self) -> bool {
        self.moments.iter().any(|it| !it.state.local.guarded.containers.is_empty())
    }

    fn step(&mut self, is_last: bool) -> Result<()> {
        let has_guards = self.has_guards();
        if has_guards {
            block_in_place(|| self.record_openings(is_last))?;
        } else {
            self.waiting.clear();
        }
        self.moments.retain(|it| it.ended.is_none_or(|ended| ended.elapsed() < MEMORY));
        if let Some(now) = self.moments.front().filter(|_| self.swept.elapsed() > SWEEP_INTERVAL) {
            self.swept = Instant::now();
            if has_guards {
                block_in_place(|| self.keep_open_ones(&now.intent))?;
            }
            self.follow(now);
        }
        if is_last || Instant::now() >= self.next_eviction {
            self.make_room();
        }
        let waited = self.saved.elapsed();
        let pause = SAVE_NEWS + Duration::from_secs((self.ledger.lock().size() / SAVE_RATE) as u64);
        let unsaved =
            self.ledger.lock().take_changed(is_last || waited > pause, is_last || waited > SAVE_COUNTS);
        if let Some(report) = unsaved {
            self.saved = Instant::now();
            block_in_place(|| self.store.put(Key::ConnectionRecords, &report))?;
        }
        Ok(())
    }

    fn make_room(&mut self) {
        let Some(now) = self.moments.front().filter(|_| self.ledger.lock().needs_room()) else { return };
        block_in_place(|| {
            let census = Census::new((now.me, &now.state.attachments), &now.intent, &now.view);
            self.ledger.lock().make_room(&census);
        });
        self.next_eviction = Instant::now() + EVICTION_INTERVAL;
    }

    /// A container may connect before the nodes know who it is. Its connections wait for that during a few readings.
    fn record_openings(&mut self, is_last: bool) -> Result<()> {
        let (openings, lost) = self.source.openings.take()?;
        self.ledger.lock().add_lost(lost);
        let waiting = std::mem::take(&mut self.waiting);
        for (opening, readings) in waiting.into_iter().chain(openings.into_iter().map(|it| (it, 1))) {
            let may_wait = readings < MAX_READINGS && !is_last;
            match Ends::find(&self.moments, &opening, &self.source.named) {
                Some(ends) if ends.are_complete() || !may_wait => self.record(&opening, &ends),
                _ if may_wait => self.waiting.push((opening, readings + 1)),
                _ => {
                    debug!(?opening, "an end of these connections is unknown");
                    self.ledger.lock().add_lost(opening.count);
                }
            }
        }
        Ok(())
    }

    fn record(&self, opening: &Opening, ends: &Ends<'_>) {
        let Moment { intent, me, .. } = ends.now;
        let identity = &ends.container.identity;
        let is_new = opening.count > 0;
        if let (Direction::Out, OpeningPeer::Outside(Some(address))) = (opening.direction, opening.peer)
            && is_new
            && opening.verdict != Verdict::Denied
        {
            self.source.named.note_use(ends.container.id(), address);
        }
        for sighting in ends.sightings(opening) {
            if opening.verdict == Verdict::Audited && is_new {
                let record = sighting.record(intent);
                let event = denial::audit_event(clock::unix_ms(), intent, identity, ends.endpoint, &record);
                let hostname = Some(intent.hostname(*me));
                self.events.publish(vec![Event { hostname, count: Some(opening.count), ..event }]);
            }
            self.ledger.lock().add(intent, identity, &sighting, clock::unix_seconds());
        }
    }

    /// The connections of a pool or of a replication may stay open for longer than a record lasts.
    fn keep_open_ones(&self, intent: &Intent) -> Result<()> {
        let Source { observer, idle, named, .. } = &self.source;
        for (opening, age) in observer.still_open(idle)? {
            let Some(ends) = Ends::find(&self.moments, &opening, named) else { continue };
            let at = clock::unix_seconds().saturating_sub(age.as_secs());
            for sighting in ends.sightings(&opening) {
                self.ledger.lock().keep_open(intent, &ends.container.identity, &sighting, at);
            }
        }
        Ok(())
    }
}
