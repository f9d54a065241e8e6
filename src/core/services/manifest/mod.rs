//! Manifests: files that say which networks, services and policies there should be. `overlayctl apply` reads them, and
//! `overlayctl export` writes them.
//!
//! | module | does |
//! |---|---|
//! | `file` | holds a manifest, and makes the errors that name its file, line and key |
//! | `contents` | tells a client what a manifest asks for |
//! | `entry` | reads one value |
//! | `read` | reads the file, its networks and its services |
//! | `policies` | reads, compares and writes policies |
//! | `settings` | lists the settings of a network or a service, and their differences |
//! | `plan` | decides which batch makes the cluster as a manifest says |
//! | `refusal` | tries that batch, and tells which line an obstacle concerns |
//! | `export` | writes the manifest of a cluster |
//! | `existing` | compares a request to create something with what exists |

mod contents;
mod entry;
mod existing;
mod export;
mod file;
mod floating;
mod plan;
mod policies;
mod read;
mod refusal;
mod settings;
#[cfg(test)]
mod tests;

pub use existing::{check_network, check_service, differs};
pub use export::export;
pub use file::{Manifest, OWNER, decode};
pub use plan::{Plan, plan};
pub use policies::{differences as policy_differences, of_policies, read_policy};
pub use read::read;
