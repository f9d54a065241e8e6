//! The paths that programs have imported from `overlay`. Each of them stays for good.
//!
//! A client of the agent needs only the package `overlay-api`, which is [`api`] here. The other modules are parts of
//! `overlay-core` and `overlay-deploy`. Overlay's own code imports from those packages.
#![forbid(unsafe_code)]

pub use overlay_api as api;
pub use overlay_api::{hex, model};
pub use overlay_core::cluster::{address, codec, facts, reachability};
pub use overlay_core::config;
pub use overlay_core::containers::{attach, catalog as docker_api, names, removal};
pub use overlay_core::datapath::{firewall, reconcile, tunnel};
pub use overlay_core::diagnosis::{dashboard, doctor, events, redact};
pub use overlay_core::services::{backends, declared, health, lb, manifest, preference, yaml};
pub use overlay_deploy::stack;

/// The error that a user sees.
pub mod error {
    pub use overlay_api::{ApiError, ErrorCode};
}

/// The entries of a node's flow table.
pub mod flows {
    pub use overlay_api::{FlowProtocol, FlowScope, FlowState};
    pub use overlay_core::datapath::flows::*;
}

/// What users asked for.
pub mod intent {
    pub use overlay_api::RecoveryReport;
    pub use overlay_core::cluster::intent::*;
}

/// The way of one packet.
pub mod trace {
    pub use overlay_core::diagnosis::trace::{ProbeSource as Source, *};
}

/// The traffic counters of services.
pub mod traffic {
    pub use overlay_api::Counts;
    pub use overlay_core::datapath::traffic::*;
}
