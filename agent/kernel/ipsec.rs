//! Reads the host's IPsec policies (linux/xfrm.h).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_sys::protocols::NETLINK_XFRM;

use super::netlink::exchange::{self, Exchange};

/// The type of message that asks for policies.
const GET_POLICY: u16 = 0x15;

/// The length of `struct xfrm_userpolicy_info`. Attributes follow.
const POLICY: usize = 168;

/// The attribute with the protocols to use, such as ESP.
const TEMPLATES: u16 = 5;
/// Attributes of policies for marked packets or certain devices only, as Docker Swarm creates them for its own networks.
const SELECTIVE: [u16; 2] = [21, 31];

/// The policies' number for outgoing packets.
const OUT: u8 = 1;
/// The policies' number for packets that may pass.
const ALLOW: u8 = 0;

/// Returns whether a policy demands IPsec, or forbids packets, from `source` to the UDP port `port` of one of these addresses.
///
/// # Errors
/// The kernel fails.
pub fn applies(source: IpAddr, targets: &BTreeSet<IpAddr>, port: u16) -> Result<bool> {
    let policies = policies().context("reading the IPsec policies")?;
    let first = |target: &IpAddr| {
        let matching = policies.iter().filter(|policy| policy.selects(source, *target, port));
        matching.min_by_key(|policy| policy.priority)
    };
    Ok(targets.iter().filter_map(first).any(|policy| policy.changes_packets))
}

/// A policy for outgoing packets.
struct Policy {
    source: IpNet,
    destination: IpNet,
    /// The IP protocol, or 0 for all.
    protocol: u8,
    /// The destination port, and the bits of it that must be equal.
    port: (u16, u16),
    /// The matching policy with the lowest number applies.
    priority: u32,
    /// Whether it does more than to let packets pass.
    changes_packets: bool,
}

impl Policy {
    fn selects(&self, source: IpAddr, destination: IpAddr, port: u16) -> bool {
        self.source.contains(&source)
            && self.destination.contains(&destination)
            && [0, libc::IPPROTO_UDP as u8].contains(&self.protocol)
            && (port ^ self.port.0) & self.port.1 == 0
    }

    /// Reads a policy; `None` if it is not for outgoing packets, or not for all packets between its addresses.
    fn parse(message: &[u8]) -> Option<Self> {
        let (info, attributes) = message.split_at_checked(POLICY)?;
        let number = |at: usize| u16::from_be_bytes([info[at], info[at + 1]]);
        let net = |at: usize, length: usize| {
            let address: [u8; 16] = info[at..at + 16].try_into().ok()?;
            let [a, b, c, d, ..] = address;
            let address = match i32::from(u16::from_ne_bytes([info[40], info[41]])) {
                libc::AF_INET => Ipv4Addr::new(a, b, c, d).into(),
                libc::AF_INET6 => Ipv6Addr::from(address).into(),
                _ => return None,
            };
            IpNet::new(address, info[length]).ok()
        };
        let attributes = exchange::attributes(attributes).map(|(kind, _)| kind).collect::<Vec<_>>();
        if info[160] != OUT || attributes.iter().any(|attribute| SELECTIVE.contains(attribute)) {
            return None;
        }
        Some(Self {
            destination: net(0, 42)?,
            source: net(16, 43)?,
            protocol: info[44],
            port: (number(32), number(34)),
            priority: u32::from_ne_bytes(info[152..156].try_into().ok()?),
            changes_packets: info[161] != ALLOW || attributes.contains(&TEMPLATES),
        })
    }
}

/// The policies for outgoing packets. A kernel without IPsec has none.
fn policies() -> io::Result<Vec<Policy>> {
    let Ok(exchange) = Exchange::open(NETLINK_XFRM) else { return Ok(Vec::new()) };
    Ok(exchange.dump(GET_POLICY, &[])?.iter().filter_map(|message| Policy::parse(message.body())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{in_own_netns, ip};

    const PORT: u16 = 4789;

    #[test]
    #[ignore = "needs root"]
    fn a_policy_applies_to_what_it_selects() {
        in_own_netns(async || {
            let source = "192.0.2.1".parse().unwrap();
            let applies_to = |target: &str| applies(source, &[target.parse().unwrap()].into(), PORT).unwrap();
            assert!(!applies_to("192.0.2.2"));
            let template = "tmpl proto esp mode transport";
            ip(&format!(
                "xfrm policy add src 192.0.2.0/24 dst 192.0.2.2 proto udp dport 4789 dir out {template}"
            ));
            ip(&format!("xfrm policy add src 0.0.0.0/0 dst 192.0.2.3 proto tcp dir out {template}"));
            ip(&format!("xfrm policy add src 0.0.0.0/0 dst 192.0.2.3 dir in {template}"));
            ip(&format!("xfrm policy add src 0.0.0.0/0 dst 192.0.2.3 dir out mark 13 {template}"));
            ip("xfrm policy add src 0.0.0.0/0 dst 192.0.2.4 dir out priority 1");
            ip(&format!("xfrm policy add src 0.0.0.0/0 dst 192.0.2.4/30 dir out priority 2 {template}"));
            let selected = ["192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5"].map(applies_to);
            assert_eq!(selected, [true, false, false, true]);
        });
    }
}
