//! The addresses whose ban would shut out more than one client. Logs are full of them: after SNAT or behind a proxy, every client has one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// Backends see these addresses for the programs and containers of a node.
const OF_HOSTS: [&str; 4] = ["127.0.0.0/8", "240.0.0.0/7", "::1/128", "fd6f:7665:726c:6179::/96"];
/// The ranges that the Internet does not route, and that public lists name for that reason.
const PRIVATE: &str =
    "10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 172.16.0.0/12 192.168.0.0/16 240.0.0.0/4 ::1/128 fc00::/7";

/// The protected addresses of a cluster. Both maps are by the first address, and say what each entry is.
#[derive(Debug, Default)]
pub struct Protected {
    /// Subnets of which no part may be banned. None contains another.
    subnets: BTreeMap<IpAddr, (IpNet, String)>,
    /// For each service that is not open to all, the first and the last client of each family.
    clients: BTreeMap<IpAddr, Vec<(IpAddr, String)>>,
}

impl Protected {
    /// Collects them for bans of these services. `of_hosts` has the addresses of the nodes' hosts, and the subnets of their bridges.
    pub fn new<'a>(intent: &Intent, services: impl Iterator<Item = &'a Service>, of_hosts: &[IpNet]) -> Self {
        let mut all: Vec<(IpNet, String)> = Vec::new();
        for node in intent.nodes.values() {
            let public = node.tunnel.as_ref().and_then(|tunnel| Some(tunnel.nat.as_ref()?.public?.ip()));
            all.extend(
                [node.addr]
                    .into_iter()
                    .chain(public)
                    .map(|it| (it.into(), format!("the node {}", node.hostname))),
            );
        }
        for address in intent.floating.values() {
            all.extend(
                address.ips.iter().map(|ip| ((*ip).into(), format!("the floating IP {}", address.name))),
            );
        }
        for network in intent.networks.values() {
            all.extend(
                network
                    .subnets
                    .iter()
                    .map(|it| (it.net.trunc(), format!("containers of the network {}", network.name))),
            );
        }
        let of_hosts =
            OF_HOSTS.iter().flat_map(|subnet| subnet.parse()).chain(of_hosts.iter().map(IpNet::trunc));
        all.extend(of_hosts.map(|subnet| (subnet, "programs or containers of a node".to_owned())));
        all.sort_by_key(|(subnet, _)| *subnet);
        all.dedup_by(|next, former| former.0.contains(&next.0));
        let mut this =
            Self { subnets: all.into_iter().map(|it| (it.0.network(), it)).collect(), ..Self::default() };
        for service in services.filter(|service| !service.options.allow_from.is_any()) {
            for is_v4 in [true, false] {
                let subnets =
                    || service.options.allow_from.subnets().filter(|it| it.addr().is_ipv4() == is_v4);
                if let Some((first, last)) =
                    subnets().map(|it| it.network()).min().zip(subnets().map(|it| it.broadcast()).max())
                {
                    let what = format!("all that --allow-from of the service {} admits", service.name);
                    this.clients.entry(first).or_default().push((last, what));
                }
            }
        }
        this
    }

    /// What a ban of this prefix would cover, if that is protected.
    pub fn covered_by(&self, prefix: IpNet) -> Option<&str> {
        self.overlapping(prefix).next().map(|(_, what)| what.as_str()).or_else(|| self.clients_in(prefix))
    }

    /// Returns what an entry of a list bans in place of its prefix, if that covers anything protected.
    ///
    /// Of a public subnet, it bans all other addresses. An entry that covers the cluster's own private addresses bans nobody, because
    /// their neighbours are the operator's other machines.
    pub(super) fn remainder(&self, prefix: IpNet) -> Option<Vec<IpNet>> {
        self.covered_by(prefix)?;
        let is_void = |(subnet, _): &(IpNet, String)| is_private(*subnet) || subnet.contains(&prefix);
        if self.clients_in(prefix).is_some() || self.overlapping(prefix).any(is_void) {
            return Some(Vec::new());
        }
        let halves = prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten();
        Some(halves.flat_map(|half| self.remainder(half).unwrap_or_else(|| vec![half])).collect())
    }

    /// Returns what a list with these prefixes bans.
    pub(super) fn spare<'a>(&'a self, prefixes: &'a [IpNet]) -> impl Iterator<Item = IpNet> {
        prefixes.iter().flat_map(|prefix| {
            let remainder = self.remainder(*prefix);
            remainder.is_none().then_some(*prefix).into_iter().chain(remainder.into_iter().flatten())
        })
    }

    fn overlapping(&self, prefix: IpNet) -> impl Iterator<Item = &(IpNet, String)> {
        let before_its_end = self.subnets.range(..=prefix.broadcast()).rev().map(|(_, it)| it);
        before_its_end.take_while(move |(subnet, _)| subnet.broadcast() >= prefix.network())
    }

    fn clients_in(&self, prefix: IpNet) -> Option<&str> {
        let (first, last) = (prefix.network(), prefix.broadcast());
        Some(&self.clients.range(first..=last).flat_map(|(_, it)| it).find(|(end, _)| *end <= last)?.1)
    }
}

pub(super) fn is_private(subnet: IpNet) -> bool {
    PRIVATE.split(' ').flat_map(str::parse::<IpNet>).any(|range| range.contains(&subnet))
}
