//! Finds the ports of the host that its firewall translates, as for a pod's `hostPort` or a NodePort. No socket shows that such
//! a port is in use, and a published port would take its clients.
//!
//! A rule counts only if it names ports, and applies to clients in general. A rule for some sources or interfaces does not.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use overlay_api::model::{Protocol, Publish};
use serde_json::Value;

use super::{Action, Family, Match, Rule, Table, Test};

/// Ports whose packets the host sends to another destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dnat {
    protocol: Protocol,
    ports: RangeInclusive<u16>,
    /// The chain or map that names the ports.
    pub chain: String,
}

impl Dnat {
    /// Returns the lowest of these ports that `publish` has, too.
    pub fn conflict(&self, publish: &Publish) -> Option<u16> {
        if publish.protocol() != self.protocol {
            return None;
        }
        self.ports.clone().find(|port| publish.published().contains(*port))
    }
}

impl Table {
    /// Whether the table can translate the destinations of packets that arrive.
    pub fn has_dnat_hook(&self) -> bool {
        self.chains.values().any(|chain| chain.is_dnat_hook)
    }

    /// Returns the translated ports of one of the host's addresses.
    pub fn dnats(&self, address: IpAddr) -> Vec<Dnat> {
        let mut found = Vec::new();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let hooks = self.chains.iter().filter(|(_, chain)| chain.is_dnat_hook);
            // Each entry is a chain, the ports that reach it, and the chain that has first named ports.
            let mut pending: Vec<_> = hooks.map(|(name, _)| (name.as_str(), 0..=u16::MAX, None)).collect();
            let mut visited = BTreeSet::new();
            while let Some((name, arriving, origin)) = pending.pop() {
                let Some(chain) = self.chains.get(name) else { continue };
                if !visited.insert((name, arriving.clone().into_inner())) {
                    continue;
                }
                let ends_chain = |rule: &Rule| {
                    rule.matches.is_empty() && matches!(rule.action, Action::Accept | Action::Return)
                };
                for rule in chain.rules.iter().take_while(|rule| !ends_chain(rule)) {
                    for ports in rule.matched_ports(address, protocol, &arriving) {
                        let origin = origin.or((ports != arriving).then_some(name));
                        if let Some(target) = rule.action.target() {
                            pending.push((target, ports, origin));
                        } else if rule.is_dnat
                            && let Some(chain) = origin
                        {
                            found.push(Dnat { protocol, ports, chain: chain.to_owned() });
                        }
                    }
                }
            }
        }
        found
    }
}

impl Rule {
    /// Returns those of the `arriving` ports on which the rule matches an ordinary client of `address`.
    fn matched_ports(
        &self,
        address: IpAddr,
        protocol: Protocol,
        arriving: &RangeInclusive<u16>,
    ) -> Vec<RangeInclusive<u16>> {
        let mut named = None;
        for Match { test, negated } in &self.matches {
            let holds = match test {
                Test::Port(of, ranges) if !negated && named.is_none() => {
                    named = Some(ranges.as_slice());
                    of.is_none_or(|of| of == protocol)
                }
                Test::Protocol(Some(protocols)) => protocols.contains(&protocol),
                Test::Destination(ranges) => ranges.iter().any(|range| range.contains(&address)),
                Test::Family(family) => (*family == Family::V4) == address.is_ipv4(),
                Test::LocalDestination => true,
                Test::Input(_) | Test::Source(_) => false,
                _ => return Vec::new(),
            };
            if holds == *negated {
                return Vec::new();
            }
        }
        let common = |range: &RangeInclusive<u16>| {
            *range.start().max(arriving.start())..=*range.end().min(arriving.end())
        };
        named.unwrap_or(&[0..=u16::MAX]).iter().map(common).filter(|range| !range.is_empty()).collect()
    }
}

/// Parses the map in which kube-proxy keeps the NodePorts in its mode `nftables`, as `nft --json list map` prints it.
pub fn node_ports(json: &str) -> Vec<Dnat> {
    let listing: Value = serde_json::from_str(json).unwrap_or_default();
    let objects = listing["nftables"].as_array().into_iter().flatten();
    let parse = |element: &Value| {
        let key = &element[0]["concat"];
        let protocol = super::protocol(key[0].to_string().trim_matches('"'))?;
        let port = u16::try_from(key[1].as_u64()?).ok()?;
        Some(Dnat { protocol, ports: port..=port, chain: "kube-proxy's NodePorts".to_owned() })
    };
    objects.filter_map(|object| object["map"]["elem"].as_array()).flatten().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::super::iptables;
    use super::*;

    #[test]
    fn only_ports_of_the_hosts_address_that_lead_to_a_translation_count() {
        let listing = "-P PREROUTING ACCEPT\n-P OUTPUT ACCEPT\n-N NODEPORTS\n-N SERVICE\n-N EMPTY
-A PREROUTING -d 10.96.0.1/32 -p tcp -m tcp --dport 443 -j SERVICE
-A PREROUTING ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j NODEPORTS
-A PREROUTING -i docker0 -p udp -m udp --dport 53 -j REDIRECT
-A PREROUTING -s 10.0.0.0/8 -p tcp -m tcp --dport 22 -j SERVICE
-A PREROUTING ! -i docker0 -d 192.0.2.1/32 -p udp -m multiport --dports 70:79 -j REDIRECT
-A OUTPUT -p tcp -m tcp --dport 25 -j SERVICE
-A NODEPORTS -p tcp -m tcp --dport 30080 -j SERVICE
-A NODEPORTS -p tcp -m tcp --dport 30081 -j EMPTY
-A EMPTY -j EMPTY
-A SERVICE -p tcp -m tcp -j DNAT --to-destination 10.244.0.2:80";
        let dnat = |protocol, ports, chain: &str| Dnat { protocol, ports, chain: chain.to_owned() };
        assert_eq!(
            iptables::parse(listing, "").dnats([192, 0, 2, 1].into()),
            [dnat(Protocol::Tcp, 30080..=30080, "NODEPORTS"), dnat(Protocol::Udp, 70..=79, "PREROUTING")]
        );
    }
}
