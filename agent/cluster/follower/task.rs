//! Follows one manager, and asks any manager for changes. This is every node's way to the intent.
//!
//! A manager follows itself first, like any other manager. So nothing changes here when this node's manager role starts
//! or ends.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Incoming;
use overlay_api::model::ServiceId;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::backoff::Backoff;
use overlay_core::cluster::intent::{Command, Descent, Intent, Leftovers, Reply, Revision};
use overlay_core::cluster::upgrade;
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::candidates::{candidates, own_addr, preferred_to};
use super::error::ProposeError;
use super::failure::{ExclusionReports, FollowFailure, may_try_next};
use super::forks::Forks;
use super::intent_log::{IntentLog, Majority, ManagerLink};
use super::leftovers;
use super::own_address::OwnAddress;
use super::replica::{Replica, stored_intent};
use super::watch_stream::StreamReader;
use crate::identity::Credentials;
use crate::peers::client::{self, ClientError};
use crate::peers::table::{PROPOSE, READ, WATCH};
use crate::peers::wire::{KEEPALIVE_TIMEOUT, MAX_REQUEST};
use crate::peers::{Exclusion, RaftGroupStatus, Route};
use crate::store::Store;

/// The pause after all managers have failed.
const RETRY: Backoff = Backoff { min: Duration::from_millis(200), max: Duration::from_secs(5) };
/// The pause before a worker tries the managers that it prefers to the one that it follows.
const RETURN: Backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(30) };
/// How long a request that succeeded waits until this node's replica contains its result.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request keeps trying other managers after one did not answer.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the node checks whether its endpoints still need the leftovers.
const PRUNE_INTERVAL: Duration = Duration::from_secs(2);
const NO_MANAGER: &str = "no manager's address is known";

/// Follows one manager, and proposes commands to any manager. Dropping it stops it.
pub struct Follower {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    own: OwnAddress,
    forks: Forks,
    replica: Arc<Mutex<Replica>>,
    credentials: Arc<Credentials>,
    /// Managers' addresses in addition to those in the intent.
    seeds: Vec<SocketAddr>,
    /// A manager that has called this node, and is followed next.
    recalled: watch::Sender<Option<SocketAddr>>,
    /// The last such manager. A node cannot follow it before it has a valid certificate from there.
    last_recall: Mutex<Option<SocketAddr>>,
    store: Store,
    /// The managers' intent. It is locked while it or the leftovers change.
    replicated: tokio::sync::Mutex<Arc<Intent>>,
    leftovers: watch::Sender<Arc<Leftovers>>,
    /// The managers' intent with the leftovers.
    intent: watch::Sender<Arc<Intent>>,
    /// Whether `replicated` is the one from the disk. Another version of the agent may have stored it, without the fields
    /// that it did not know. So the node asks for the whole intent after each start.
    is_from_disk: AtomicBool,
    link: watch::Sender<ManagerLink>,
}

/// An open watch stream.
struct Stream {
    addr: SocketAddr,
    /// The revision after which this node has asked for changes.
    held: Revision,
    /// Whether the manager's intent is known to be no other history than the replica's.
    is_checked: bool,
    body: Incoming,
    reader: StreamReader,
}

impl Follower {
    /// Starts with the replica in the store, and follows one of its managers from then on. `seeds` are further
    /// managers' addresses: the one through which this node has just joined, or none after a restart.
    ///
    /// # Errors
    /// The store or the credentials are not usable, or there is no manager's address to try.
    pub fn start(
        store: Store,
        credentials: Arc<Credentials>,
        seeds: Vec<SocketAddr>,
    ) -> Result<Self, ApiError> {
        let intent = Arc::new(stored_intent(&store)?);
        credentials.update_trust(&intent)?;
        let own = OwnAddress::load(&store, credentials.current().identity.node)?;
        let Some(&addr) = candidates(&own, &intent, &seeds, None).first() else {
            return Err(
                ApiError::new(ErrorCode::Internal, NO_MANAGER).hint("let this node join the cluster again")
            );
        };
        let leftovers = leftovers::update(&store, own.node, &intent, &intent, &[])?;
        let shared = Arc::new(Shared {
            own,
            forks: Forks::load(store.clone(), Arc::clone(&credentials))?,
            replica: Arc::new(Mutex::new(Replica::new(store.clone(), Arc::clone(&intent)))),
            credentials,
            seeds,
            recalled: watch::Sender::new(None),
            last_recall: Mutex::default(),
            store,
            intent: watch::Sender::new(with_leftovers(&intent, &leftovers)),
            replicated: intent.into(),
            leftovers: watch::Sender::new(Arc::new(leftovers)),
            is_from_disk: AtomicBool::new(true),
            link: watch::Sender::new(ManagerLink {
                addr,
                reachable: false,
                majority: Majority::Unknown,
                excluded: None,
                last_error: None,
            }),
        });
        let running = Arc::clone(&shared);
        let task = tasks::spawn("follower", async move {
            tokio::join!(running.follow(), running.prune_leftovers());
        });
        Ok(Self { shared, task })
    }

    /// Stops following, although handles may be left. The next follower must be the only one that writes the replica.
    pub fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl IntentLog for Follower {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        Box::pin(self.shared.propose(command))
    }

    fn watch(&self) -> watch::Receiver<Arc<Intent>> {
        self.shared.intent.subscribe()
    }

    fn status(&self) -> watch::Receiver<ManagerLink> {
        self.shared.link.subscribe()
    }

    fn read(&self) -> BoxFuture<'_, Result<RaftGroupStatus, ProposeError>> {
        Box::pin(self.shared.read())
    }

    fn leftovers(&self) -> Arc<Leftovers> {
        Arc::clone(&self.shared.leftovers.borrow())
    }

    fn give_up(&self, removed: Vec<ServiceId>) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.update_leftovers(removed))
    }

    fn fork(&self) -> Option<SocketAddr> {
        let mut forked = self.shared.forks.managers(&self.shared.intent.borrow());
        let link = self.shared.link.borrow();
        if link.reachable && !forked.contains(&link.addr) { None } else { forked.pop_first() }
    }

    fn descent(&self) -> BoxFuture<'_, Descent> {
        Box::pin(async {
            let own = Arc::clone(&self.shared.intent.borrow());
            for addr in self.shared.candidates() {
                if let Ok(descent) = self.shared.forks.ask(addr, &own).await {
                    return descent;
                }
            }
            Descent::Undecided
        })
    }

    fn recall(&self, manager: SocketAddr) {
        *self.shared.last_recall.lock() = Some(manager);
        self.shared.recalled.send_replace(Some(manager));
    }

    fn last_recall(&self) -> Option<SocketAddr> {
        *self.shared.last_recall.lock()
    }
}

impl Shared {
    async fn propose(&self, command: Command) -> Result<Reply, ProposeError> {
        let command = upgrade::options::as_labels(command, self.intent.borrow().level());
        let commands = upgrade::nodes::commands(&self.intent.borrow(), command);
        let mut reply = Reply::Done;
        for command in commands {
            reply = self.propose_as_it_is(command).await?;
        }
        Ok(reply)
    }

    async fn propose_as_it_is(&self, command: Command) -> Result<Reply, ProposeError> {
        // The managers check this too, but an older one would not understand the command.
        self.intent.borrow().check_level(command.level())?;
        if serde_json::to_vec(&command).is_ok_and(|body| body.len() > MAX_REQUEST) {
            return Err(ProposeError::TooLarge);
        }
        let outcome = self.ask(PROPOSE, &command).await?;
        let response = outcome?;
        // The command took effect, whether or not the replica catches up in time.
        self.catch_up(response.version).await;
        Ok(response.reply)
    }

    async fn read(&self) -> Result<RaftGroupStatus, ProposeError> {
        let status = self.ask(READ, &()).await?;
        self.catch_up(status.version).await;
        Ok(status)
    }

    /// Waits until this node's replica has that version, but not longer than [`CATCH_UP_TIMEOUT`].
    async fn catch_up(&self, version: u64) {
        let mut intent = self.intent.subscribe();
        let _ = timeout(CATCH_UP_TIMEOUT, intent.wait_for(|intent| intent.version >= version)).await;
    }

    /// Sends a request to one manager after the other, until one has processed it.
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        route: Route<Q, A>,
        query: &Q,
    ) -> Result<A, ProposeError> {
        if let Some(suspension) = self.credentials.suspension() {
            return Err(ProposeError::Suspended(suspension));
        }
        let forked = self.forks.managers(&self.intent.borrow());
        let mut best_error = forked.first().copied().map(ProposeError::Forked);
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        for addr in self.candidates().into_iter().filter(|addr| !forked.contains(addr)) {
            // The deadline does not interrupt a request. Only the request's own timeouts tell whether it may have taken
            // effect.
            if Instant::now() >= deadline {
                break;
            }
            match client::post(addr, &self.credentials.client_config(), route, query).await {
                Ok(response) => {
                    // A majority of the managers accepts this node.
                    self.link.send_if_modified(|link| link.excluded.take().is_some());
                    return Ok(response);
                }
                Err(ClientError::Status { status: StatusCode::FORBIDDEN, cause }) => {
                    return Err(ProposeError::NotAllowed { cause, managers: self.describe_managers() });
                }
                Err(error) if may_try_next(&error) => {
                    let error = ProposeError::from_client(addr, error);
                    if best_error.as_ref().is_none_or(|best| priority(&error) > priority(best)) {
                        best_error = Some(error);
                    }
                }
                Err(error) => return Err(ProposeError::from_client(addr, error)),
            }
        }
        Err(best_error.unwrap_or_else(|| ProposeError::Internal { cause: NO_MANAGER.to_owned() }))
    }

    /// Follows one manager after the other, for ever.
    async fn follow(&self) {
        let mut failures = 0;
        let mut reports = ExclusionReports::default();
        loop {
            while self.credentials.suspension().is_some() {
                sleep(RETRY.min).await;
                failures = 0;
            }
            let mut candidates = self.candidates().into_iter();
            while let Some(mut addr) = self.recalled.send_replace(None).or_else(|| candidates.next()) {
                let FollowFailure { exclusion, cause } = self.follow_one(&mut addr, &mut failures).await;
                let ManagerLink { reachable, majority, excluded: before, .. } = self.link.borrow().clone();
                if reachable && !self.is_own(addr) {
                    reports.clear();
                }
                // A manager that does not answer says nothing about whether this node is excluded.
                let excluded = exclusion.and_then(|exclusion| reports.add(exclusion)).or(before);
                let last_error = Some(cause);
                self.set_link(ManagerLink { addr, reachable: false, majority, excluded, last_error });
            }
            drop(timeout(retry_interval(failures), self.recalled_from(None)).await);
            failures = failures.saturating_add(1);
        }
    }

    /// Completes when a manager has called this node that is not the one at `addr`.
    async fn recalled_from(&self, addr: Option<SocketAddr>) -> FollowFailure {
        drop(self.recalled.subscribe().wait_for(|caller| caller.is_some() && *caller != addr).await);
        "a manager at another address has called this node".to_owned().into()
    }

    /// Follows a manager until that fails, and returns the reason. Any valid line from the manager resets `failures`. A worker
    /// moves on to a manager that it prefers, and changes `addr` then.
    async fn follow_one(&self, addr: &mut SocketAddr, failures: &mut u32) -> FollowFailure {
        let own = Arc::clone(&*self.replicated.lock().await);
        let mut stream = tokio::select! {
            opened = self.open(*addr, own) => match opened {
                Ok(stream) => stream,
                Err(failure) => return failure,
            },
            recalled = self.recalled_from(Some(*addr)) => return recalled,
        };
        loop {
            let mut preferred = pin!(self.open_preferred(*addr));
            let (next, intent) = loop {
                let intent = tokio::select! {
                    line = stream.next() => match line {
                        Ok(intent) => intent,
                        Err(failure) => return failure,
                    },
                    opened = &mut preferred => break opened,
                    recalled = self.recalled_from(Some(*addr)) => return recalled,
                };
                let intent = match self.check(&mut stream, intent).await {
                    Ok(intent) => intent,
                    Err(failure) => return failure,
                };
                *failures = 0;
                self.update(*addr, intent, stream.reader.majority().clone()).await;
            };
            *addr = next.addr;
            stream = next;
            self.update(*addr, intent, Majority::Answers).await;
        }
    }

    /// Asks a manager for the changes since the replica `own`.
    async fn open(&self, addr: SocketAddr, own: Arc<Intent>) -> Result<Stream, FollowFailure> {
        let held = Revision::of(&own);
        let is_checked = self.may_follow(addr, &own).await?;
        let (path, known) = if self.is_from_disk.load(Ordering::Relaxed) {
            (WATCH.to_string(), Arc::default())
        } else {
            (format!("{WATCH}?held={held}"), own)
        };
        let body = client::get(addr, &self.credentials.client_config(), &path).await;
        let body = body.map_err(|error| FollowFailure::from_client(addr, &error))?;
        Ok(Stream { addr, held, is_checked, body, reader: StreamReader::new(known) })
    }

    /// Passes on a stream's intent, unless it could replace the replica and may be of another history.
    async fn check(&self, stream: &mut Stream, intent: Arc<Intent>) -> Result<Arc<Intent>, FollowFailure> {
        let own = Arc::clone(&self.intent.borrow());
        let is_older = Revision::of(&intent) < Revision::of(&own);
        // Only a majority can tell whether an older intent is the latest one.
        if !stream.is_checked && (!is_older || *stream.reader.majority() == Majority::Answers) {
            stream.is_checked = self.may_follow(stream.addr, &own).await?;
        }
        if stream.is_checked || is_older {
            return Ok(intent);
        }
        Err("the manager has fallen behind its own stream".to_owned().into())
    }

    /// Returns `false` while it is undecided whether this manager has another history, and fails if it has.
    async fn may_follow(&self, addr: SocketAddr, own: &Intent) -> Result<bool, FollowFailure> {
        match self.forks.ask(addr, own).await {
            Ok(Descent::Forked) => Err(ProposeError::Forked(addr).to_string().into()),
            Ok(descent) => Ok(descent != Descent::Undecided),
            Err(error) => Err(FollowFailure::from_client(addr, &error)),
        }
    }

    /// Completes with the stream and the intent of a manager that this node prefers to the `followed` one, as soon as one has a
    /// majority and is not behind. The other stream stays open meanwhile, so the node is never without a manager.
    async fn open_preferred(&self, followed: SocketAddr) -> (Stream, Arc<Intent>) {
        let mut intents = self.intent.subscribe();
        let mut pause = RETURN.min;
        loop {
            drop(intents.wait_for(|intent| !preferred_to(&self.own, intent, followed).is_empty()).await);
            sleep(rand::random_range(pause / 2..=pause)).await;
            pause = RETURN.after(pause);
            let preferred = preferred_to(&self.own, &intents.borrow(), followed);
            for addr in preferred {
                // This future is not polled during an update, so the update must never queue behind it for the lock.
                let own = self.replicated.try_lock().map(|own| Arc::clone(&own));
                if let Ok(own) = own
                    && let Ok(mut stream) = self.open(addr, own).await
                    && let Ok(intent) = stream.next().await
                    && *stream.reader.majority() == Majority::Answers
                    && Revision::of(&intent) >= stream.held
                    && let Ok(intent) = self.check(&mut stream, intent).await
                {
                    return (stream, intent);
                }
            }
        }
    }

    /// Takes over the manager's intent if it is newer than this node's. It may be older: this manager may be behind the
    /// one that this node followed before. Others see the new intent once it is on disk, or once the disk has failed.
    async fn update(&self, addr: SocketAddr, intent: Arc<Intent>, majority: Majority) {
        let mut last_error = None;
        let mut replicated = self.replicated.lock().await;
        let own = Arc::clone(&replicated);
        let order = Revision::of(&intent).cmp(&Revision::of(&own));
        let was_from_disk = order.is_ge() && self.is_from_disk.swap(false, Ordering::Relaxed);
        if order.is_gt() || was_from_disk && intent != own {
            let leftovers = self.next_leftovers(&own, &intent, Vec::new()).await;
            let replica = Arc::clone(&self.replica);
            let new = Arc::clone(&intent);
            let write = move || replica.lock().write(new);
            let written = tokio::task::spawn_blocking(write).await;
            last_error = match written {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(error) => Some(error.to_string()),
            };
            // The credentials come first: a node that confirms a version must already trust the CAs of that version.
            last_error =
                self.credentials.update_trust(&intent).err().map(|error| error.to_string()).or(last_error);
            self.publish(&intent, leftovers);
            *replicated = intent;
        }
        // This node's own manager role may not know yet that the other managers go on without it. But it has a
        // majority only if they accept this node's certificate.
        let is_refuted = |excluded| {
            matches!(excluded, Exclusion::CertificateExpired | Exclusion::OtherCa)
                && majority == Majority::Answers
        };
        let excluded =
            self.link.borrow().excluded.filter(|excluded| self.is_own(addr) && !is_refuted(*excluded));
        self.set_link(ManagerLink { addr, reachable: true, majority, excluded, last_error });
    }

    /// What this node keeps when the managers' intent changes from `before` to `after`.
    async fn next_leftovers(
        &self,
        before: &Arc<Intent>,
        after: &Arc<Intent>,
        removed: Vec<ServiceId>,
    ) -> Arc<Leftovers> {
        let known = Arc::clone(&self.leftovers.borrow());
        if known.is_empty() && !leftovers::is_new_epoch(before, after) {
            return known;
        }
        let (store, me) = (self.store.clone(), self.own.node);
        let (before, after) = (Arc::clone(before), Arc::clone(after));
        let next =
            tokio::task::spawn_blocking(move || leftovers::update(&store, me, &before, &after, &removed))
                .await;
        next.ok().and_then(Result::ok).map_or(known, Arc::new)
    }

    /// Drops the leftovers that no endpoint needs any more, for ever.
    async fn prune_leftovers(&self) {
        while self.leftovers.subscribe().wait_for(|leftovers| !leftovers.is_empty()).await.is_ok() {
            sleep(PRUNE_INTERVAL).await;
            self.update_leftovers(Vec::new()).await;
        }
    }

    async fn update_leftovers(&self, removed: Vec<ServiceId>) {
        let replicated = self.replicated.lock().await;
        let leftovers = self.next_leftovers(&replicated, &replicated, removed).await;
        if leftovers != *self.leftovers.borrow() {
            self.publish(&replicated, leftovers);
        }
    }

    /// The leftovers come first: who sees the new epoch may ask for them.
    fn publish(&self, replicated: &Arc<Intent>, leftovers: Arc<Leftovers>) {
        let intent = with_leftovers(replicated, &leftovers);
        self.leftovers.send_replace(leftovers);
        self.intent.send_replace(intent);
    }

    /// Publishes the state of the link, and logs what has changed.
    fn set_link(&self, link: ManagerLink) {
        self.link.send_if_modified(|current| {
            if *current == link {
                return false;
            }
            match (&link.majority, current.majority.is_lost()) {
                (Majority::Lost { cause, .. }, false) => {
                    tracing::warn!(%cause, "the managers have no majority: nothing can be changed; traffic goes on");
                }
                (Majority::Answers, true) => tracing::info!("a majority of the managers answers again"),
                _ => {}
            }
            current.majority = link.majority.clone();
            if *current == link {
                return true;
            }
            let ManagerLink { addr: manager, reachable, last_error, .. } = &link;
            match last_error {
                Some(cause) => tracing::warn!(%manager, reachable, %cause, "cannot follow a manager, or cannot store its intent"),
                None => tracing::info!(%manager, "following a manager"),
            };
            *current = link;
            true
        });
    }

    fn is_own(&self, addr: SocketAddr) -> bool {
        own_addr(&self.own, &self.intent.borrow()) == Some(addr)
    }

    /// The managers, in words, if this node is a worker.
    fn describe_managers(&self) -> Option<String> {
        let intent = self.intent.borrow();
        let is_worker = intent.nodes.get(&self.own.node).is_some_and(|node| !node.manager);
        is_worker.then(|| intent.describe_managers())
    }

    fn candidates(&self) -> Vec<SocketAddr> {
        let link = self.link.borrow().clone();
        candidates(&self.own, &self.intent.borrow(), &self.seeds, link.reachable.then_some(link.addr))
    }
}

impl Stream {
    /// Waits for the next line, and returns the manager's intent. Nothing is lost if the future is dropped.
    async fn next(&mut self) -> Result<Arc<Intent>, FollowFailure> {
        loop {
            let data = match timeout(KEEPALIVE_TIMEOUT, self.body.frame()).await {
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(Some(Err(error))) => return Err(format!("the connection broke: {error}").into()),
                Ok(None) => return Err("the manager closed the connection".to_owned().into()),
                Err(_) => {
                    let seconds = KEEPALIVE_TIMEOUT.as_secs();
                    return Err(format!("the manager has sent nothing for {seconds} s").into());
                }
            };
            if let Some(intent) = self.reader.receive(&data).map_err(|error| error.to_string())? {
                return Ok(intent);
            }
        }
    }
}

fn with_leftovers(intent: &Arc<Intent>, leftovers: &Leftovers) -> Arc<Intent> {
    if leftovers.is_empty() { Arc::clone(intent) } else { Arc::new(leftovers.add_to(intent)) }
}

/// The error to report when several managers failed is the one with the highest priority, since it tells the user most.
/// That the node was removed tells most. That the managers have no majority tells more than that one manager does not
/// know this node, since that manager may be behind the others. That a manager is unreachable tells least.
const fn priority(error: &ProposeError) -> u8 {
    match error {
        ProposeError::Excluded(Exclusion::Removed) | ProposeError::Forked(_) => 3,
        ProposeError::Unavailable { .. } => 2,
        ProposeError::Excluded(_) | ProposeError::OutOfDate { .. } => 1,
        _ => 0,
    }
}

/// A random time from a range that doubles with every failure, so that not all followers return at the same time.
fn retry_interval(failures: u32) -> Duration {
    rand::random_range(RETRY.min..=RETRY.pause(failures.saturating_add(1)))
}
