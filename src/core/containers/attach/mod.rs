//! The decision how to attach an endpoint: all checks of `endpoint attach`, and the choice of values that the user left
//! out. This module changes nothing. The agent first stores the resulting [`Attachment`], and then the reconciler
//! creates the devices.

mod error;
mod missing;
mod names;
mod resolve;
mod unused_grants;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{
    Availability, CONTAINER_LABEL, ContainerInfo, Endpoint, EndpointId, HOST_LABEL, MacAddr, NetworkId,
    NodeId, Publish, PublishMode, ServiceDeclaration, ServiceMembership, Subnet, by_family, check_ifname,
};

use self::names::Names;
use super::quarantine::Quarantine;
use crate::cluster::facts::View;
use crate::cluster::intent::{Command, GrantBlock, GrantMac, Grants, Intent, IntentError};
use crate::cluster::model::{Attachment, NetnsRef, Network, Node};
use crate::cluster::shared::SharedMap;
use crate::services::declared::Members;
use crate::services::health;

pub use error::AttachError;
pub use missing::{is_replaced, replaces};
pub use resolve::{ResolvedEndpoint, resolve_backend, resolve_endpoint};
pub use unused_grants::{UnusedGrants, forget_drain, reclaim};

/// The state that the decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct AttachContext<'a> {
    /// This node's id.
    pub me: NodeId,
    /// The cluster's state as users configured it.
    pub intent: &'a Intent,
    /// The facts of all nodes that are alive. The endpoints of this node are taken from `attachments` instead.
    pub view: &'a View,
    /// This node's endpoints.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    /// This node's missing endpoints, whose namespace does not exist at the moment. They keep their names and
    /// addresses.
    pub missing: &'a SharedMap<EndpointId, Attachment>,
    /// Whether the request is for an endpoint that was missing.
    pub comes_back: bool,
    /// The names of the interfaces inside the namespace.
    pub ifnames_taken: &'a BTreeSet<String>,
    /// The time since the Unix epoch.
    pub now: Duration,
    /// The addresses that this node is returning to the managers: [`UnusedGrants::pending`].
    pub released: &'a BTreeSet<(NetworkId, IpAddr)>,
    /// The addresses under which other nodes may still know a former container.
    pub quarantine: &'a Quarantine,
    /// The subnets in which the managers have given this request no further address. There it takes one out of the quarantine.
    pub exhausted: &'a BTreeSet<IpNet>,
}

/// Random bits that the caller draws for each endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Random {
    /// The random half of the endpoint's id. These bits also determine where the search for a free address starts.
    pub id: [u8; 16],
    /// The MAC address, if the user gives none and none can be derived from the IP address.
    pub mac: [u8; 6],
}

/// The result of [`plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one for each request, and the large one is the usual one"
)]
pub enum AttachDecision {
    /// The endpoint can be attached like this.
    Ready(Attachment),
    /// This node needs a grant for an address. The caller sends the command to the managers, and then calls [`plan`]
    /// again with the new state.
    NeedsGrant(Command),
}

/// Decides how to attach the network namespace `netns`, which is the one that `request` names.
///
/// # Errors
/// Returns the reason why the endpoint can't be attached.
pub fn plan(
    request: &overlay_api::EndpointAttach,
    netns: NetnsRef,
    context: &AttachContext<'_>,
    random: Random,
) -> Result<AttachDecision, AttachError> {
    let network = context.intent.network(&request.network)?;
    // Endpoints that this node has already may come back, and reserve their addresses until then.
    let keeps_address = netns.is_reservation() && (request.ip.is_some() || request.ip6.is_some());
    if !keeps_address {
        context.intent.check_in_network(context.me, network).map_err(IntentError::from)?;
    }
    let service = context.membership(network, request)?;
    let siblings = Vec::from_iter(context.attachments.values().filter(|it| it.netns.id == netns.id));
    let is_requested = |it: &&Attachment| is_as_requested(it, network, request, service.as_ref());
    if let Some(attachment) = siblings.iter().copied().find(is_requested) {
        return Ok(AttachDecision::Ready(attachment.clone()));
    }
    let is_exposure = |it: &&Attachment| it.netns == netns && it.endpoint.network == network.id;
    if netns.is_host()
        && let Some(mut attachment) = siblings.iter().copied().find(is_exposure).cloned()
    {
        attachment.endpoint.labels.clone_from(&request.labels);
        return Ok(AttachDecision::Ready(attachment));
    }
    if !context.comes_back && !keeps_address && !request.labels.contains_key(HOST_LABEL) {
        context.check_node()?;
    }
    context.check_netns(network, &siblings)?;
    let Names { name, aliases, container_info } = context.names(network, request)?;
    context.check_ports(network, request, &netns)?;
    let ifname = context.ifname(request, &netns, &siblings)?;

    let mut addresses = Vec::new();
    let wanted = [request.ip.map(IpAddr::V4), request.ip6.map(IpAddr::V6)];
    for address in wanted.into_iter().flatten() {
        context.check_address(network, address)?;
    }
    if let Some(mac) = request.mac {
        context.check_mac(network, mac, network.primary_address(wanted.into_iter().flatten()))?;
    }
    for subnet in &network.subnets {
        let wanted = wanted.into_iter().flatten().find(|address| subnet.net.contains(address));
        match context.address(network, subnet, wanted, random.id) {
            Ok(address) => addresses.push(address),
            Err(needed) => return Ok(AttachDecision::NeedsGrant(Command::GrantBlock(needed))),
        }
    }
    let primary = network.primary_address(addresses.iter().copied()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let derived_mac = network.derived_mac(primary);
    let mac = request.mac.or(derived_mac).unwrap_or(MacAddr::locally_administered(random.mac));
    if derived_mac != Some(mac) && !context.is_granted(network, mac.link_local().into()) {
        let needed = GrantMac { network: network.id, node: context.me, mac };
        return Ok(AttachDecision::NeedsGrant(Command::GrantMac(needed)));
    }
    let (ip4, ip6) = by_family(&addresses);
    let endpoint = Endpoint {
        id: EndpointId::new(random.id, network.id, primary),
        network: network.id,
        name,
        mac,
        ip4,
        ip6,
        aliases,
        labels: request.labels.clone(),
        forward: request.forward,
        service,
        container_info,
    };
    Ok(AttachDecision::Ready(Attachment {
        endpoint,
        netns,
        ifname,
        ports: host_ports(request),
        awaits_handover: request.handover,
        default_route: request.default_route.clone(),
        lease: None,
    }))
}

/// Whether an identical request has already created an endpoint of the namespace. A script that runs at each boot repeats its
/// request, although the endpoint has already come back with its namespace.
fn is_as_requested(
    attachment: &Attachment,
    network: &Network,
    request: &overlay_api::EndpointAttach,
    service: Option<&ServiceMembership>,
) -> bool {
    let endpoint = &attachment.endpoint;
    endpoint.network == network.id
        && endpoint.name == request.name
        && request.ip.is_none_or(|address| endpoint.ip4 == Some(address))
        && request.ip6.is_none_or(|address| endpoint.ip6 == Some(address))
        && request.mac.is_none_or(|mac| endpoint.mac == mac)
        && request.ifname.as_ref().is_none_or(|ifname| attachment.ifname == *ifname)
        && endpoint.aliases == request.aliases
        && endpoint.labels == request.labels
        && endpoint.forward == request.forward
        && attachment.ports == host_ports(request)
        && endpoint.service.as_ref().map(|it| (&it.service, it.weight))
            == service.map(|it| (&it.service, it.weight))
}

/// The first interface name with this prefix and a number that is not taken.
pub(super) fn first_free(prefix: &str, taken: &BTreeSet<&String>) -> String {
    // There are more candidates than names in use, so one of them is free.
    let mut names = (0..=taken.len()).map(|number| format!("{prefix}{number}"));
    names.find(|name| !taken.contains(name)).unwrap_or_default()
}

/// The ports of this host that the request asks for.
fn host_ports(request: &overlay_api::EndpointAttach) -> Vec<Publish> {
    request.publish.iter().map(|port| port.in_mode(PublishMode::Host)).collect()
}

/// Decides how an endpoint of this node is after a change of its names or its service. The context is without this endpoint.
///
/// # Errors
/// Returns the reason why it can't be changed.
pub fn update(
    attachment: &Attachment,
    change: &overlay_api::EndpointUpdate,
    context: &AttachContext<'_>,
) -> Result<Attachment, AttachError> {
    let mut attachment = attachment.clone();
    attachment.awaits_handover &= !change.handed_over;
    let endpoint = &mut attachment.endpoint;
    let unready = |endpoint: &Endpoint| endpoint.container_info.as_ref().and_then(ContainerInfo::unready);
    let unready_before = unready(endpoint);
    let network = context.intent.network(&endpoint.network.to_string())?;
    let name = change.name.as_ref().unwrap_or(&endpoint.name).clone();
    let request = overlay_api::EndpointAttach {
        aliases: change.aliases.as_ref().unwrap_or(&endpoint.aliases).clone(),
        labels: endpoint.labels.clone(),
        service: change.service.clone().filter(|service| !service.is_empty()),
        container_info: change.container_info.as_ref().or(endpoint.container_info.as_ref()).cloned(),
        ..overlay_api::EndpointAttach::new("", "", name)
    };
    let Names { name, aliases, container_info } = context.names(network, &request)?;
    endpoint.name = name;
    endpoint.aliases = aliases;
    endpoint.container_info = container_info;
    if change.service.is_some() {
        let service = context.membership(network, &request)?;
        let is_same =
            |old: &ServiceMembership| service.as_ref().is_some_and(|new| new.service == old.service);
        // A backend that stays one keeps its health.
        if !endpoint.service.as_ref().is_some_and(is_same) {
            endpoint.service = service;
        }
    }
    if unready(endpoint) != unready_before
        && let Some(membership) = &mut endpoint.service
    {
        let service = context.intent.service_named(&membership.service);
        membership.health = health::before_checks(service, endpoint.container_info.as_ref(), context.now);
    }
    Ok(attachment)
}

/// The declaration in a change, if the endpoint is not yet a backend of the service as declared.
pub fn new_declaration<'a>(
    endpoint: &Endpoint,
    change: &'a overlay_api::EndpointUpdate,
) -> Option<&'a ServiceDeclaration> {
    let declaration = change.container_info.as_ref()?.declaration.as_ref()?;
    (endpoint.service.is_none() || endpoint.declaration() != Some(declaration)).then_some(declaration)
}

impl<'a> AttachContext<'a> {
    fn in_network(&self, network: &Network) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
        let id = network.id;
        let missing = self.missing.values().map(|attachment| (self.me, &attachment.endpoint));
        let all = self.view.endpoints_with(self.me, self.attachments).chain(missing);
        all.filter(move |(_, endpoint)| endpoint.network == id)
    }

    /// Checks that this node takes new endpoints.
    pub(super) fn check_node(&self) -> Result<(), AttachError> {
        match self.intent.nodes.get(&self.me) {
            Some(Node { hostname, availability, .. }) if *availability != Availability::Active => {
                Err(AttachError::NodeUnavailable { hostname: hostname.clone(), availability: *availability })
            }
            _ => Ok(()),
        }
    }

    /// Returns the endpoint's membership in the service that the request names.
    fn membership(
        &self,
        network: &Network,
        request: &overlay_api::EndpointAttach,
    ) -> Result<Option<ServiceMembership>, AttachError> {
        let Some(reference) = &request.service else {
            return if request.weight.is_some() { Err(AttachError::WeightWithoutService) } else { Ok(None) };
        };
        let service = self.intent.service(reference).map_err(IntentError::from)?;
        if !service.networks.contains(&network.id) {
            let networks = service.networks.iter().filter_map(|id| self.intent.networks.get(id));
            return Err(AttachError::NotInService {
                network: network.name.clone(),
                service: service.name.clone(),
                networks: networks.map(|network| network.name.clone()).collect(),
            });
        }
        self.intent.check_in_service(self.me, service).map_err(IntentError::from)?;
        let weight = request.weight.unwrap_or_default();
        let health = health::before_checks(Some(service), request.container_info.as_ref(), self.now);
        Ok(Some(ServiceMembership { health, ..ServiceMembership::new(service.name.clone(), weight) }))
    }

    /// Checks that the namespace has no endpoint yet in this network or in one with overlapping subnets. With two such
    /// interfaces, its routing would be ambiguous.
    fn check_netns(&self, network: &Network, siblings: &[&Attachment]) -> Result<(), AttachError> {
        for attachment in siblings {
            let endpoint = attachment.endpoint.name.clone();
            if attachment.endpoint.network == network.id {
                return Err(AttachError::AlreadyAttached { endpoint, network: network.name.clone() });
            }
            let other = self.intent.networks.get(&attachment.endpoint.network);
            if let Some(other) = other.filter(|other| other.overlaps(network)) {
                return Err(AttachError::NetworksOverlap {
                    endpoint,
                    network: network.name.clone(),
                    other: other.name.clone(),
                });
            }
        }
        Ok(())
    }

    /// Returns the requested interface name, or the first free one of `eth0`, `eth1`, … Names of interfaces that the
    /// reconciler has not created yet are not free. In Docker's containers they are `ovl0` and so on: Docker takes `eth0` for an
    /// interface of its own, without a look at others.
    fn ifname(
        &self,
        request: &overlay_api::EndpointAttach,
        netns: &NetnsRef,
        siblings: &[&Attachment],
    ) -> Result<String, AttachError> {
        let taken = BTreeSet::from_iter(siblings.iter().map(|it| &it.ifname).chain(self.ifnames_taken));
        if let Some(name) = &request.ifname {
            check_ifname(name).map_err(|invalid| AttachError::InterfaceName { what: invalid.to_string() })?;
            if taken.contains(name) {
                return Err(AttachError::InterfaceTaken { name: name.clone(), netns: netns.path.clone() });
            }
            return Ok(name.clone());
        }
        let prefix = if request.labels.contains_key(CONTAINER_LABEL) { "ovl" } else { "eth" };
        Ok(first_free(prefix, &taken))
    }

    /// Checks that nobody else has the ports of this host that the endpoint wants: those in the request, or those that its
    /// service opens only where it has backends.
    fn check_ports(
        &self,
        network: &Network,
        request: &overlay_api::EndpointAttach,
        netns: &NetnsRef,
    ) -> Result<(), AttachError> {
        let mut wanted = host_ports(request);
        if let Some(reference) = &request.service {
            let service = self.intent.service(reference).map_err(IntentError::from)?;
            if !wanted.is_empty() {
                return Err(AttachError::PortsOfBackend { service: service.name.clone() });
            }
            wanted.extend(service.publish.iter().filter(|port| port.mode() == PublishMode::Host));
        } else if network.options.internal && !wanted.is_empty() {
            return Err(AttachError::PortsOfInternal { network: network.name.clone() });
        } else if !wanted.is_empty() {
            let members = Members::of(self.intent, self.view.endpoints_with(self.me, self.attachments));
            for service in self.intent.services_publishing(&wanted) {
                if let Some(port) = Publish::first_shared(&wanted, &members.open_ports(service)) {
                    return Err(AttachError::PortPublished { port, service: service.name.clone() });
                }
            }
        }
        // A container may want a port in each of its networks.
        let others = self.attachments.values().chain(self.missing.values());
        let mut others = others.take_while(|_| !wanted.is_empty()).filter(|other| other.netns.id != netns.id);
        let taken = others.find_map(|other| {
            let port = Publish::first_shared(&wanted, &other.ports)?;
            Some(AttachError::PortTaken { port, endpoint: other.endpoint.name.clone() })
        });
        taken.map_or(Ok(()), Err)
    }

    /// Checks that the user may choose this MAC address. `primary` is the endpoint's primary address, if the user chose
    /// it too.
    fn check_mac(&self, network: &Network, mac: MacAddr, primary: Option<IpAddr>) -> Result<(), AttachError> {
        if let Some((owner, endpoint)) = self.in_network(network).find(|(_, endpoint)| endpoint.mac == mac) {
            return Err(AttachError::MacTaken {
                mac,
                network: network.name.clone(),
                endpoint: endpoint.name.clone(),
                hostname: self.intent.hostname(owner),
            });
        }
        if primary.and_then(|primary| network.derived_mac(primary)) == Some(mac) {
            return Ok(());
        }
        self.check_released(network, mac.link_local().into())?;
        Ok(self.intent.check_mac(network, mac, self.me)?)
    }

    /// Checks that this node is not returning the address to the managers. If it is, the address may already belong to
    /// another node.
    fn check_released(&self, network: &Network, address: IpAddr) -> Result<(), AttachError> {
        if self.released.contains(&(network.id, address)) {
            return Err(AttachError::AddressReleased { address, network: network.name.clone() });
        }
        Ok(())
    }

    /// Checks that the user may choose this address.
    fn check_address(&self, network: &Network, address: IpAddr) -> Result<(), AttachError> {
        let of_family = |subnet: &&Subnet| subnet.net.network().is_ipv4() == address.is_ipv4();
        let Some(subnet) = network.subnets.iter().find(of_family) else {
            return Err(AttachError::NoSuchFamily { address, network: network.name.clone() });
        };
        if let Some((owner, endpoint)) =
            self.in_network(network).find(|(_, endpoint)| endpoint.addresses().any(|used| used == address))
        {
            return Err(AttachError::AddressTaken {
                address,
                network: network.name.clone(),
                endpoint: endpoint.name.clone(),
                hostname: self.intent.hostname(owner),
            });
        }
        self.check_released(network, address)?;
        Ok(self.intent.check_address(network, subnet, address, self.me)?)
    }

    /// Returns the endpoint's address in the subnet, or the request for the grant that it needs.
    fn address(
        &self,
        network: &Network,
        subnet: &Subnet,
        wanted: Option<IpAddr>,
        random: [u8; 16],
    ) -> Result<IpAddr, GrantBlock> {
        let address = match wanted {
            Some(address) => self.is_granted(network, address).then_some(address),
            None => self.pick(network, subnet, random),
        };
        address.ok_or(GrantBlock { network: network.id, node: self.me, subnet: subnet.net, address: wanted })
    }

    fn is_granted(&self, network: &Network, address: IpAddr) -> bool {
        self.intent.block_of(network.id, address).is_some_and(|block| block.node == self.me)
    }

    fn pick(&self, network: &Network, subnet: &Subnet, random: [u8; 16]) -> Option<IpAddr> {
        let grants: &Grants = self.intent.grants.get(&network.id)?;
        let released = self.released.iter().filter(|(id, _)| *id == network.id).map(|(_, address)| *address);
        let used = self.in_network(network).flat_map(|(_, endpoint)| endpoint.addresses());
        let used = Vec::from_iter(used.chain(released));
        let quarantined = || self.quarantine.addresses_in(network.id);
        let avoided = quarantined().map(|(address, _)| address).chain(used.iter().copied());
        let clean = grants.pick(self.me, subnet, avoided, random);
        if clean.is_some() || !self.exhausted.contains(&subnet.net) {
            return clean;
        }
        let used = BTreeSet::from_iter(used);
        let is_free = |address: IpAddr| {
            subnet.net.contains(&address) && self.is_granted(network, address) && !used.contains(&address)
        };
        let oldest = quarantined().filter(|(address, _)| is_free(*address)).min_by_key(|(_, left)| *left);
        oldest.map(|(address, _)| address)
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod service_tests;
