//! The addresses whose ban would shut out more than one client. Logs are full of them: after SNAT or behind a proxy, every client has one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::Service;

use crate::cluster::intent::Intent;

/// Backends see these addresses for the programs and containers of a node.
const OF_HOSTS: [&str; 4] = ["127.0.0.0/8", "240.0.0.0/7", "::1/128", "fd6f:7665:726c:6179::/96"];

/// The protected addresses of a cluster. Both maps are by the first address, and say what each entry is.
#[derive(Debug, Default)]
pub struct Protected {
    /// Subnets of which no part may be banned. None contains another.
    subnets: BTreeMap<IpAddr, (IpNet, String)>,
    /// For each service that is not open to all, the first and the last client of each family.
    clients: BTreeMap<IpAddr, Vec<(IpAddr, String)>>,
}

impl Protected {
    /// Collects them for bans of these services. `of_host` has this host's addresses, and the subnets of its bridges.
    pub fn new<'a>(intent: &Intent, services: impl Iterator<Item = &'a Service>, of_host: &[IpNet]) -> Self {
        let mut all: Vec<(IpNet, String)> = Vec::new();
        for node in intent.nodes.values() {
            // The intent has only the subnets of a node's further addresses. One with the advertised address is a LAN with clients.
            let further = node.underlay.iter().filter(|it| !it.contains(&node.addr) && is_small(it));
            all.extend(further.map(|it| (it.trunc(), format!("a subnet of the node {}", node.hostname))));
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
            OF_HOSTS.iter().flat_map(|subnet| subnet.parse()).chain(of_host.iter().map(IpNet::trunc));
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
        let (first, last) = (prefix.network(), prefix.broadcast());
        let subnet =
            self.subnets.range(..=last).next_back().filter(|(_, (subnet, _))| subnet.broadcast() >= first);
        let clients =
            || self.clients.range(first..=last).flat_map(|(_, it)| it).find(|(end, _)| *end <= last);
        subnet.map(|(_, (_, what))| what.as_str()).or_else(|| Some(&clients()?.1))
    }
}

/// A wider subnet is a provider's, and mostly has strangers.
fn is_small(subnet: &IpNet) -> bool {
    subnet.prefix_len() >= if subnet.addr().is_ipv4() { 20 } else { 48 }
}
