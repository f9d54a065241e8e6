//! The network of hollow members, and counters of a node's gossip. The members are behind the router, because all namespaces share
//! one small table of neighbours.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::{ExternalNetwork, Node};

/// The members' addresses, which are not public (RFC 6598), so that they may join a cluster in clear.
const SUBNET: &str = "100.64.0.0/16";
/// The first of them.
pub const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 1);

/// Gives the client's namespace the members' addresses.
///
/// # Errors
/// `ip` fails.
pub fn add_addresses(external: &ExternalNetwork) -> Result<()> {
    external.client().ip(&format!("route add local {SUBNET} dev lo"))?;
    external.router().ip_batch(&format!(
        "route add {SUBNET} via {}\nrule add ipproto 6 table 100\n",
        external.address(false)
    ))
}

/// Starts hollow members in the client's namespace. Their threads get a higher priority than agents have, because they answer echoes
/// in the place of kernels. If busy agents could starve them, they would flap, and keep the agents busy.
///
/// # Errors
/// `start` fails, or the priority cannot be raised.
pub fn start<T: Send>(external: &ExternalNetwork, start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    external.client().run(|| {
        rustix::process::setpriority_process(None, -19)?;
        start()
    })
}

/// Lets TCP reach these members, or drops it.
///
/// # Errors
/// `ip` fails.
pub fn pass_tcp(external: &ExternalNetwork, members: &[IpAddr], passes: bool) -> Result<()> {
    let verb = if passes { "del" } else { "add" };
    let lines =
        Vec::from_iter(members.iter().map(|addr| format!("route {verb} blackhole {addr} table 100\n")));
    external.router().ip_batch(&lines.concat())
}

/// Counts the gossip datagrams that a node receives. Most go to all nodes or to random ones, so that is also what a node sends in
/// the mean.
pub struct GossipCounter<'a>(&'a Node);

impl<'a> GossipCounter<'a> {
    /// Starts to count.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn start(node: &'a Node) -> Result<Self> {
        let rules = "add table ip gossip; add chain ip gossip input { type filter hook input priority 0; }; \
                     add rule ip gossip input udp dport 7946 counter";
        node.netns().output(Command::new("nft").arg(rules))?;
        Ok(Self(node))
    }

    /// The datagrams so far.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn read(&self) -> Result<f64> {
        let table = self.0.netns().output(Command::new("nft").arg("list table ip gossip"))?;
        Ok(table
            .split_whitespace()
            .skip_while(|word| *word != "packets")
            .nth(1)
            .context("no counter")?
            .parse()?)
    }
}
