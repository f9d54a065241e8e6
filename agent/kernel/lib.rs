//! The agent's kernel adapters. No other package of the product talks to the kernel's networking or BPF interfaces.

pub mod activity;
pub mod address_hook;
pub mod arrivals;
pub mod backend_sockets;
pub mod bpf;
pub mod capture;
pub mod clock;
pub mod conntrack;
pub mod counters;
pub mod docker_dns;
mod driver;
pub mod firewall;
pub mod groups;
pub mod host_access;
pub mod host_settings;
pub mod ipsec;
pub mod keepalive;
mod link_address;
pub mod mtu;
pub mod netlink;
pub mod netns;
pub mod ports;
pub mod preflight;
pub mod process;
pub mod repairs;
pub mod resolved;
pub mod sock_diag;
mod solicitation;
pub mod tap;
pub mod wireguard;

#[cfg(test)]
mod testing;
