//! Commands that change services. As in `apply`, all checks come before the first change.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{
    ChosenVips, EndpointId, EndpointMode, Labels, Level, Name, NetworkId, PortRange, Protocol, Publish,
    Seconds, ServiceId, ServiceOptions, Subnet, VIP_LABEL, Vip,
};

use super::error::service::PortUse;
use super::taken::{Taken, ports_of_node};
use super::{
    CreateService, Grants, Intent, IntentError, Reply, ServiceChange, ServiceError, ServiceKey, constraints,
};
use crate::cluster::model::{LabelledFields, Network, Node, Service};

/// The largest number of ports and ranges that a service can publish. There is a limit because each is compared with
/// every other.
pub const MAX_PUBLISHED: usize = 100;

pub(super) fn create(intent: &mut Intent, request: &CreateService) -> Result<Reply, IntentError> {
    intent.check_egress(Some(&request.options.egress), &request.labels)?;
    if let Some(service) = intent.services.get(&request.id) {
        // Ids are random, so this is the same command again: the proposer did not get the first reply and retried.
        return Ok(Reply::Service(service.clone()));
    }
    put(intent, &mut Taken::default(), request)
}

/// Creates a service, or replaces the settings of the one that has its id.
pub(super) fn put(
    intent: &mut Intent,
    taken: &mut Taken,
    request: &CreateService,
) -> Result<Reply, IntentError> {
    let before = intent.services.get(&request.id);
    if before.is_none() {
        check_name(intent, &request.name)?;
    }
    let service = Service {
        id: request.id,
        name: before.map_or(&request.name, |it| &it.name).clone(),
        networks: deduplicated(&request.networks),
        publish: request.publish.clone(),
        options: request.options.clone(),
        vips: before.map(|it| it.vips.clone()).unwrap_or_default(),
        drained: before.map(|it| it.drained.clone()).unwrap_or_default(),
        labels: request.labels.clone(),
        awaited: None,
        takes_aliases: false,
    };
    check_and_store(intent, taken, service)
}

pub(super) fn update(
    intent: &mut Intent,
    id: ServiceId,
    change: &ServiceChange,
) -> Result<Reply, IntentError> {
    let mut service = find(intent, id)?.clone();
    intent.check_egress(change.options.egress.as_ref(), &change.labels_add)?;
    service.networks.retain(|network| !change.networks_rm.contains(network));
    service.networks.extend(&change.networks_add);
    service.networks = deduplicated(&service.networks);
    for (protocol, ports) in &change.publish_rm {
        remove_published(&mut service, *protocol, *ports)?;
    }
    let new = change.publish_add.iter().filter(|new| !service.publish.contains(new));
    service.publish.extend(new.copied().collect::<Vec<Publish>>());
    service.unset(|key| change.labels_add.contains_key(key) || change.labels_rm.iter().any(|it| it == key));
    service.options = change.options_of(&service);
    service.labels.retain(|key, _| !change.labels_rm.contains(key));
    service.labels.extend(change.labels_add.clone());
    for option in LabelledFields::options().filter(|it| (it.is_in)(&change.options)) {
        service.labels.remove(option.label);
    }
    check_and_store(intent, &mut Taken::default(), service)
}

impl ServiceChange {
    /// The options that the service has after this change.
    pub fn options_of(&self, service: &Service) -> ServiceOptions {
        let mut options = service.options.clone().with(self.options.clone());
        options.constraints.retain(|constraint| !self.constraints_rm.contains(constraint));
        options.constraints.extend(self.constraints_add.iter().cloned());
        options
    }
}

pub(super) fn remove(intent: &mut Intent, id: ServiceId) -> Result<Reply, IntentError> {
    find(intent, id)?;
    intent.services.remove(&id);
    intent.version += 1;
    Ok(Reply::Done)
}

pub(super) fn drain(
    intent: &mut Intent,
    id: ServiceId,
    endpoint: EndpointId,
    since: Option<u64>,
) -> Result<Reply, IntentError> {
    let mut service = find(intent, id)?.clone();
    // A repeated drain keeps the first start time, so it does not extend the grace period.
    match since {
        Some(since) => drop(service.drained.entry(endpoint).or_insert(since)),
        None => service.drained.retain(|id, _| ![endpoint, endpoint.random_half()].contains(id)),
    }
    if intent.services.get(&id) != Some(&service) {
        intent.services.insert(id, service.clone());
        intent.version += 1;
    }
    Ok(Reply::Service(service))
}

/// Adds a service of an earlier epoch. It keeps those of its virtual addresses that are still free.
pub(super) fn put_back(intent: &mut Intent, mut service: Service) -> Result<Reply, IntentError> {
    check_name(intent, &service.name)?;
    service.networks = deduplicated(&service.networks);
    service.vips.retain(|Vip { network, address }| {
        let subnet = intent.networks.get(network).and_then(|network| network.subnet_of(*address));
        subnet.is_some_and(|subnet| subnet.is_endpoint(*address))
            && intent.block_of(*network, *address).is_none()
            && !intent.reserved_in(*network).contains(address)
    });
    let is_kept = |address: &IpAddr| service.vips.iter().any(|vip| vip.address == *address);
    if !chosen_vips(intent, &service.options, &service.labels).is_ok_and(|chosen| chosen.iter().all(is_kept))
    {
        service.options.vip = ChosenVips::default();
        service.labels.remove(VIP_LABEL);
    }
    check_and_store(intent, &mut Taken::default(), service)
}

/// Checks that no service publishes a port that the node's agent uses. The service would receive the agent's packets.
pub(super) fn check_node_ports(intent: &Intent, node: &Node) -> Result<(), ServiceError> {
    let keys = ports_of_node(node).map(|(protocol, port, _)| ServiceKey::ports(protocol, port..=port));
    for service in intent.services.with_any(keys) {
        for publish in &service.publish {
            if let Some((protocol, port, purpose)) = port_of_node(node, publish) {
                let hostname = node.hostname.clone();
                let service = service.name.clone();
                return Err(ServiceError::NodePortPublished { protocol, port, purpose, hostname, service });
            }
        }
    }
    Ok(())
}

impl Intent {
    /// The services whose names differ from `name` in case at most.
    pub(super) fn namesakes(&self, name: &str) -> std::vec::IntoIter<&Service> {
        self.services.with(ServiceKey::name(name))
    }

    /// The services in `network`, in the order of their ids.
    pub fn services_in(&self, network: NetworkId) -> std::vec::IntoIter<&Service> {
        self.services.with(ServiceKey::Network(network))
    }

    /// The services that publish one of these ports, in the order of their ids.
    pub fn services_publishing(&self, ports: &[Publish]) -> std::vec::IntoIter<&Service> {
        let keys = ports
            .iter()
            .map(|it| ServiceKey::ports(it.protocol(), it.published().first()..=it.published().last()));
        let near = self.services.with_any(keys);
        Vec::from_iter(near.filter(|it| Publish::first_shared(ports, &it.publish).is_some())).into_iter()
    }

    /// The virtual addresses of all services in `network`.
    pub fn vips_in(&self, network: NetworkId) -> BTreeSet<IpAddr> {
        let address = |(key, _)| if let ServiceKey::Vip(_, address) = key { Some(address) } else { None };
        self.services.search(ServiceKey::vips_in(network)).into_iter().filter_map(address).collect()
    }

    /// The service whose virtual address in `network` is `address`.
    pub fn service_with_vip(&self, network: NetworkId, address: IpAddr) -> Option<&Service> {
        self.services.with(ServiceKey::Vip(network, address)).next()
    }
}

/// Checks a new or changed service, assigns its missing virtual addresses, and stores it.
fn check_and_store(
    intent: &mut Intent,
    taken: &mut Taken,
    mut service: Service,
) -> Result<Reply, IntentError> {
    service.read_labels(intent.level());
    if service.networks.is_empty() {
        return Err(ServiceError::NoNetwork { service: service.name }.into());
    }
    if let Some(unknown) = service.networks.iter().find(|network| !intent.networks.contains_key(network)) {
        return Err(IntentError::NoSuchNetwork { reference: unknown.to_string() });
    }
    for (option, time) in [
        ("--health-interval", service.options.health_interval),
        ("--health-timeout", service.options.health_timeout),
    ] {
        if time == Seconds(0) {
            return Err(ServiceError::NoTime { option: option.to_owned() }.into());
        }
    }
    let count = service.publish.len();
    if count > MAX_PUBLISHED {
        return Err(ServiceError::TooManyPorts { count, max: MAX_PUBLISHED }.into());
    }
    constraints::check_count(&service.options.constraints)?;
    check_ports(intent, taken, &service)?;
    service.vips = vips(intent, taken, &service)?;
    taken.store(intent, &service);
    if intent.services.get(&service.id) != Some(&service) {
        intent.services.insert(service.id, service.clone());
        intent.version += 1;
    }
    Ok(Reply::Service(service))
}

/// Checks that no service has this name yet.
fn check_name(intent: &Intent, name: &Name) -> Result<(), ServiceError> {
    let other = intent.namesakes(name.as_str()).next();
    other.map_or(Ok(()), |other| Err(ServiceError::ServiceExists { name: other.name.clone() }))
}

fn find(intent: &Intent, id: ServiceId) -> Result<&Service, ServiceError> {
    intent.services.get(&id).ok_or_else(|| ServiceError::NoSuchService { reference: id.to_string() })
}

fn deduplicated(networks: &[NetworkId]) -> Vec<NetworkId> {
    let mut seen = BTreeSet::new();
    networks.iter().copied().filter(|network| seen.insert(*network)).collect()
}

fn remove_published(service: &mut Service, protocol: Protocol, ports: PortRange) -> Result<(), ServiceError> {
    let before = service.publish.len();
    service.publish.retain(|publish| (publish.protocol(), publish.published()) != (protocol, ports));
    if service.publish.len() == before {
        return Err(ServiceError::NotPublished { protocol, ports, service: service.name.clone() });
    }
    Ok(())
}

fn check_ports(intent: &Intent, taken: &Taken, service: &Service) -> Result<(), ServiceError> {
    for (index, publish) in service.publish.iter().enumerate() {
        let protocol = publish.protocol();
        if let Some(port) = service.publish[..index].iter().find_map(|other| publish.shared_port(other)) {
            return Err(ServiceError::PortTwice { protocol, port });
        }
        for other in intent.services_publishing(&[*publish]).filter(|other| other.id != service.id) {
            if let Some(port) = other.publish.iter().find_map(|theirs| publish.shared_port(theirs)) {
                return Err(ServiceError::PortPublished { protocol, port, service: other.name.clone() });
            }
        }
        if !taken.is_port_of_a_node(intent, publish) {
            continue;
        }
        for node in intent.nodes.values() {
            if let Some((protocol, port, purpose)) = port_of_node(node, publish) {
                let hostname = node.hostname.clone();
                return Err(ServiceError::PortOfNode { protocol, port, purpose, hostname });
            }
        }
    }
    Ok(())
}

/// The first port of the node's agent that `publish` contains, and its purpose.
fn port_of_node(node: &Node, publish: &Publish) -> Option<(Protocol, u16, PortUse)> {
    ports_of_node(node)
        .find(|(protocol, port, _)| publish.protocol() == *protocol && publish.published().contains(*port))
}

/// The virtual addresses that a user has chosen for a service. Below the fifth level, their label is a user's own.
pub(super) fn chosen_vips(
    intent: &Intent,
    options: &ServiceOptions,
    labels: &Labels,
) -> Result<BTreeSet<IpAddr>, ServiceError> {
    if intent.level() < Level::FIFTH {
        return Ok(BTreeSet::new());
    }
    let label = labels.get(VIP_LABEL).filter(|_| options.vip.0.is_empty());
    let chosen = label.map_or_else(|| Ok(options.vip.clone()), |list| ChosenVips::of_list(list));
    chosen.map(|it| it.0).map_err(|error| ServiceError::InvalidVip { what: error.to_string() })
}

/// Checks that a service can have the address that a user has chosen in this subnet.
fn check_vip(
    intent: &Intent,
    service: &Service,
    (network, subnet): (&Network, &Subnet),
    address: IpAddr,
) -> Result<IpAddr, ServiceError> {
    if let Some(other) = intent.service_with_vip(network.id, address).filter(|other| other.id != service.id) {
        return Err(ServiceError::AddressIsVip {
            address,
            network: network.name.clone(),
            service: other.name.clone(),
        });
    }
    let shared = intent.check_not_shared(network, address).err().map(|_| "a shared address".to_owned());
    let Some(owner) = shared.or_else(|| intent.why_not_reservable(network.id, subnet, address)) else {
        return Ok(address);
    };
    let free = intent.free_ranges(network, subnet);
    Err(ServiceError::VipTaken { address, network: network.name.clone(), owner, free })
}

/// Chooses the service's virtual addresses, one in each subnet of its networks. Existing addresses stay, unless a user has chosen
/// others.
fn vips(intent: &Intent, taken: &mut Taken, service: &Service) -> Result<Vec<Vip>, ServiceError> {
    let chosen = chosen_vips(intent, &service.options, &service.labels)?;
    let mut vips = Vec::new();
    let networks = service.networks.iter().filter(|_| service.options.endpoint_mode == EndpointMode::Vip);
    for network in networks.filter_map(|id| intent.networks.get(id)) {
        let no_grants = Grants::default();
        let grants = intent.grants.get(&network.id).unwrap_or(&no_grants);
        for subnet in &network.subnets {
            let kept = service.vips_in(network.id).find(|address| subnet.net.contains(address));
            let wanted = chosen.iter().find(|address| subnet.net.contains(*address));
            let wanted =
                wanted.map(|address| check_vip(intent, service, (network, subnet), *address)).transpose()?;
            let address = wanted
                .or(kept)
                .or_else(|| taken.free_vip(intent, network.id, subnet, grants))
                .ok_or_else(|| ServiceError::NoVipLeft {
                    subnet: subnet.net,
                    network: network.name.clone(),
                    service: service.name.clone(),
                })?;
            vips.push(Vip { network: network.id, address });
        }
    }
    let Some(unused) = chosen.iter().find(|address| vips.iter().all(|vip| vip.address != **address)) else {
        return Ok(vips);
    };
    let what = match service.options.endpoint_mode {
        EndpointMode::Dnsrr => {
            format!("a service with the endpoint mode dnsrr has no virtual address such as {unused}")
        }
        EndpointMode::Vip => {
            format!("{unused} is in no subnet of the networks of {}, or is the second in one", service.name)
        }
    };
    Err(ServiceError::InvalidVip { what })
}
