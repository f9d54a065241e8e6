//! Tests with real container runtimes on whole machines. `make test-labs` runs the core of them, `make test-runtimes` all.

#[cfg(feature = "runtimes")]
mod bridges;
#[cfg(feature = "runtimes")]
mod bug_reports;
#[cfg(feature = "runtimes")]
mod compose;
mod core;
#[cfg(feature = "runtimes")]
pub(crate) mod cures;
mod deploy;
#[cfg(feature = "runtimes")]
mod docker;
#[cfg(feature = "runtimes")]
mod docker_ports;
#[cfg(feature = "runtimes")]
mod errors;
#[cfg(feature = "runtimes")]
pub(crate) mod https;
#[cfg(feature = "runtimes")]
mod kubernetes;
#[cfg(feature = "runtimes")]
mod labels;
#[cfg(feature = "runtimes")]
mod machines;
#[cfg(feature = "runtimes")]
mod months;
#[cfg(feature = "runtimes")]
mod names;
#[cfg(feature = "runtimes")]
mod nomad;
mod package_version;
#[cfg(feature = "runtimes")]
pub(crate) mod packages;
#[cfg(feature = "runtimes")]
mod podman;
#[cfg(feature = "runtimes")]
mod pods;
#[cfg(feature = "runtimes")]
mod proxy;
pub(crate) mod quick_start;
#[cfg(feature = "runtimes")]
mod quick_starts;
pub(crate) mod readme;
#[cfg(feature = "runtimes")]
mod refusals;
pub(crate) mod release;
#[cfg(feature = "runtimes")]
mod removal;
#[cfg(feature = "runtimes")]
mod servers;
mod setup;
#[cfg(feature = "runtimes")]
mod stacks;
#[cfg(feature = "runtimes")]
mod tracing;
#[cfg(feature = "runtimes")]
mod tracking;
#[cfg(feature = "runtimes")]
mod udp_start;
#[cfg(feature = "runtimes")]
mod voting;
#[cfg(feature = "runtimes")]
mod watchdog;
#[cfg(feature = "runtimes")]
mod way_out;
