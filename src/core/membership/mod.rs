//! Decides which [transition](Transition) of a node's membership is due, and what follows from it. The leader decides about members
//! that are gone by its own view, and a failover never waits for it.
//!
//! | module | decides |
//! |---|---|
//! | `entry` | with which labels, availability, drains and projects a node joins or returns |
//! | `absence` | for how long each node has been away |
//! | `witnesses` | which nodes are the [witnesses](crate::cluster::witnesses) |
//! | `ephemeral` | which workers the managers remove by themselves |
//! | `grants` | which addresses dead nodes hold, and which ones a worker that returns has lost |
//! | `lockout` | when a node that the managers reject stops serving clients |

mod absence;
mod entry;
mod ephemeral;
mod grants;
mod lockout;
#[cfg(test)]
pub(crate) mod simulation;
#[cfg(test)]
mod tests;
mod witnesses;

pub use self::entry::{Applicant, as_restorer, recovered};
pub use self::ephemeral::{Expiry, node_change};
pub use self::grants::{displaced, held_by_dead_nodes};
pub use self::lockout::{Rejection, without_clients};
pub use self::witnesses::WitnessChoice;
pub use crate::cluster::intent::Transition;
