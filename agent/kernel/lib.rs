//! The agent's kernel adapters. No other package of the product talks to the kernel's networking or BPF interfaces.

pub mod bpf;
pub mod capture;
pub mod clock;
pub mod docker_dns;
mod driver;
pub mod firewall;
pub mod hint;
pub mod host_access;
pub mod ipsec;
pub mod mtu;
pub mod netlink;
pub mod netns;
pub mod ports;
pub mod preflight;
pub mod process;
pub mod tap;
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
