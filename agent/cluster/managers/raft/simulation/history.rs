//! Records what clients were answered and what managers applied, and checks that the two agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{Entry, EntryPayload, LogId};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Command, Intent, State};
use ring::digest::{SHA256, digest};

use super::allocations::Allocations;
use super::runtime::SimulatedTypeConfig;
use crate::managers::raft::types::CommandResult;

/// The history of a run. Clones share it.
#[derive(Clone, Default)]
pub(super) struct History(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    /// The log entries that managers applied, by index.
    entries: BTreeMap<u64, Applied>,
    /// The digest of the state after each entry.
    states: BTreeMap<u64, Vec<u8>>,
    writes: Vec<Write>,
    reads: Vec<Read>,
    /// The newest intent, and the index of the entry that led to it.
    newest: (u64, Intent),
}

#[derive(Debug, PartialEq)]
struct Applied {
    log_id: LogId<NodeId>,
    command: Option<Command>,
    result: CommandResult,
}

/// A command whose response a client received.
struct Write {
    sent: Duration,
    answered: Duration,
    index: u64,
    command: Command,
    result: CommandResult,
}

/// A read whose response a client received.
struct Read {
    sent: Duration,
    answered: Duration,
    version: u64,
}

impl History {
    /// Records that a manager applied `entries`, with these results, and had `state` afterwards.
    pub(super) fn add_applied(
        &self,
        entries: Vec<Entry<SimulatedTypeConfig>>,
        results: &[CommandResult],
        state: &State,
    ) {
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else { return };
        {
            let mut records = self.0.lock().unwrap();
            for (entry, result) in entries.into_iter().zip(results) {
                let command = match entry.payload {
                    EntryPayload::Normal(command) => Some(command),
                    EntryPayload::Blank | EntryPayload::Membership(_) => None,
                };
                let applied = Applied { log_id: entry.log_id, command, result: result.clone() };
                let index = applied.log_id.index;
                match records.entries.get(&index) {
                    Some(known) => assert_eq!(known, &applied, "managers applied different entries"),
                    None => drop(records.entries.insert(index, applied)),
                }
            }
        }
        self.add_state(last, state);
    }

    /// Records that a manager has `state` after the entry at `index`.
    pub(super) fn add_state(&self, index: u64, state: &State) {
        let now = digest(&SHA256, &postcard::to_stdvec(state).unwrap()).as_ref().to_vec();
        let mut records = self.0.lock().unwrap();
        let known = records.states.entry(index).or_insert_with(|| now.clone());
        assert_eq!(*known, now, "managers have different states after entry {index}");
        if index > records.newest.0 {
            records.newest = (index, state.intent.clone());
        }
    }

    pub(super) fn add_write(
        &self,
        sent: Duration,
        answered: Duration,
        index: u64,
        command: Command,
        result: CommandResult,
    ) {
        self.0.lock().unwrap().writes.push(Write { sent, answered, index, command, result });
    }

    pub(super) fn add_read(&self, sent: Duration, answered: Duration, version: u64) {
        self.0.lock().unwrap().reads.push(Read { sent, answered, version });
    }

    /// Panics unless the responses are linearizable: they must be those of a single machine that executes one command
    /// after the other, in the order of the log. A request that was sent after another one was answered must come later
    /// in that order.
    pub(super) fn check(&self) {
        let records = self.0.lock().unwrap();
        for write in &records.writes {
            let applied = records.entries.get(&write.index).expect("a confirmed command is lost");
            assert_eq!(applied.command.as_ref(), Some(&write.command), "a confirmed command is lost");
            assert_eq!(applied.result, write.result, "a client received another result");
        }
        for (one, other) in pairs(&records.writes) {
            if one.answered < other.sent {
                assert!(one.index < other.index, "entry {} came after {}", one.index, other.index);
            }
        }
        for read in &records.reads {
            for write in &records.writes {
                if write.answered < read.sent {
                    assert!(write.result.version <= read.version, "a read misses an earlier change");
                }
                if read.answered < write.sent && records.is_change(write) {
                    assert!(write.result.version > read.version, "a read shows a later change");
                }
            }
        }
        for (one, other) in pairs(&records.reads) {
            if one.answered < other.sent {
                assert!(one.version <= other.version, "a later read shows an older version");
            }
        }
        records.check_allocations();
    }

    /// A digest of all requests, their times, and the managers' states.
    pub(super) fn digest(&self) -> Vec<u8> {
        let records = self.0.lock().unwrap();
        let writes = records.writes.iter().map(|write| (write.sent, write.answered, write.index));
        let reads = records.reads.iter().map(|read| (read.sent, read.answered, read.version));
        let requests: Vec<_> = writes.chain(reads).collect();
        digest(&SHA256, &postcard::to_stdvec(&(requests, &records.states)).unwrap()).as_ref().to_vec()
    }

    /// The number of commands and of reads that were answered.
    pub(super) fn counts(&self) -> (usize, usize) {
        let records = self.0.lock().unwrap();
        (records.writes.len(), records.reads.len())
    }
}

impl Records {
    /// Whether the command changed the intent.
    fn is_change(&self, write: &Write) -> bool {
        let before = self.entries.range(..write.index).next_back();
        before.is_some_and(|(_, before)| before.result.version < write.result.version)
    }

    /// Panics if something was allocated twice, or if a command was executed twice.
    fn check_allocations(&self) {
        let (mut allocations, mut seen) = (Allocations::default(), BTreeSet::new());
        for applied in self.entries.values() {
            let Some(command) = &applied.command else { continue };
            let id = match command {
                Command::CreateNetwork(network) => Some(network.id.to_string()),
                Command::CreateService(service) => Some(service.id.to_string()),
                _ => None,
            };
            assert!(id.is_none_or(|id| seen.insert(id)), "a command was executed twice");
            if let Ok(reply) = &applied.result.outcome {
                allocations.add(command, reply);
            }
        }
        allocations.assert_same_as(&self.newest.1);
    }
}

fn pairs<T>(all: &[T]) -> impl Iterator<Item = (&T, &T)> {
    all.iter().flat_map(move |one| all.iter().map(move |other| (one, other)))
}
