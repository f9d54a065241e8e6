//! The managers' replicated log, on the Raft library openraft.
//!
//! The library alone decides on which commands the managers agree, and in which order. `overlay_core::cluster::intent::apply` alone
//! decides what a command does.
//!
//! | module | is |
//! |---|---|
//! | `role` | [`ManagerRole`]: this node's part in the Raft group, while it runs and while it does not |
//! | `lifecycle` | starts and stops the Raft library, as the intent makes this node a manager or a worker |
//! | `requests` | commands and reads: the leader processes them, other managers forward them |
//! | `majority` | checks whether a majority of the managers answers |
//! | `voters` | changes the members of the Raft group, as the intent names the managers |
//! | `forks` | compares the members' replicas with this manager's history |
//! | `elections` | probes the other managers, so that one with a closed port does not lead |
//! | `handover` | lets another manager lead before the leader stops |
//! | `runtime` | the time limits of the library's requests |
//! | `connections` | open connections to the other managers |
//! | `network`, `routes` | both ends of the requests between managers |
//! | `storage` | the log and the state on disk |
//! | `types`, `error` | the library's type parameters, and why a request has no result |
//! | `simulation` | a test of the managers in simulated time, with crashes and lost messages |

mod connections;
mod elections;
mod error;
mod forks;
mod handover;
mod lifecycle;
mod majority;
mod network;
mod requests;
mod role;
mod routes;
mod runtime;
#[cfg(test)]
mod simulation;
mod storage;
mod types;
mod voters;

pub use error::RaftRequestError;
pub use lifecycle::ManagerRoleTask;
pub use role::{ManagerRole, RaftNodeStatus};
pub(super) use routes::add_answers;
pub(super) use storage::{Journal, create_log, read_state};
pub(super) use types::CommandResult;
