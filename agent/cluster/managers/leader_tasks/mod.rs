//! The leader's background tasks. Each one runs while this manager is the leader
//! ([`ManagerRole::while_leading`](super::ManagerRole::while_leading)). Each of their steps is a command in the Raft
//! log, so a new leader continues where the previous one stopped.
//!
//! | module | is |
//! |---|---|
//! | `absent` | replaces witnesses that are gone, and removes silent ephemeral workers |
//! | `ca` | completes a rotation of the cluster's CA |
//! | `keys` | rotates the gossip keys |
//! | `level` | raises the cluster to level 7 |
//! | `leader` | what all of them work with; asks nodes whether they have applied a version of the intent |

mod absent;
mod ca;
mod keys;
mod leader;
mod level;

pub use leader::Leader;
pub use level::raise_to_seventh_level;
