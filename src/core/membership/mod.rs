//! What becomes of members that are gone. The leader decides this by its own view, and a failover never waits for it.
//!
//! | module | decides |
//! |---|---|
//! | `absence` | for how long each node has been away |
//! | `witnesses` | which nodes are the [witnesses](crate::cluster::witnesses) |
//! | `ephemeral` | which workers the managers remove by themselves |
//! | `grants` | which addresses dead nodes hold, and which ones a worker that returns has lost |

mod absence;
mod ephemeral;
mod grants;
#[cfg(test)]
mod tests;
mod witnesses;

pub use self::ephemeral::{EPHEMERAL_LABEL, Expiry, check_ephemeral, ephemeral_timeout};
pub use self::grants::{displaced, held_by_dead_nodes};
pub use self::witnesses::WitnessChoice;
