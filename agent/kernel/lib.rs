//! The agent's kernel adapters. No other module of the agent talks to the kernel's networking or BPF interfaces.

pub(crate) mod alarm;
pub mod bpf;
pub mod capture;
pub mod docker_dns;
mod driver;
pub(crate) mod fd_store;
pub mod firewall;
pub(crate) mod heap;
pub mod hint;
pub mod host_access;
mod host_program;
pub mod ipsec;
pub mod netlink;
pub mod netns;
pub mod path_mtus;
pub mod ports;
pub mod preflight;
pub mod tap;
pub mod too_big;
pub mod user_names;
pub(crate) mod watchdog;
pub mod wireguard;

#[cfg(test)]
mod testing;

/// A problem with the machine that keeps the agent from working, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; hint: {hint}")]
pub struct Problem {
    /// The cause, in one line.
    pub cause: String,
    /// What to do.
    pub hint: String,
}

impl Problem {
    pub(crate) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into() }
    }
}
