//! The sender that a user means.

use std::net::IpAddr;

use overlay_api::model::{Endpoint, NodeId};
use overlay_api::{ApiError, ErrorCode};

use super::evidence::{Inspection, InterfaceFault};
use super::target;
use crate::cluster::model::{Network, Node};
use crate::containers::attach::{ResolvedEndpoint, resolve_endpoint};
use crate::diagnosis::doctor::list;
use crate::diagnosis::events::Roster;

/// What to do about [`down_nodes`].
pub(super) const DOWN_HINT: &str =
    "`overlayctl doctor` says what is wrong there, and `overlayctl monitor --since 1h` shows what has gone";

/// Says on which nodes something that seems absent may be, if there are any whose endpoints are unknown.
pub(super) fn down_nodes(roster: &Roster<'_>) -> Option<String> {
    let is_down = |node: &&Node| node.id != roster.me && roster.view.node(node.id).is_none();
    let down: Vec<_> = roster.intent.nodes.values().filter(is_down).map(|node| &node.hostname).collect();
    (!down.is_empty())
        .then(|| format!("but {} cannot be reached, and the containers there do not count", list(&down)))
}

/// The sender of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sender<'a> {
    /// A container.
    Container {
        /// Its node.
        node: NodeId,
        /// The endpoint that the user has named.
        endpoint: &'a Endpoint,
        /// Its endpoints in other networks.
        others: Vec<&'a Endpoint>,
        /// Those of all these whose interface passes no packets.
        down: Vec<(&'a Endpoint, InterfaceFault)>,
    },
    /// A process of a node.
    Host(NodeId),
    /// A client outside.
    Client(IpAddr),
}

impl<'a> Sender<'a> {
    /// Finds an endpoint by its name, address or id, or else a node, or else takes an address for a client's. A container has its
    /// name in each of its networks, so several endpoints on one node may match: [`Sender::complete`] checks them.
    ///
    /// # Errors
    /// Nothing matches, or endpoints on several nodes do.
    pub fn find(roster: &Roster<'a>, reference: &str) -> Result<Self, ApiError> {
        let address = target::address(reference);
        let select = |is_meant: &dyn Fn(&Endpoint) -> bool| -> Vec<ResolvedEndpoint<'a>> {
            roster.endpoints().filter(|found| is_meant(found.endpoint)).collect()
        };
        let mut found =
            select(&|it| it.name.as_str() == reference || it.addresses().any(|it| Some(it) == address));
        if found.is_empty() {
            found = select(&|it| it.dns_names().next() == Some(reference));
        }
        if found.iter().any(|it| it.owner == roster.me)
            && found.iter().all(|it| it.endpoint.is_joined_by_docker())
        {
            // Docker keeps a container's name unique only on one host.
            found.retain(|it| it.owner == roster.me);
        }
        if found.is_empty() {
            let named =
                roster.intent.nodes.values().find(|node| node.hostname == reference).map(|node| node.id);
            match (named.or_else(|| roster.node_at(address?)), address) {
                (Some(node), _) => return Ok(Self::Host(node)),
                (None, Some(address)) => return client(address),
                (None, None) => {}
            }
            let Roster { me, intent, view, attachments, .. } = *roster;
            found.push(resolve_endpoint(reference, me, intent, view, attachments).map_err(|error| {
                match roster.intent.service(reference) {
                    Ok(service) if service.name.as_str() == reference => ApiError::new(
                        ErrorCode::Invalid,
                        format!("{reference} is a service, and a packet comes from one container"),
                    )
                    .hint(format!("name one of those that `overlayctl service ps {reference}` shows")),
                    _ => match (ApiError::from(error), down_nodes(roster)) {
                        (error, Some(down)) if error.code == ErrorCode::NotFound => {
                            ApiError::new(error.code, format!("{}; {down}", error.error)).hint(DOWN_HINT)
                        }
                        (error, _) => error,
                    },
                }
            })?);
        }
        match found.as_slice() {
            [first, rest @ ..] if rest.iter().all(|other| other.owner == first.owner) => {
                let others = rest.iter().map(|other| other.endpoint).collect();
                Ok(Self::Container { node: first.owner, endpoint: first.endpoint, others, down: Vec::new() })
            }
            _ => Err(ambiguous(roster, found.iter().map(|found| found.endpoint))),
        }
    }

    /// Adds what the container's node knows of its namespace. Without that, the runtime's id of the container must do.
    ///
    /// # Errors
    /// The endpoints that matched belong to different containers.
    pub fn complete(&mut self, roster: &Roster<'a>, inspection: Option<&Inspection>) -> Result<(), ApiError> {
        let Self::Container { node, endpoint, others, down } = self else { return Ok(()) };
        let container = |it: &'a Endpoint| it.container_info.as_ref().map(|info| &info.id);
        let is_sibling = |other: &'a Endpoint| match inspection {
            Some(inspection) => inspection.interfaces.contains_key(&other.id),
            None => container(other).is_some() && container(other) == container(endpoint),
        };
        if !others.iter().all(|other| is_sibling(other)) {
            return Err(ambiguous(roster, others.iter().copied().chain([*endpoint])));
        }
        let on_node = roster.endpoints().filter(|found| found.owner == *node).map(|found| found.endpoint);
        *others = on_node.filter(|other| other.id != endpoint.id && is_sibling(other)).collect();
        let with_fault = |it: &'a Endpoint| Some((it, inspection?.interface_fault(it)?));
        *down = others.iter().copied().chain([*endpoint]).filter_map(with_fault).collect();
        Ok(())
    }

    /// The container's endpoints, the named one first.
    pub(super) fn endpoints(&self) -> Vec<&'a Endpoint> {
        match self {
            Self::Container { endpoint, others, .. } => {
                [*endpoint].into_iter().chain(others.clone()).collect()
            }
            Self::Host(_) | Self::Client(_) => Vec::new(),
        }
    }

    /// The container's networks.
    pub(super) fn networks(&self, roster: &Roster<'a>) -> Vec<&'a Network> {
        self.endpoints().iter().filter_map(|endpoint| roster.intent.networks.get(&endpoint.network)).collect()
    }

    /// Returns the name for messages.
    pub(super) fn name(&self, roster: &Roster<'_>) -> String {
        match self {
            Self::Container { endpoint, .. } => endpoint.name.to_string(),
            Self::Host(node) => roster.intent.hostname(*node),
            Self::Client(address) => address.to_string(),
        }
    }
}

fn client<'a>(address: IpAddr) -> Result<Sender<'a>, ApiError> {
    let is_broadcast = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() || is_broadcast {
        return Err(ApiError::new(
            ErrorCode::Invalid,
            format!("no client outside has the address {address}"),
        )
        .hint("for a process of a node, give the node's host name"));
    }
    Ok(Sender::Client(address))
}

fn ambiguous<'e>(roster: &Roster<'_>, endpoints: impl Iterator<Item = &'e Endpoint>) -> ApiError {
    let full_name = |endpoint: &Endpoint| match roster.intent.networks.get(&endpoint.network) {
        Some(network) => format!("{}/{} ({})", network.name, endpoint.name, endpoint.id.short()),
        None => endpoint.id.short(),
    };
    let names: Vec<_> = endpoints.map(full_name).collect();
    ApiError::new(ErrorCode::Invalid, format!("several containers may be the sender: {}", names.join(", ")))
        .hint("name one as NETWORK/NAME, or by its id")
}
