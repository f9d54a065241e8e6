//! The packet of a trace, what it is meant for, and the nodes that may see it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{NodeId, Protocol, Publish};
use overlay_api::{ApiError, ErrorCode};

use super::evidence::{FIRST_PROBE_PORT, Probe, ProbeSource};
use super::report::Report;
use super::sender::Sender;
use super::target::{Host, Target};
use crate::cluster::model::{Network, Service};
use crate::containers::attach::ResolvedEndpoint;
use crate::services::backends::is_published;

/// What a trace sends, and where.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The packet.
    pub probe: Probe,
    /// The node that sends it.
    pub node: NodeId,
    /// Where on that node it starts.
    pub source: ProbeSource,
    pub(super) goal: Goal<'a>,
    /// The endpoints that may get it.
    pub(super) receivers: Vec<ResolvedEndpoint<'a>>,
}

/// What a probe's destination is, by the intent and the facts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal<'a> {
    Endpoint,
    Vip(&'a Service),
    /// An address in one of the sender's networks that nobody has, or the gateway's.
    Nobody(&'a Network),
    /// A port of a node, and the service that publishes it.
    Node(NodeId, Option<(&'a Service, &'a Publish)>),
    Outside,
}

impl<'a> Plan<'a> {
    /// The nodes whose programs may see the packet, and whose agents may answer.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let ingress = match self.goal {
            Goal::Node(node, _) => Some(node),
            _ => None,
        };
        self.receivers.iter().map(|receiver| receiver.owner).chain(ingress).chain([self.node]).collect()
    }

    /// The service that the packet is for.
    pub(super) const fn service(&self) -> Option<&'a Service> {
        match self.goal {
            Goal::Vip(service) | Goal::Node(_, Some((service, _))) => Some(service),
            _ => None,
        }
    }

    /// The addresses and ports at which a receiver may get the packet. An IPv6 client of a published port is translated if need be.
    pub(super) fn arrivals_at(&self, receiver: &ResolvedEndpoint<'_>) -> impl Iterator<Item = SocketAddr> {
        let to = self.probe.to;
        let (port, is_published) = match self.goal {
            Goal::Node(_, Some((_, publish))) => (publish.target_of(to.port()), true),
            _ => (Some(to.port()), false),
        };
        let fits = move |own: &IpAddr| own.is_ipv4() == to.is_ipv4() || is_published && own.is_ipv4();
        receiver.endpoint.addresses().filter(fits).filter_map(move |own| Some(SocketAddr::new(own, port?)))
    }
}

impl<'a> Report<'a> {
    /// The node that a target stands for, and the client, if the node advertises an address of another family than the client's.
    /// Only that node knows its other addresses.
    pub fn node_of_other_family(&self, target: &Target) -> Option<(NodeId, IpAddr)> {
        let Sender::Client(client) = self.sender else { return None };
        let (address, _) = self.address_of(target).ok()?;
        let is_named = !matches!(target.host, Host::Address(_));
        Some((
            self.roster.node_at(address).filter(|_| is_named && address.is_ipv4() != client.is_ipv4())?,
            client,
        ))
    }

    /// Plans the packet. `looked_up` is the address of the target's name, if the sender has looked it up.
    ///
    /// # Errors
    /// The sender cannot ask for such a target.
    pub fn plan(
        &self,
        target: &Target,
        looked_up: Option<IpAddr>,
        random: u16,
    ) -> Result<Plan<'a>, ApiError> {
        let (address, port) = match looked_up {
            Some(address) => (address, target.port),
            None => self.address_of(target)?,
        };
        let (asked, address) = self.other_address.map_or((None, address), |(node, own)| (Some(node), own));
        let roster = self.roster;
        let networks = self.sender.networks(self.roster);
        let network = networks.into_iter().find(|network| network.subnet_of(address).is_some());
        self.check_followable(network, address)?;
        let sharing = network.and_then(|network| roster.sharing(network, address));
        let endpoint = network.and_then(|network| roster.endpoint_at(network.id, address));
        let vip = network.and_then(|network| roster.service_at(network.id, address));
        // A virtual address answers pings by itself, which proves little.
        let port = port.or_else(|| vip?.publish.first().map(|it| (it.protocol(), it.targets().first())));
        let to = SocketAddr::new(address, port.map_or(0, |(_, port)| port));
        let published = port.and_then(|(protocol, _)| roster.publisher(protocol, to));
        let ingress = asked.or(roster.node_at(address)).or_else(|| self.node_for_floating(address));
        let goal = match (network, vip, ingress, &self.sender) {
            (_, Some(service), ..) => Goal::Vip(service),
            (Some(_), ..) if endpoint.is_some() || sharing.is_some() => Goal::Endpoint,
            (Some(network), ..) => Goal::Nobody(network),
            (_, _, Some(node), _) => Goal::Node(node, published),
            // A node has further addresses than the one that it advertises.
            (.., Sender::Client(_)) => Goal::Node(roster.me, published),
            (.., Sender::Host(node)) if address.is_loopback() => Goal::Node(*node, published),
            _ => Goal::Outside,
        };
        let (node, source) = match (&self.sender, goal) {
            (Sender::Container { node, endpoint, .. }, _) => (*node, ProbeSource::Endpoint(endpoint.id)),
            (Sender::Host(node), _) => (*node, ProbeSource::Host),
            (Sender::Client(client), Goal::Node(node, _)) => (node, ProbeSource::Client(*client)),
            (Sender::Client(client), _) => (roster.me, ProbeSource::Client(*client)),
        };
        self.check_outsider(address, port)?;
        let is_receiver = |found: &ResolvedEndpoint<'_>| match sharing.map_or(goal, Goal::Vip) {
            Goal::Vip(service) => {
                service.is_backend(found.endpoint)
                    && network.is_some_and(|it| it.id == found.endpoint.network)
            }
            Goal::Node(_, Some((service, _))) => {
                service.is_backend(found.endpoint) && is_published(roster.intent, service, found.endpoint)
            }
            _ => Some(*found) == endpoint,
        };
        let own_port = FIRST_PROBE_PORT + random % (u16::MAX - FIRST_PROBE_PORT);
        let own_port = own_port + u16::from(own_port == to.port());
        let probe = Probe { protocol: port.map(|(protocol, _)| protocol), port: own_port, to };
        Ok(Plan { probe, node, source, goal, receivers: roster.endpoints().filter(is_receiver).collect() })
    }

    /// Refuses what a trace would judge wrongly.
    fn check_followable(&self, network: Option<&Network>, address: IpAddr) -> Result<(), ApiError> {
        let roster = self.roster;
        let is_exposed = |resolved: ResolvedEndpoint<'_>| {
            resolved.endpoint.is_of_host()
                && roster
                    .intent
                    .networks
                    .get(&resolved.endpoint.network)
                    .is_some_and(|it| it.subnet_of(address).is_some())
        };
        let (cause, hint) = match self.sender {
            _ if network.is_some_and(|it| it.is_broadcast(address)) => (
                "a trace follows no broadcast",
                "give the name of one receiver; `overlayctl capture` shows what arrives there",
            ),
            Sender::Client(_) if roster.endpoints().any(is_exposed) => (
                "a trace does not follow other machines into an exposed network",
                "containers see such a machine as the exposing node, so give that node's name as the source",
            ),
            _ => return Ok(()),
        };
        Err(ApiError::new(ErrorCode::Invalid, cause).hint(hint))
    }

    /// The address and port of a target that needs no lookup. For a sender outside of the overlay, a service stands for its
    /// published port on this node.
    fn address_of(&self, target: &Target) -> Result<(IpAddr, Option<(Protocol, u16)>), ApiError> {
        let intent = self.roster.intent;
        let address_of = |node| {
            let unknown = || ApiError::new(ErrorCode::Unavailable, "this node is not a member any more");
            intent.nodes.get(&node).map(|node| node.addr).ok_or_else(unknown)
        };
        let port = match &target.host {
            Host::Address(address) => return Ok((*address, target.port)),
            Host::ThisNode => target.port,
            Host::Name(name) => {
                if let Some(node) = intent.nodes.values().find(|node| node.hostname == *name) {
                    return Ok((node.addr, target.port));
                }
                Some(self.published_port(name, target.port)?)
            }
        };
        let own = address_of(self.roster.me)?;
        let published =
            port.and_then(|(protocol, port)| self.roster.publisher(protocol, SocketAddr::new(own, port)));
        let bound = published.and_then(|(_, publish)| publish.address()).filter(|it| !it.is_loopback());
        Ok((bound.unwrap_or(own), port))
    }

    fn published_port(
        &self,
        name: &str,
        wanted: Option<(Protocol, u16)>,
    ) -> Result<(Protocol, u16), ApiError> {
        let Some(service) = self.roster.intent.services.values().find(|it| it.name.as_str() == name) else {
            return Err(ApiError::new(
                ErrorCode::NotFound,
                format!("{name} is neither a node nor a service"),
            )
            .hint(format!(
                "{} is no endpoint, so it reaches only published ports: give NODE:PORT or :PORT",
                self.from
            )));
        };
        let find = |publish: &Publish| match wanted {
            None => Some((publish.protocol(), publish.published().first())),
            Some((protocol, port)) => (publish.protocol() == protocol && publish.published().contains(port))
                .then_some((protocol, port)),
        };
        service.publish.iter().find_map(find).ok_or_else(|| {
            let port = wanted.map_or("any port".to_owned(), |(protocol, port)| format!("{port}/{protocol}"));
            ApiError::new(ErrorCode::Invalid, format!("the service {name} does not publish {port}"))
                .hint("`overlayctl service ls` shows the published ports")
        })
    }

    /// Checks that published ports would take the made-up packet of an outside client.
    fn check_outsider(&self, to: IpAddr, port: Option<(Protocol, u16)>) -> Result<(), ApiError> {
        let Sender::Client(client) = self.sender else { return Ok(()) };
        let invalid = |cause: String, hint: &str| Err(ApiError::new(ErrorCode::Invalid, cause).hint(hint));
        if port.is_none() {
            let cause = format!(
                "no endpoint has the address {client}, and a client outside reaches only published ports"
            );
            return invalid(cause, "give NODE:PORT or :PORT");
        }
        if client.is_ipv4() != to.is_ipv4() {
            let cause = format!("{client} and {to} are of different address families");
            return invalid(cause, "give the address of this node that the client asks, and the port");
        }
        Ok(())
    }
}
