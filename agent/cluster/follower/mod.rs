//! Follows one of the managers, and keeps a replica of their intent on disk. Every node does this, managers as well: a
//! manager follows itself first.
//!
//! | module | is |
//! |---|---|
//! | `intent_log` | [`IntentLog`]: how the rest of the agent reads the intent and proposes changes |
//! | `follower` | [`Follower`], the only implementation: connects to one manager after the other |
//! | `candidates` | the order in which this node tries the managers |
//! | `search` | finds the managers that have replaced those of the replica |
//! | `forks`, `confirmation` | keep this node from following another history, and from confirming its versions |
//! | `watch_stream` | both ends of the stream that carries the intent from a manager to its followers |
//! | `replica` | the copy of the intent on disk, from which a node starts when it reaches no manager |
//! | `failure` | whether another manager may be asked after one failed, and when this node counts as excluded |
//! | `retry` | proposes a command until a manager accepts or refuses it |
//! | `join` | asks a manager to make this node a member |
//! | [`sight`] | asks it before how it sees this host |
//! | `leftovers` | what this node keeps of an earlier epoch for its endpoints |
//! | `home` | this node's own record of its address |
//! | `own_address` | the address at which a manager reaches itself |
//! | `renewal` | renews this node's certificate |
//! | `error` | why a command did not take effect |

pub(crate) mod candidates;
mod confirmation;
mod error;
mod failure;
mod forks;
mod home;
mod intent_log;
mod join;
pub(crate) mod leftovers;
mod own_address;
mod renewal;
pub(crate) mod replica;
mod retry;
mod search;
pub mod sight;
mod task;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod watch_stream;

pub use confirmation::{OTHER_HISTORY, add_applied_answer, check_confirmation};
pub use error::{ProposeError, SEND_LESS_HINT};
pub use home::Home;
pub use intent_log::{IntentLog, Majority, ManagerLink};
pub use join::{JoinError, NewMembership, join};
pub use renewal::{RaftMembership, Renewal};
pub use replica::stored_intent;
pub use retry::retry_until_accepted;
pub use search::ManagerSearch;
pub use task::Follower;
