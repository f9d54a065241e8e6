//! Knows who wants which events, and asks the BPF programs for no more than that.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::NodeId;
use overlay_api::{Event, EventKind};
use overlay_core::diagnosis::events::{DnsQuery, Filter, History, PacketEvent};
use overlay_core::diagnosis::trace::Probe;
use overlayd_kernel::bpf::{PacketEvents, PacketKinds, Reported, Steering};
use overlayd_kernel::clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};

use super::outlet::Outlet;

/// The number of readers at a time, here and on managers together.
const MAX_READERS: usize = 32;
/// The number of probes that one node may have watched at a time, and of the events of each.
const MAX_PROBES: usize = 16;
const MAX_PROBE_EVENTS: usize = 64;
/// The number of observations that wait for their names.
const MAX_PENDING: usize = 4096;
/// How long another node may stay away before what it has asked for is forgotten.
const LEASE: Duration = Duration::from_secs(15);

/// This node's events.
pub struct Events {
    inner: Mutex<Inner>,
    /// Spares DNS queries the lock while nobody wants them.
    wants_dns: AtomicBool,
    /// Tells the pump that somebody wants events.
    pub(super) wake: Notify,
}

struct Inner {
    packets: PacketEvents,
    readers: Vec<Reader>,
    /// The queues of readers on managers, and when each has last asked.
    sessions: HashMap<(NodeId, u64), (mpsc::Receiver<Event>, Instant)>,
    probes: HashMap<(NodeId, u16), WatchedProbe>,
    /// With their times, in milliseconds since the Unix epoch.
    pending: Vec<(u64, Observed)>,
    lost: u64,
    history: History,
    /// It holds while its probe is watched.
    steering: Option<Steering>,
}

struct Reader {
    filter: Filter,
    wants: Wants,
    outlet: Outlet,
}

/// What a reader wants beside that its filter matches.
#[derive(Clone, Copy)]
pub(crate) struct Wants {
    /// This node's drops, flows and DNS queries.
    pub(crate) traffic: bool,
    pub(crate) changes: bool,
}

struct WatchedProbe {
    probe: Probe,
    since: Instant,
    events: Vec<PacketEvent>,
}

/// What lacks its names yet.
pub(super) enum Observed {
    Packet(Box<PacketEvent>),
    Dns(DnsQuery),
}

impl Events {
    /// Starts with nobody who wants events.
    pub fn new(packets: PacketEvents) -> Arc<Self> {
        let history = History::new(clock::unix_ms());
        let inner = Mutex::new(Inner {
            packets,
            readers: Vec::new(),
            sessions: HashMap::new(),
            probes: HashMap::new(),
            pending: Vec::new(),
            lost: 0,
            history,
            steering: None,
        });
        Arc::new(Self { inner, wants_dns: AtomicBool::new(false), wake: Notify::new() })
    }

    /// Returns the changes from the time `since` on. With an outlet, also adds a reader of all that follows.
    pub(crate) fn read(
        &self,
        filter: &Filter,
        since: Option<u64>,
        follow: Option<(Wants, Outlet)>,
    ) -> Result<Vec<Event>> {
        let mut inner = self.lock();
        if let Some((wants, outlet)) = follow {
            self.add_reader(&mut inner, Reader { filter: filter.clone(), wants, outlet })?;
        }
        let Some(since) = since else { return Ok(Vec::new()) };
        let changes = inner.history.since(since).filter(|event| filter.matches(event)).cloned();
        Ok(inner.history.gap(since).into_iter().chain(changes).collect())
    }

    /// Returns what has come for a reader on a manager since its last call; `None` if this is the first.
    pub(crate) fn poll(&self, session: (NodeId, u64), filter: Filter) -> Result<Option<Vec<Event>>> {
        let mut inner = self.lock();
        if let Some((queue, asked)) = inner.sessions.get_mut(&session) {
            *asked = Instant::now();
            return Ok(Some(std::iter::from_fn(|| queue.try_recv().ok()).collect()));
        }
        let (outlet, queue) = Outlet::new();
        self.add_reader(
            &mut inner,
            Reader { filter, wants: Wants { traffic: true, changes: false }, outlet },
        )?;
        inner.sessions.insert(session, (queue, Instant::now()));
        Ok(None)
    }

    /// Starts to keep the events of a probe for a node.
    pub(crate) fn watch_probe(&self, asker: NodeId, probe: Probe) -> Result<()> {
        let mut inner = self.lock();
        let watched = inner.probes.keys().filter(|(node, _)| *node == asker).count();
        ensure!(watched < MAX_PROBES, "it follows {MAX_PROBES} traces of one node already");
        // What waits in the kernel is older than this probe.
        inner.drain();
        inner
            .probes
            .insert((asker, probe.port), WatchedProbe { probe, since: Instant::now(), events: Vec::new() });
        self.wake.notify_one();
        self.update_kinds(&mut inner)
    }

    /// Lets a probe that this node is about to watch go to a certain backend. That ends the steering of another one.
    pub(crate) fn steer(&self, steering: Steering) {
        self.lock().steering = Some(steering);
    }

    /// Returns the events of a probe, and stops to watch it.
    pub(crate) fn collect_probe(&self, asker: NodeId, port: u16) -> Result<Vec<PacketEvent>> {
        let mut inner = self.lock();
        inner.drain();
        let mut events = inner.probes.remove(&(asker, port)).context("the trace took too long")?.events;
        events.sort_by_key(|event| event.at);
        self.update_kinds(&mut inner)?;
        Ok(events)
    }

    /// Lets an Ethernet frame arrive on the device with this index, or on the underlay device.
    pub(crate) fn receive(&self, frame: &[u8], device: Option<u32>) -> Result<()> {
        self.lock().packets.receive(frame, device)
    }

    /// Reports a DNS query. `describe` runs only if somebody wants it.
    pub(crate) fn dns(&self, describe: impl FnOnce() -> Option<DnsQuery>) {
        if self.wants_dns.load(Ordering::Relaxed)
            && let Some(query) = describe()
        {
            self.lock().observe(clock::unix_ms(), Observed::Dns(query));
        }
    }

    /// Makes the programs stop reporting, because the agent stops.
    pub fn close(&self) {
        let mut inner = self.lock();
        inner.readers.clear();
        inner.probes.clear();
        // If this fails, the programs stop by themselves soon.
        drop(self.update_kinds(&mut inner));
    }

    /// Forgets who is gone, and takes what was observed. `None` if nobody wants anything.
    pub(super) fn take_observed(&self) -> Result<Option<Vec<(u64, Observed)>>> {
        let mut inner = self.lock();
        inner.sessions.retain(|_, (_, asked)| asked.elapsed() < LEASE);
        inner.probes.retain(|_, watched| watched.since.elapsed() < LEASE);
        inner.readers.retain(|reader| !reader.outlet.is_closed());
        self.update_kinds(&mut inner)?;
        inner.drain();
        let lost = std::mem::take(&mut inner.lost) + inner.packets.take_lost()?;
        for Reader { wants, outlet, .. } in &mut inner.readers {
            outlet.report_lost(if wants.traffic { lost } else { 0 });
        }
        let observed = std::mem::take(&mut inner.pending);
        Ok((!inner.readers.is_empty() || !inner.probes.is_empty()).then_some(observed))
    }

    /// Hands events to the readers that want them, and keeps the changes.
    pub(crate) fn publish(&self, events: Vec<Event>) {
        let mut inner = self.lock();
        for event in events {
            let is_change = event.kind == EventKind::Change;
            for Reader { filter, wants, outlet } in &mut inner.readers {
                if (if is_change { wants.changes } else { wants.traffic }) && filter.matches(&event) {
                    outlet.offer(event.clone());
                }
            }
            if is_change {
                inner.history.push(event);
            }
        }
    }

    /// Forgets the changes, because the node has started to follow a cluster.
    pub(super) fn restart_history(&self) {
        self.lock().history = History::new(clock::unix_ms());
    }

    fn add_reader(&self, inner: &mut Inner, reader: Reader) -> Result<()> {
        inner.readers.retain(|reader| !reader.outlet.is_closed());
        ensure!(inner.readers.len() < MAX_READERS, "{MAX_READERS} monitors read this node's events already");
        inner.readers.push(reader);
        self.wake.notify_one();
        self.update_kinds(inner)
    }

    fn update_kinds(&self, inner: &mut Inner) -> Result<()> {
        let wants =
            |kind| inner.readers.iter().any(|reader| reader.wants.traffic && reader.filter.wants(kind));
        self.wants_dns.store(wants(EventKind::Dns), Ordering::Relaxed);
        let drops = wants(EventKind::Drop);
        let flows = wants(EventKind::Flow);
        let steering =
            inner.steering.filter(|(steered, _)| inner.probes.keys().any(|(_, port)| port == steered));
        inner.packets.ask_for(PacketKinds { drops, flows, probes: !inner.probes.is_empty() }, steering)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    /// Takes what the programs have reported.
    fn drain(&mut self) {
        let boot = clock::since_epoch().saturating_sub(clock::since_boot());
        for Reported { kinds, event } in self.packets.take() {
            for WatchedProbe { probe, events, .. } in self.probes.values_mut().filter(|_| kinds.probes) {
                if events.len() < MAX_PROBE_EVENTS
                    && (probe.is_request(&event.arrived) || probe.is_reply(&event.arrived))
                {
                    events.push(event.clone());
                }
            }
            if kinds.drops || kinds.flows {
                let time = (boot + event.at).as_millis().try_into().unwrap_or(u64::MAX);
                self.observe(time, Observed::Packet(Box::new(event)));
            }
        }
    }

    fn observe(&mut self, time_ms: u64, observed: Observed) {
        if self.pending.len() < MAX_PENDING {
            self.pending.push((time_ms, observed));
        } else {
            self.lost += 1;
        }
    }
}
