//! What the projects of `overlayctl compose` should run, and where their data is. Nothing here starts a container.
//! The stored types are those of [`cluster::projects`](crate::cluster::projects).
//!
//! | module | content |
//! |---|---|
//! | `wanted` | how many containers a service should run |
//! | `removal` | what must be said and stored before a node is removed |
//! | `superseded` | which outdated containers a node stops |
//! | [`busy`] | whether a command is changing a project |

pub mod busy;
mod removal;
mod superseded;
#[cfg(test)]
pub(crate) mod tests;
mod wanted;

pub use self::removal::{before_removal, before_replacement, data_on};
pub use self::superseded::superseded;
pub use self::wanted::wanted_backends;
pub use crate::cluster::projects::*;

/// The label by which Compose knows its containers, networks and volumes. A project's services have it too.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
