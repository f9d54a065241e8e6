//! The Raft log and the managers' state, on disk.
//!
//! | module | is |
//! |---|---|
//! | `journal` | the file: the log's entries, and single values |
//! | `log_store` | the Raft library's log, in the journal |
//! | `state_machine` | the state that the log's entries lead to, in memory |
//! | `snapshot` | the format of a snapshot of that state |
//! | `snapshot_store` | the last snapshot, in the journal |
//! | `bootstrap` | creates a log from a state, and reads the state from a log |

mod bootstrap;
mod journal;
mod log_store;
mod snapshot;
mod snapshot_store;
mod state_machine;
#[cfg(test)]
mod tests;

pub(in crate::managers) use bootstrap::{create_log, read_state};
pub(in crate::managers) use journal::Journal;
pub(super) use log_store::LogStore;
#[cfg(test)]
pub(super) use state_machine::SnapshotBuilder;
pub(super) use state_machine::StateMachine;
