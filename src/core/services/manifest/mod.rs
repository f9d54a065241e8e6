//! Manifests: files that say which networks, services and policies there should be. `overlayctl apply` reads them, and
//! `overlayctl export` writes them.
//!
//! | module | does |
//! |---|---|
//! | `file` | holds a manifest, and makes the errors that name its file, line and key |
//! | `entry` | reads one value |
//! | `read` | reads the file, its networks and its services |
//! | `policy_reader` | reads policies, also those of Compose files |
//! | `punctuation` | finds the rules that YAML has cut at a comma |
//! | `misplaced` | finds the policies under a key that nobody reads |
//! | `kubernetes` | recognizes the policies of Kubernetes |
//! | `embedded` | makes these checks on a Compose file or a stack file |
//! | `policies` | compares and writes policies |
//! | `settings` | lists the settings of a network or a service, and their differences |
//! | `plan` | decides which batch makes the cluster as a manifest says |
//! | `refusal` | tries that batch, and tells which line an obstacle concerns |
//! | `export` | writes the manifest of a cluster |
//! | `changes` | describes what has changed in a cluster, for the audit log and for events |
//! | `existing` | compares a request to create something with what exists |

mod changes;
mod embedded;
mod entry;
mod existing;
mod export;
mod file;
mod floating;
mod kubernetes;
mod misplaced;
mod plan;
mod policies;
mod policy_reader;
mod punctuation;
mod read;
mod refusal;
mod settings;
#[cfg(test)]
mod tests;

pub use changes::{describe_changes, describe_command};
pub(crate) use changes::{network_changes, service_changes};
pub use embedded::{check_embedded, embedded_section};
pub use existing::{check_network, check_service, differs};
pub use export::export;
pub use file::{Manifest, OWNER, decode};
pub use misplaced::{COMPOSE_KEY, resembles_compose_key};
pub use plan::{Plan, plan};
pub use policies::differences as policy_differences;
pub use policy_reader::{PolicyReader, Strictness};
pub use read::read;
