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
//! | `confirmation` | asks nodes whether they have applied a version of the intent |

mod absent;
mod ca;
mod confirmation;
mod keys;
mod level;

pub use absent::AbsenceWatch;
pub use ca::CaRotation;
pub use keys::GossipKeyRotation;
pub use level::raise_to_seventh_level;
