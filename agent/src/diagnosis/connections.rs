//! Reads every second what has become of attempts to open connections, and gives it to the core's [`Ledger`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{EndpointId, Protocol};
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::attempts::{Fate, HeldServers, Ledger, Subject, Suffering, Target};
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::events::Roster;
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::{clock, netns, ports};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, info, warn};

use crate::eventloop::Request;
use crate::node::attachments::Endpoints;
use crate::node::state::AgentState;

const INTERVAL: Duration = Duration::from_secs(1);
/// An attempt is read this long after its end at the earliest, because the programs' clock is coarse.
const CLOCK_SLACK: Duration = Duration::from_millis(20);

/// What has become of this node's connections.
pub struct Connections {
    observer: Arc<Observer>,
    books: Mutex<Books>,
    /// Where there is lasting harm.
    harmed: watch::Sender<BTreeSet<(Subject, Target)>>,
}

/// The ledger, and the state of its latest reading.
#[derive(Default)]
struct Books {
    ledger: Ledger,
    held: HeldServers,
    intent: Arc<Intent>,
    attachments: Arc<Endpoints>,
}

impl Connections {
    /// Nothing is counted before [`Connections::follow`].
    pub fn new(observer: Arc<Observer>) -> Arc<Self> {
        Arc::new(Self { observer, books: Mutex::default(), harmed: watch::Sender::default() })
    }

    /// The observer of the data path.
    pub const fn observer(&self) -> &Arc<Observer> {
        &self.observer
    }

    /// All that this node has counted of the traffic. This blocks.
    ///
    /// # Errors
    /// The data path's maps cannot be read.
    pub fn traffic(&self) -> Result<Traffic> {
        let mut traffic = self.observer.traffic()?;
        let Books { ledger, intent, attachments, .. } = &*self.books.lock();
        ledger.add_figures(&mut traffic, intent, attachments);
        Ok(traffic)
    }

    /// The lasting harm at this moment.
    pub(super) fn sufferings(&self) -> Vec<Suffering> {
        self.books.lock().ledger.sufferings(clock::since_boot())
    }

    /// The endpoints whose broadcasts and multicasts keep being dropped, with the reasons.
    pub(super) fn lasting_drops(&self) -> Vec<(EndpointId, &'static str)> {
        self.books.lock().ledger.streaks.lasting()
    }

    /// Changes whenever harm begins or ends.
    pub(super) fn watch_harm(&self) -> watch::Receiver<BTreeSet<(Subject, Target)>> {
        self.harmed.subscribe()
    }

    /// Forgets harm that has ended.
    pub(super) fn forget(&self, Suffering { subject, target, .. }: &Suffering) {
        self.books.lock().ledger.forget(*subject, *target);
    }

    /// Reads, and tells the event loop which backends are ejected. Returns when that has ended.
    pub async fn follow(
        self: Arc<Self>,
        states: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<Request>,
    ) {
        let (mut tick, mut ejected) = (interval(INTERVAL), BTreeSet::new());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut read_until = clock::since_boot();
        while !requests.is_closed() {
            tick.tick().await;
            let (this, state) = (Arc::clone(&self), Arc::clone(&states.borrow()));
            let until = clock::since_boot().saturating_sub(CLOCK_SLACK).max(read_until);
            let ended = std::mem::replace(&mut read_until, until)..until;
            let of_reading = Arc::clone(&state);
            if let Err(error) =
                spawn_blocking(move || this.read(&of_reading, ended)).await.map_err(Into::into).flatten()
            {
                debug!("cannot read the attempts to connect: {error:#}");
            }
            self.look_for_listeners(&state).await;
            let harmed = self.sufferings().into_iter().map(|it| (it.subject, it.target)).collect();
            self.harmed.send_if_modified(|before| std::mem::replace(before, harmed) != *before);
            let now: BTreeSet<_> = self.books.lock().ledger.ejected(clock::since_boot()).collect();
            if now != ejected {
                log_ejections(&ejected, &now, &state.attachments);
                ejected.clone_from(&now);
                drop(requests.send(Request::Ejected(now)).await);
            }
        }
    }

    fn read(&self, state: &AgentState, ended: std::ops::Range<Duration>) -> Result<()> {
        let intent = state.member.as_ref().map(|member| member.intent()).unwrap_or_default();
        let has_clients = !state.attachments.is_empty() || !intent.services.is_empty();
        let mut reading =
            has_clients.then(|| self.observer.attempts(ended.clone())).transpose()?.unwrap_or_default();
        let has_failures = reading.attempts.iter().any(|attempt| attempt.fate == Fate::Unanswered);
        if let Some(member) = state.member.as_ref().filter(|_| has_failures && !intent.policies.is_empty()) {
            let snapshot = member.snapshot();
            let roster = Roster::new(member.node, &intent, &snapshot.view, &state.attachments);
            reading.attempts.retain(|attempt| !roster.is_denied(attempt));
        }
        let mut books = self.books.lock();
        if let Some(member) = &state.member {
            books.held.follow(&member.snapshot().view, ended.end);
            reading.attempts.retain(|attempt| !books.held.explain(attempt, &intent));
        }
        books.ledger.record(&reading, &intent, &state.attachments, ended.end);
        (books.intent, books.attachments) = (intent, Arc::clone(&state.attachments));
        Ok(())
    }

    async fn look_for_listeners(&self, state: &AgentState) {
        let unexamined = self.books.lock().ledger.unexamined();
        for attachment in unexamined.iter().filter_map(|id| state.attachments.get(id)) {
            let listeners =
                netns::run_in(&attachment.netns, || Ok(ports::listeners())).await.unwrap_or_default();
            let ports =
                listeners.iter().filter(|it| it.protocol == Protocol::Tcp).map(|it| it.port).collect();
            self.books.lock().ledger.set_listeners(attachment.endpoint.id, &ports);
        }
    }
}

fn log_ejections(before: &BTreeSet<EndpointId>, now: &BTreeSet<EndpointId>, attachments: &Endpoints) {
    for (id, attachment) in before.symmetric_difference(now).filter_map(|id| attachments.get_key_value(id)) {
        let backend = &attachment.endpoint.name;
        if now.contains(id) {
            warn!(%backend, "ejecting a backend that leaves clients unanswered");
        } else {
            info!(%backend, "an ejected backend gets clients again");
        }
    }
}
