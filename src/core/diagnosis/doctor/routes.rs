//! Routes of a host that overlap the subnet of a network. Packets between containers never meet them, but they mean two things:
//!
//! - Machines behind such a route have addresses of the network. A container looks for those in its own network, so it neither
//!   reaches them nor answers them.
//! - If the network is exposed, the route can take the host's own packets away from the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{EndpointId, Name, NetworkId, NodeId};

use super::kinds::FindingKind;
use super::symptoms::symptom;
use super::text::list;
use crate::cluster::facts::{Symptom, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::containers::exposure::{self, IFNAME_PREFIX};

/// How many routes of one subnet are checked, and how many of its containers.
const MAX_CHECKED: usize = 16;

/// A route of the host. It is displayed as `ip route` takes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostRoute {
    /// The addresses that it is for.
    pub destination: IpNet,
    /// Its type, such as `blackhole`, if it leads nowhere.
    pub rejects: Option<&'static str>,
    /// Its router.
    pub router: Option<IpAddr>,
    /// The name of its device.
    pub device: Option<String>,
    /// Its table, unless that is the main one.
    pub table: Option<u32>,
    /// Its metric.
    pub metric: Option<u32>,
    /// Whether the kernel has made it for an address of the device.
    pub is_of_address: bool,
}

/// A subnet of a network, as one host uses it.
#[derive(Debug, Clone)]
pub struct SubnetUse {
    /// The network.
    pub network: Name,
    /// The subnet.
    pub net: IpNet,
    /// The addresses that the host must reach. There are none unless it has exposed the network.
    pub exposed: BTreeSet<IpAddr>,
    /// Whether another node or a container lets machines into the network, which need a route for that.
    pub has_entrance: bool,
    /// The clients with addresses of the subnet that get no answer at this host's published ports.
    pub clients: Vec<IpAddr>,
}

impl fmt::Display for HostRoute {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [
            self.rejects.map(str::to_owned),
            Some(self.destination.to_string()),
            self.router.map(|router| format!("via {router}")),
            self.device.as_ref().map(|device| format!("dev {device}")),
            self.table.map(|table| format!("table {table}")),
            self.metric.map(|metric| format!("metric {metric}")),
        ];
        out.write_str(&Vec::from_iter(words.into_iter().flatten()).join(" "))
    }
}

impl SubnetUse {
    /// All subnets, for the node `me` with these endpoints and these unanswered clients.
    pub fn all(
        me: NodeId,
        intent: &Intent,
        view: &View,
        attachments: &SharedMap<EndpointId, Attachment>,
        outsiders: &[(NetworkId, IpAddr)],
    ) -> Vec<Self> {
        let mut exposed = BTreeMap::<NetworkId, BTreeSet<IpAddr>>::new();
        for Attachment { endpoint, ifname, .. } in attachments.values() {
            if endpoint.is_of_host() && ifname.starts_with(IFNAME_PREFIX) {
                let vips = intent.services.values().flat_map(|service| service.vips_in(endpoint.network));
                exposed.insert(endpoint.network, vips.collect());
            }
        }
        let mut entrances = BTreeSet::new();
        for (node, endpoint) in view.endpoints_with(me, attachments) {
            if !endpoint.is_of_host() {
                exposed.entry(endpoint.network).and_modify(|used| used.extend(endpoint.addresses()));
                entrances.extend(endpoint.forward.then_some(endpoint.network));
            } else if node != me && !exposure::allowed(endpoint).is_empty() {
                entrances.insert(endpoint.network);
            }
        }
        let mut all = Vec::new();
        for network in intent.networks.values() {
            for subnet in network.subnets.iter() {
                let used = exposed.get(&network.id).map(|used| used.iter().copied().chain([subnet.gateway]));
                let clients = outsiders.iter().filter(|(id, _)| *id == network.id).map(|(_, client)| *client);
                all.push(Self {
                    network: network.name.clone(),
                    net: subnet.net,
                    exposed: used.into_iter().flatten().filter(|it| subnet.net.contains(it)).collect(),
                    has_entrance: entrances.contains(&network.id),
                    clients: clients.filter(|it| subnet.net.contains(it)).collect(),
                });
            }
        }
        all
    }

    /// The addresses for which the kernel is asked, given the destinations of the routes in all its tables. Only the kernel knows
    /// which of these its rules select.
    pub fn to_check(&self, destinations: &BTreeSet<IpNet>) -> BTreeSet<IpAddr> {
        let sample = |net: &IpNet| {
            self.exposed.iter().copied().find(|it| net.contains(it)).or_else(|| net.hosts().next())
        };
        let inside = destinations.iter().filter(|it| self.net.contains(*it)).take(MAX_CHECKED);
        let known = self.exposed.iter().take(MAX_CHECKED).chain(&self.clients);
        inside.filter_map(sample).chain(known.copied()).collect()
    }

    /// The routes that are a fault, with their symptoms. `taken` has the route of each address that was checked.
    pub fn faults(&self, taken: &BTreeMap<IpAddr, HostRoute>) -> Vec<(IpNet, Symptom)> {
        let is_ours =
            |route: &HostRoute| route.device.as_ref().is_some_and(|it| it.starts_with(IFNAME_PREFIX));
        let mut by_route = BTreeMap::<&HostRoute, Vec<IpAddr>>::new();
        for (address, route) in taken.iter().filter(|(it, route)| self.net.contains(*it) && !is_ours(route)) {
            by_route.entry(route).or_default().push(*address);
        }
        let faults =
            by_route.into_iter().map(|(route, led)| Some((route.destination, self.fault(route, &led)?)));
        faults.flatten().collect()
    }

    fn fault(&self, route: &HostRoute, addresses: &[IpAddr]) -> Option<Symptom> {
        let Self { network, net, .. } = self;
        let is_inside = net.contains(&route.destination);
        let leads_on = route.rejects.is_none();
        let is_way_in = self.has_entrance && leads_on && route.destination == *net;
        // A broader route of the main table applies only if the interface has lost its own, which is a symptom by itself.
        let diverts = !is_way_in && (is_inside || route.table.is_some());
        let lost = Vec::from_iter(addresses.iter().filter(|it| diverts && self.exposed.contains(*it)));
        // Anybody can forge a client behind a default route, or behind the two halves with which VPNs replace it.
        let has_machines = leads_on && route.destination.prefix_len() > 1;
        let clients =
            Vec::from_iter(addresses.iter().filter(|it| has_machines && self.clients.contains(*it)));
        // The subnet of a device has a warning of its own.
        let is_latent =
            is_inside && !is_way_in && !route.is_of_address && (leads_on || !self.exposed.is_empty());
        let is_mild = lost.is_empty() && clients.is_empty();
        if is_mild && !is_latent {
            return None;
        }

        let mut evidence = vec![format!("{network} has the subnet {net}")];
        if !lost.is_empty() {
            evidence.push(format!("the host's packets for {} take that route", list(&lost)));
        }
        if !clients.is_empty() {
            evidence.push(format!("the connections of {} to published ports get no answer", list(&clients)));
        }
        let delete = format!("run `ip route delete {route}` there");
        let renumber = "give the network or the machines behind that route another subnet; until then, only services with \
                        `--source-ip snat` answer them";
        let (affected, hint) = if !clients.is_empty() || lost.is_empty() && leads_on {
            let unneeded = if is_inside { format!(". If there are none, {delete}") } else { String::new() };
            (
                format!(
                    "machines behind that route with addresses of {net} get no reply from containers in {network}"
                ),
                format!("{renumber}{unneeded}"),
            )
        } else {
            let hint = if is_inside {
                format!("{delete}, or give the network another subnet")
            } else {
                format!("run `ip rule add to {net} lookup main` there, or take that subnet out of the VPN")
            };
            (
                format!("the host, and the machines that it lets in, miss the containers of {network} there"),
                hint,
            )
        };
        let kind = FindingKind::RouteOverlap;
        let text = format!("the route {route} overlaps the network {network}");
        Some(Symptom {
            severity: kind.severity_unless(is_mild),
            network: Some(network.to_string()),
            evidence,
            ..symptom(kind, [&text, &affected, &hint])
        })
    }
}
