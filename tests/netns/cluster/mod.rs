//! Nodes join, leave, fail, restart and are upgraded.

pub(crate) mod at_rest;
pub(crate) mod automation;
pub(crate) mod boot;
pub(crate) mod cleanup;
pub(crate) mod clones;
pub(crate) mod dead_workers;
pub(crate) mod excluded_nodes;
#[cfg(feature = "long")]
mod fleet;
pub(crate) mod liveness;
#[cfg(feature = "long")]
pub(crate) mod long_fake_clock;
mod lossy;
pub(crate) mod managers;
pub(crate) mod membership;
pub(crate) mod nodes;
pub(crate) mod options;
pub(crate) mod restart;
mod revocations;
pub(crate) mod snapshots;
pub(crate) mod standard_streams;
mod supervision;
mod temporary_addresses;
pub(crate) mod upgrades;
pub(crate) mod waits;
pub(crate) mod without_manager;
