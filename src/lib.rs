//! The library for programs that talk to Overlay's agent. Begin with [`api`], which has an example.
//!
//! [`api`] is the package `overlay-api`, and a client that depends on that package alone compiles faster.

// The hidden paths lead into `overlay-core` and `overlay-deploy`. Releases have offered them, so they stay. Add no more.
#![forbid(unsafe_code)]

#[doc(inline)]
pub use overlay_api as api;
pub use overlay_api::{hex, model};
#[doc(hidden)]
pub use overlay_core::cluster::{address, codec::compat as codec, facts, reachability};
#[doc(hidden)]
pub use overlay_core::config;
#[doc(hidden)]
pub use overlay_core::containers::{attach, catalog as docker_api, names, removal};
#[doc(hidden)]
pub use overlay_core::datapath::{firewall, reconcile, tunnel};
#[doc(hidden)]
pub use overlay_core::diagnosis::{dashboard, doctor, events, redact};
#[doc(hidden)]
pub use overlay_core::services::{backends, declared, health, lb, manifest, preference, yaml};
#[doc(hidden)]
pub use overlay_deploy::stack;

/// The error that a user sees.
pub mod error {
    pub use overlay_api::{ApiError, ErrorCode};
}

/// The entries of a node's flow table.
#[doc(hidden)]
pub mod flows {
    pub use overlay_api::{FlowProtocol, FlowScope, FlowState};
    pub use overlay_core::datapath::flows::*;
}

/// What users asked for.
#[doc(hidden)]
pub mod intent {
    pub use overlay_api::RecoveryReport;
    pub use overlay_core::cluster::intent::*;
}

/// The way of one packet.
#[doc(hidden)]
pub mod trace {
    pub use overlay_core::diagnosis::trace::{ProbeSource as Source, *};
}

/// The traffic counters of services.
#[doc(hidden)]
pub mod traffic {
    pub use overlay_api::Counts;
    pub use overlay_core::datapath::traffic::*;
}
