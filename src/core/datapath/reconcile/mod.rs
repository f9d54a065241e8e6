//! The reconciler's decisions: the desired state of the kernel, the observed state, and the plan that leads from one to
//! the other. Plans are data. So the agent can apply them, count their failures and show them, and tests can apply them
//! to a model.
//!
//! Devices are planned first ([`links`]), because the BPF maps refer to them by interface index ([`tables`]).

pub mod bond;
pub mod desired;
mod display;
pub mod floating;
pub mod groups;
pub mod host_access;
pub mod links;
pub mod mesh;
pub mod plan;
pub mod reservations;
pub mod scope;
pub mod tables;

#[cfg(test)]
mod tests;

#[cfg(test)]
mod properties;
