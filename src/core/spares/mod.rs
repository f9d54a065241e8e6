//! Spares: stopped containers of a Compose service that stand in for those of a host which is lost, leaves, or loses its Docker.
//!
//! `overlayctl compose` creates them, and gives each of their nodes an [`Assignment`]. A node starts and stops only its own spare,
//! by the intent and the facts that it has, so no manager takes part.
//!
//! | module | content |
//! |---|---|
//! | `roster` | what the intent and the facts say about the nodes of a service |
//! | `election` | when a node starts, drains and stops its spare |
//! | `needs` | the dependencies that no spare covers |
//! | `overview` | what stands in for what, and whether a node that leaves is covered |

mod election;
mod needs;
mod overview;
mod roster;
#[cfg(test)]
mod simulation;

pub use self::election::{Action, Container, Election, Situation};
pub use self::needs::{all_needs, uncovered_needs};
pub use self::overview::{Condition, Spare, is_covered, outlooks};
pub use self::roster::is_stopping;
pub use crate::cluster::projects::Assignment;

/// The label of a spare's container. Its value is the name that the container gets once it has all its files.
pub const SPARE_LABEL: &str = "overlay.compose.spare";
