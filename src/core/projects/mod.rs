//! What the projects of `overlayctl compose` should run, and where their data is. Nothing here starts or stops a container.
//!
//! | module | content |
//! |---|---|
//! | `footprint` | what the cluster reads of the label that says what a project has on one host |
//! | `record` | a project's record, which outlives its nodes |
//! | `storage` | the labels that keep the record |
//! | `removal` | what must be said and stored before a node is removed |
//! | `former_client` | what the record no longer knows after a command of 0.3.0 |
//! | [`busy`] | whether a command is changing a project |

pub mod busy;
mod footprint;
mod former_client;
mod record;
mod removal;
mod storage;
#[cfg(test)]
pub(crate) mod tests;

pub use self::footprint::{FOOTPRINT_PREFIX, stamped};
pub use self::former_client::after_former_client;
pub use self::record::{DataPlace, Lifetime, ProjectRecord, WantedService};
pub use self::removal::{before_removal, before_replacement, data_on};
pub use self::storage::wanted_backends;

/// The label by which Compose knows its containers, networks and volumes. A project's services have it too.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
