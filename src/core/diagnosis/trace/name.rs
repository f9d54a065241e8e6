//! The first step of a trace: from a name to an address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Endpoint, Name, NetworkId, NodeId};
use overlay_api::{Trace, TraceStage, TraceVerdict};

use super::evidence::Lookup;
use super::report::{Fault, Report, list};
use super::sender::Sender;
use super::target::{Host, Target};
use crate::cluster::facts::NodeView;
use crate::containers::names::{Asker, Directory};
use crate::similar::most_similar;

/// How similar a name must be to be suggested (Jaro-Winkler).
const SIMILAR: f64 = 0.85;

impl Report<'_> {
    /// The name that the sender has to look up, if there is one. Nodes have no names in the cluster's DNS.
    pub fn name_to_look_up<'t>(&self, target: &'t Target) -> Option<&'t str> {
        let (Host::Name(name), Sender::Container { .. }) = (&target.host, &self.sender) else { return None };
        let is_node = self.roster.intent.nodes.values().any(|node| node.hostname == *name);
        (!is_node || !self.networks_with(name).is_empty()).then_some(name)
    }

    /// Adds the step in which the container on `node` looks a name up. `lookup` has the response and its time, or why no query
    /// was sent.
    ///
    /// # Errors
    /// The trace ends here.
    pub fn look_up(
        &mut self,
        node: NodeId,
        name: &str,
        lookup: Result<(Lookup, Duration), String>,
    ) -> Result<IpAddr, Trace> {
        let (lookup, took) = match lookup {
            Ok((lookup, took)) => (lookup, Some(took)),
            Err(cause) => match self.look_up_here(node, name) {
                Some(addresses) => (Lookup::Addresses(addresses), None),
                None if self.elsewhere(name).is_some() => (Lookup::Denied, None),
                None => {
                    let step = format!("{name} is not a name in the networks of {}", self.from);
                    self.add(TraceVerdict::Unknown, TraceStage::Name, node, step);
                    return Err(self.not_sent(node, cause));
                }
            },
        };
        let fault = match lookup {
            Lookup::Addresses(mut addresses) => {
                addresses.sort_by_key(IpAddr::is_ipv6);
                if let Some(first) = addresses.first() {
                    self.step(TraceStage::Name, node, took, format!("{name} is {}", list(&addresses)));
                    self.looked_up = Some(name.trim_end_matches('.').to_ascii_lowercase());
                    return Ok(*first);
                }
                Fault::new(
                    format!("{name} has no address at the moment"),
                    "if it is a service, `overlayctl service ps` shows its backends",
                )
            }
            Lookup::Denied => self
                .elsewhere(name)
                .or_else(|| self.denied_name(name))
                .unwrap_or_else(|| self.no_such_name(name)),
            Lookup::Failed(cause) => match &self.sender {
                Sender::Container { down, .. } if !down.is_empty() => {
                    Fault::of_interface(down[0].0, down[0].1)
                }
                _ => self.elsewhere(name).unwrap_or_else(|| {
                    let hint = format!(
                        "`overlayctl doctor` examines the interface of {}, and the resolvers of {}",
                        self.from,
                        self.hostname(node)
                    );
                    Fault::new(format!("the lookup of {name} fails: {cause}"), hint)
                }),
            },
        };
        Err(self.fail(TraceStage::Name, node, fault))
    }

    /// The end of a trace whose sender is on a node that sends nothing for this one.
    pub(super) fn not_sent(&mut self, node: NodeId, cause: String) -> Trace {
        let is_manager = self.roster.intent.is_manager(self.roster.me);
        let manager = if is_manager { "" } else { ", or on a manager" };
        self.unknown(Fault::new(cause, format!("run the command on {}{manager}", self.hostname(node))))
    }

    /// What the container's node would answer, by this node's knowledge.
    fn look_up_here(&self, node: NodeId, name: &str) -> Option<Vec<IpAddr>> {
        let roster = self.roster;
        let on_node = roster.endpoints().filter(|found| found.owner == node);
        let endpoints = on_node.map(|found| (found.endpoint.id, found.endpoint.clone())).collect();
        let local = Arc::new(NodeView { endpoints, ..NodeView::default() });
        let mut directory = Directory::default();
        directory.update(&Arc::new(roster.intent.clone()), &Arc::new(roster.view.clone()), node, &local);
        directory.addresses(&Asker::new(node, &self.sender.endpoints(), roster.intent), name)
    }

    /// The fault if only other networks than the container's have the name.
    fn elsewhere(&self, name: &str) -> Option<Fault> {
        let theirs = self.networks_with(name);
        let is_shared = self.sender.endpoints().iter().any(|endpoint| theirs.contains(&endpoint.network));
        (!theirs.is_empty() && !is_shared).then(|| self.other_network(name, &theirs))
    }

    /// The fault that `what` is in these networks, and the container in none of them.
    pub(super) fn other_network(&self, what: &str, theirs: &BTreeSet<NetworkId>) -> Fault {
        let theirs =
            list(theirs.iter().filter_map(|id| self.roster.intent.networks.get(id)).map(|it| &it.name));
        let own = list(self.sender.networks(self.roster).iter().map(|network| &network.name));
        Fault::new(
            format!("{what} is in the network {theirs}, but {} is only in {own}", self.from),
            format!(
                "containers find and reach each other only in a network that both are in: attach {} to {theirs}, too",
                self.from
            ),
        )
    }

    fn no_such_name(&self, name: &str) -> Fault {
        let networks = self.sender.networks(self.roster);
        let names = self.names().filter(|(network, _)| networks.iter().any(|it| it.id == *network));
        let hint = match most_similar(name, names.map(|(_, known)| known), SIMILAR) {
            Some(similar) if similar != name => format!("did you mean {similar}?"),
            _ => format!(
                "`overlayctl monitor --since 1h --endpoint {name}` shows whether it has gone, and why"
            ),
        };
        let networks = list(networks.iter().map(|network| &network.name));
        Fault::new(
            format!("nothing in {networks} is named {name}, and no other resolver knows the name"),
            hint,
        )
        .or_on_down_node(self.roster)
    }

    /// The networks in which an endpoint or a service has this name. The network's own name may follow it.
    fn networks_with(&self, name: &str) -> BTreeSet<NetworkId> {
        let name = name.to_ascii_lowercase();
        let name = name.strip_prefix("tasks.").unwrap_or(&name);
        let is_meant = |(network, known): &(NetworkId, &str)| {
            let Some(rest) = name.strip_prefix(&known.to_ascii_lowercase()) else { return false };
            let network = self.roster.intent.networks.get(network);
            let is_qualified =
                |it: &str| format!("{rest}.").starts_with(&format!(".{}.", it.to_ascii_lowercase()));
            rest.is_empty() || network.is_some_and(|network| is_qualified(network.name.as_str()))
        };
        self.names().filter(is_meant).map(|(network, _)| network).collect()
    }

    /// All names of the cluster, with their networks.
    fn names(&self) -> impl Iterator<Item = (NetworkId, &str)> {
        fn of_endpoint(endpoint: &Endpoint) -> impl Iterator<Item = (NetworkId, &str)> {
            endpoint
                .names()
                .map(Name::as_str)
                .chain(endpoint.dns_names())
                .map(|name| (endpoint.network, name))
        }
        let services = self.roster.intent.services.values();
        let services = services.flat_map(|it| it.networks.iter().map(|network| (*network, it.name.as_str())));
        self.roster.endpoints().flat_map(|found| of_endpoint(found.endpoint)).chain(services)
    }
}
