//! The stream that carries the intent from a manager to its followers: lines of JSON over a connection that stays open.
//! This module contains both ends of the stream, and no I/O.
//!
//! The first line holds the whole intent, and each later line what has changed since. The manager computes and
//! serializes a change once for all followers, and the whole intent when the first follower needs it. A follower names
//! the revision of its replica when it connects. If it has only lost the connection, it is sent the changes that it
//! missed. A follower that is further behind than the changes that the manager keeps is sent the whole intent, so a
//! slow follower costs no memory.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::{Buf as _, Bytes, BytesMut};
use overlay_api::model::{NodeId, UnsupportedLevel};
use overlay_core::cluster::intent::{Intent, IntentDelta, Revision, WrongBase};
use overlayd_kernel::process::tasks;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::intent_log::Majority;
use crate::peers::wire::{KEEPALIVE_INTERVAL, MAX_RESPONSE};

/// The most changes that a manager keeps for followers that are behind.
const MAX_KEPT_CHANGES: usize = 256;
/// The largest size of all kept changes together, in bytes.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// An empty line. It tells the follower that the manager is still there.
const KEEPALIVE: Bytes = Bytes::from_static(b"\n");

/// A line of the stream. The manager borrows what it writes.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line<'a> {
    Whole(Cow<'a, Intent>),
    Change(Cow<'a, IntentDelta>),
    /// Whether a majority of the managers answers. A stream without such a line means that it does.
    Majority(Majority),
}

impl Line<'_> {
    fn serialize_line(&self) -> Bytes {
        match serde_json::to_vec(self) {
            Ok(mut json) => {
                json.push(b'\n');
                json.into()
            }
            Err(error) => {
                tracing::error!(%error, "cannot serialize a line for followers");
                Bytes::new()
            }
        }
    }
}

/// The intent at one revision, with the lines that followers need to get there.
pub(crate) struct PublishedIntent {
    intent: Arc<Intent>,
    revision: Revision,
    whole: OnceLock<Bytes>,
    /// The latest changes. Each one starts at the revision at which the previous one ends.
    changes: VecDeque<PublishedChange>,
}

#[derive(Clone)]
struct PublishedChange {
    from: Revision,
    line: Bytes,
}

impl PublishedIntent {
    fn first(intent: Arc<Intent>) -> Self {
        let revision = Revision::of(&intent);
        Self { intent, revision, whole: OnceLock::new(), changes: VecDeque::new() }
    }

    fn next(&self, intent: Arc<Intent>) -> Self {
        let change = IntentDelta::between(&self.intent, &intent);
        let line = Line::Change(Cow::Owned(change)).serialize_line();
        let mut changes = self.changes.clone();
        changes.push_back(PublishedChange { from: self.revision, line });
        let mut size: usize = changes.iter().map(|change| change.line.len()).sum();
        while changes.len() > MAX_KEPT_CHANGES || size > MAX_KEPT_BYTES {
            let Some(oldest) = changes.pop_front() else { break };
            size -= oldest.line.len();
        }
        Self { changes, ..Self::first(intent) }
    }

    fn whole(&self) -> &Bytes {
        self.whole.get_or_init(|| Line::Whole(Cow::Borrowed(&*self.intent)).serialize_line())
    }

    /// The lines for a follower whose replica is at `revision`. They contain the whole intent if the replica's revision
    /// is unknown or too old.
    fn lines_since(&self, revision: Option<Revision>) -> Vec<Bytes> {
        if revision == Some(self.revision) {
            return Vec::new();
        }
        match self.changes.iter().position(|change| Some(change.from) == revision) {
            Some(first) => self.changes.range(first..).map(|change| change.line.clone()).collect(),
            None => vec![self.whole().clone()],
        }
    }
}

/// Publishes each new intent for followers, in a task that ends when either end of the channels is dropped.
pub(crate) fn publish(mut intents: watch::Receiver<Arc<Intent>>) -> watch::Receiver<Arc<PublishedIntent>> {
    let first = PublishedIntent::first(Arc::clone(&intents.borrow_and_update()));
    let (sender, published) = watch::channel(Arc::new(first));
    tasks::spawn_finite("watch streams", async move {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                changed = intents.changed() => if changed.is_err() { return },
            }
            let intent = Arc::clone(&intents.borrow_and_update());
            let last = Arc::clone(&sender.borrow());
            if Revision::of(&intent) != last.revision {
                sender.send_replace(Arc::new(last.next(intent)));
            }
        }
    });
    published
}

/// The manager's end of the stream to one follower.
pub(crate) struct StreamWriter {
    published: watch::Receiver<Arc<PublishedIntent>>,
    majority: watch::Receiver<Majority>,
    follower: NodeId,
    /// The revision of the follower's replica, once it has read what was sent.
    revision: Option<Revision>,
    /// What the follower believes about the majority.
    sent_majority: Majority,
}

impl StreamWriter {
    /// A stream to `follower`, whose replica is at `revision`, if it has one.
    pub(crate) fn new(
        mut published: watch::Receiver<Arc<PublishedIntent>>,
        majority: watch::Receiver<Majority>,
        follower: NodeId,
        revision: Option<Revision>,
    ) -> Self {
        // The follower is sent something at once, even if nothing changes.
        published.mark_changed();
        Self { published, majority, follower, revision, sent_majority: Majority::Answers }
    }

    /// Waits for news, and returns the lines that tell the follower. Without news, it returns a keepalive after
    /// [`KEEPALIVE_INTERVAL`]. Returns `None` when the manager stops publishing, or when the follower is not a member
    /// any more: a removed node must not learn keys that are newer than its removal.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let changed = async {
            tokio::select! {
                changed = self.published.changed() => changed,
                changed = self.majority.changed() => changed,
            }
        };
        match timeout(KEEPALIVE_INTERVAL, changed).await {
            Ok(changed) => changed.ok()?,
            Err(_elapsed) => return Some(KEEPALIVE),
        }
        let published = Arc::clone(&self.published.borrow_and_update());
        if !published.intent.nodes.contains_key(&self.follower) {
            return None;
        }
        let mut lines = published.lines_since(self.revision.replace(published.revision));
        let majority = self.majority.borrow_and_update().clone();
        if majority != self.sent_majority {
            // This line comes first, because the transfer of an intent may take long.
            lines.insert(0, Line::Majority(majority.clone()).serialize_line());
            self.sent_majority = majority;
        }
        Some(match &lines[..] {
            [] => KEEPALIVE,
            [line] => line.clone(),
            lines => lines.concat().into(),
        })
    }
}

/// Why a follower cannot read a stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("the manager's intent is larger than {MAX_RESPONSE} bytes")]
    TooLarge,
    #[error("the manager's intent is malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the manager sent a change to another intent than the one that it sent before: {0}")]
    Gap(#[from] WrongBase),
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
}

/// The follower's end of the stream. It assembles the manager's intent.
pub(super) struct StreamReader {
    /// The manager's intent, as far as it has arrived.
    intent: Arc<Intent>,
    majority: Majority,
    received: BytesMut,
    /// How many of the first bytes of `received` contain no end of a line.
    searched: usize,
}

impl StreamReader {
    /// Reads a stream that continues at `known`, whose revision the follower has sent to the manager.
    pub(super) fn new(known: Arc<Intent>) -> Self {
        Self { intent: known, majority: Majority::Answers, received: BytesMut::new(), searched: 0 }
    }

    /// Whether a majority of the managers answers, according to this manager.
    pub(super) const fn majority(&self) -> &Majority {
        &self.majority
    }

    /// Processes the next bytes of the stream. If they complete a line, it returns the manager's intent, changed or
    /// not. That intent may be older than the follower's replica, because the manager may be behind others.
    ///
    /// # Errors
    /// The stream is malformed, and cannot be read any further.
    pub(super) fn receive(&mut self, data: &[u8]) -> Result<Option<Arc<Intent>>, StreamError> {
        if self.received.len() + data.len() > MAX_RESPONSE {
            return Err(StreamError::TooLarge);
        }
        self.received.extend_from_slice(data);
        let mut completed_line = false;
        while let Some(end) = self.received[self.searched..].iter().position(|byte| *byte == b'\n') {
            let line = self.received.split_to(self.searched + end);
            self.received.advance(1);
            self.searched = 0;
            if !line.is_empty() {
                match serde_json::from_slice(&line)? {
                    Line::Whole(intent) => self.intent = Arc::new(intent.into_owned()),
                    Line::Change(change) => change.into_owned().apply_to(Arc::make_mut(&mut self.intent))?,
                    Line::Majority(majority) => self.majority = majority,
                }
                self.intent.level().check_supported()?;
            }
            completed_line = true;
        }
        self.searched = self.received.len();
        Ok(completed_line.then(|| Arc::clone(&self.intent)))
    }
}

#[cfg(test)]
mod tests;
