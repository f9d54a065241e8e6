//! The rules by which a name leads to addresses, and an address to names.

use std::collections::BTreeSet;
use std::iter;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointMode, NetworkId, NodeId, Preference, Protocol};

use super::asker::{Asker, NameSource, Scope, project_of};
use super::directory::Directory;
use crate::cluster::facts::Presence;
use crate::cluster::model::Service;
use crate::services::backends::is_running;
use crate::services::outliers::Ejection;
use crate::services::preference::keep_preferred;
use crate::services::stand_in;
use crate::services::status::BackendStatus;

/// The prefix of a service's name, or of an alias, that leads to the containers behind it.
const TASKS: &str = "tasks.";

/// The parents of the names that lead to the ports of services (RFC 2782).
const PROTOCOLS: [&str; 2] = ["_tcp", "_udp"];

/// The endpoints and services that have an address.
#[derive(Debug, PartialEq, Eq)]
pub enum Owners {
    /// Their names, which end with the network's. There are none if nothing has the address.
    Names(Vec<String>),
    /// The address is outside of the container's networks.
    Outside,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// The name of the host that serves it.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// An endpoint that a name may lead to.
struct Candidate<'a> {
    node: NodeId,
    endpoint: &'a Endpoint,
    status: BackendStatus,
}

/// Whose names a search finds.
#[derive(Clone, Copy)]
enum Reach<'a> {
    /// Those of a project's containers, and of the services that have such a backend.
    Project(&'a str),
    /// Those that no project has.
    Common,
    All,
}

/// The network that a search looks into, and whose names it finds there.
type Area<'a> = (NetworkId, Reach<'a>);

impl Reach<'_> {
    fn has(self, endpoint: &Endpoint) -> bool {
        match self {
            Self::Project(project) => project_of(endpoint) == Some(project),
            Self::Common => project_of(endpoint).is_none(),
            Self::All => true,
        }
    }
}

impl Directory {
    /// Returns the addresses that `name` leads to, in no particular order, or `None` if nothing has this name. The asker's own
    /// project comes first, and then the first of its networks. A wildcard counts only if nothing has the name itself.
    pub fn addresses(&self, asker: &Asker, name: &str) -> Option<Vec<IpAddr>> {
        let exactly = |scope: &Scope, name: &str, reach| match &scope.source {
            NameSource::Cluster(network) => self.addresses_in((*network, reach), name, asker),
            NameSource::Bridge(names) => names.get(name).cloned(),
        };
        let by_wildcard = |scope: &Scope, name: &str, reach| {
            name.match_indices('.').find_map(|(dot, _)| exactly(scope, &format!("*{}", &name[dot..]), reach))
        };
        let own = asker.project.as_deref().map(Reach::Project);
        // No stranger gets the clients of a project's service while that has no container.
        let rest = iter::once_with(|| if self.is_deployed(asker, name) { Reach::Common } else { Reach::All });
        let mut reaches = own.into_iter().chain(rest);
        let found =
            reaches.clone().find_map(|reach| asker.search(name, |scope, name| exactly(scope, name, reach)));
        found.or_else(|| {
            reaches.find_map(|reach| asker.search(name, |scope, name| by_wildcard(scope, name, reach)))
        })
    }

    /// Whether `overlayctl compose` has deployed a service of this name in the asker's project.
    fn is_deployed(&self, asker: &Asker, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let hosts = self.intent.project_table.hosts.values();
        let footprints =
            hosts.filter_map(|host| host.projects.get(asker.project.as_ref()?)?.footprint.as_ref());
        footprints
            .flat_map(|it| &it.services)
            .any(|it| it.eq_ignore_ascii_case(name.trim_start_matches(TASKS)))
    }

    fn named_within(&self, (network, reach): Area<'_>, name: &str) -> Vec<(NodeId, &Endpoint)> {
        self.named(network, name).into_iter().filter(|(_, endpoint)| reach.has(endpoint)).collect()
    }

    fn service_within(&self, (network, reach): Area<'_>, name: &str) -> Option<&Service> {
        self.service(network, name).filter(|service| match reach {
            Reach::Project(_) => {
                self.backends(network, service).iter().any(|(_, endpoint)| reach.has(endpoint))
            }
            Reach::Common => self.backends(network, service).iter().all(|(_, endpoint)| reach.has(endpoint)),
            Reach::All => true,
        })
    }

    /// Returns the ports that the service `name` publishes for `protocol`, with the name of the host that serves each.
    /// This host is the service itself, or each of its backends if it has no virtual address.
    pub fn ports(&self, asker: &Asker, name: &str, protocol: Protocol) -> Option<Vec<ServicePort>> {
        asker.search(name, |scope, name| {
            let network = scope.network()?;
            let service = self.service(network, name)?;
            let network_name = &self.intent.networks.get(&network)?.name;
            let hosts: Vec<String> = match service.options.endpoint_mode {
                EndpointMode::Vip => vec![format!("{}.{network_name}", service.name)],
                EndpointMode::Dnsrr => {
                    let backends =
                        self.offered(self.backends(network, service), asker, service.options.prefer);
                    backends.iter().map(|endpoint| format!("{}.{network_name}", endpoint.name)).collect()
                }
            };
            let published = service.publish.iter().filter(|publish| publish.protocol() == protocol);
            let ports: BTreeSet<u16> = published.flat_map(|publish| publish.targets().ports()).collect();
            let at =
                |host| ports.iter().map(move |port| ServicePort { host: String::clone(host), port: *port });
            Some(hosts.iter().flat_map(at).collect())
        })
    }

    /// Whether there may be names below `name`, as `web.mynet` is below `mynet`. Such a name must not be denied, because a
    /// resolver would take that for a denial of all names below it (RFC 8020).
    pub fn is_parent(&self, asker: &Asker, name: &str) -> bool {
        let below = format!(".{}", name.to_ascii_lowercase());
        let is_parent_in = |scope: &Scope, name: &str| {
            let has_names = scope.network().is_some_and(|network| self.has_names_below(network, name));
            (has_names || PROTOCOLS.contains(&name)).then_some(())
        };
        asker.scopes.iter().any(|scope| format!(".{}", scope.name).ends_with(&below))
            || asker.search(name, is_parent_in).is_some()
    }

    /// Returns what has this address in one of the asker's networks.
    pub fn owners(&self, asker: &Asker, address: IpAddr) -> Owners {
        let mut networks = asker.networks().filter_map(|id| self.intent.networks.get(&id));
        let Some(network) = networks.find(|network| network.subnet_of(address).is_some()) else {
            return Owners::Outside;
        };
        let endpoints = self.at(network.id, address).into_iter().map(|(_, endpoint)| &endpoint.name);
        let service = self.intent.service_with_vip(network.id, address).map(|service| &service.name);
        Owners::Names(endpoints.chain(service).map(|name| format!("{name}.{}", network.name)).collect())
    }

    /// Whether all of these addresses are in one of the asker's networks.
    pub fn contains(&self, asker: &Asker, addresses: IpNet) -> bool {
        let networks = asker.networks().filter_map(|id| self.intent.networks.get(&id));
        networks.flat_map(|network| &network.subnets).any(|subnet| subnet.net.contains(&addresses))
    }

    fn addresses_in(&self, area @ (network, _): Area<'_>, name: &str, asker: &Asker) -> Option<Vec<IpAddr>> {
        // The service of an application that is gone hides no container of the next one. But constraints keep
        // the name from other nodes' containers.
        let is_left_over = |service: &&Service| {
            service.follows_labels()
                && service.options.constraints.is_empty()
                && self.backends(network, service).is_empty()
                && !self.named(network, name).is_empty()
        };
        let endpoints = match self.service_within(area, name).filter(|service| !is_left_over(service)) {
            Some(service)
                if service.options.endpoint_mode == EndpointMode::Vip && !asker.is_joining(service) =>
            {
                return Some(service.vips_in(network).collect());
            }
            Some(service) => self.offered(self.backends(network, service), asker, service.options.prefer),
            None => match self.stand_in(area, name).filter(|service| !asker.is_backend_of(service)) {
                Some(service) => return Some(service.vips_in(network).collect()),
                None => self.tasks(area, name, asker).or_else(|| self.containers(area, name, asker))?,
            },
        };
        Some(endpoints.into_iter().flat_map(Endpoint::addresses).collect())
    }

    /// The service that an alias leads to, if only its backends have the alias. The name of a container is an alias too, with
    /// Compose, and still leads to the container.
    fn stand_in(&self, area: Area<'_>, alias: &str) -> Option<&Service> {
        let named = self.named_within(area, alias);
        let service = self.service_of(named.first()?.1).filter(|service| stand_in::has_aliases(service))?;
        let is_alias_of_backend = |(_, endpoint): &(NodeId, &Endpoint)| {
            let mut own_names = endpoint.dns_names().chain([endpoint.name.as_str()]);
            service.is_backend(endpoint)
                && (alias.starts_with('*') || !own_names.any(|name| name.eq_ignore_ascii_case(alias)))
        };
        named.iter().all(is_alias_of_backend).then_some(service)
    }

    /// The endpoints that `tasks.SERVICE` or `tasks.ALIAS` leads to.
    fn tasks(&self, area @ (network, _): Area<'_>, name: &str, asker: &Asker) -> Option<Vec<&Endpoint>> {
        let name = name.strip_prefix(TASKS)?;
        let members = match self.service_within(area, name) {
            Some(service) => self.backends(network, service),
            None => Some(self.named_within(area, name)).filter(|members| !members.is_empty())?,
        };
        Some(self.offered(members, asker, Preference::None))
    }

    /// The endpoints with this name, in whatever state, as on a bridge. Docker keeps the name of a container unique only on
    /// one host. So if the asker's host has a container with the name, its namesakes on other hosts are left out.
    fn containers(&self, area: Area<'_>, name: &str, asker: &Asker) -> Option<Vec<&Endpoint>> {
        let mut named = self.named_within(area, name);
        // The replicas of a service share its aliases, which would lead clients to one that the service has shut out.
        named.retain(|(node, endpoint)| {
            endpoint.name.as_str().eq_ignore_ascii_case(name)
                || self.service_of(endpoint).is_none_or(|it| self.intent.check_in_service(*node, it).is_ok())
        });
        let mut named = self.candidates(named, asker);
        let is_namesake = |endpoint: &Endpoint| {
            endpoint.is_joined_by_docker()
                && endpoint.dns_names().next().is_some_and(|own| own.eq_ignore_ascii_case(name))
        };
        let is_here = named.iter().any(|it| it.node == asker.node && is_namesake(it.endpoint));
        named.retain(|it| it.node == asker.node || !is_here || !is_namesake(it.endpoint));
        keep_most_present(&mut named, Presence::Unattended);
        keep_if_any(&mut named, |it| it.status.ejection != Some(Ejection::LossyNode));
        Some(endpoints(named)).filter(|named| !named.is_empty())
    }

    /// Those of a group of endpoints that the asker gets to know. Clients get the healthy ones. The members of a database
    /// cluster become healthy only after they have found each other. So a member that is not healthy gets all, and
    /// everybody does while none is healthy or answers. A preference chooses among the healthy ones.
    fn offered<'a>(
        &self,
        members: Vec<(NodeId, &'a Endpoint)>,
        asker: &Asker,
        prefer: Preference,
    ) -> Vec<&'a Endpoint> {
        let mut members = self.candidates(members, asker);
        members.retain(|it| it.status.is_active && is_running(it.endpoint));
        let is_fit = |it: &Candidate<'_>| {
            (it.endpoint.is_healthy() || it.status.is_spared) && it.status.presence.answers()
        };
        if !members.iter().any(is_fit)
            || members.iter().any(|it| !it.endpoint.is_healthy() && asker.has(it.endpoint))
        {
            keep_most_present(&mut members, Presence::Unattended);
            return endpoints(members);
        }
        members.retain(is_fit);
        keep_if_any(&mut members, |it| it.status.ejection.is_none());
        keep_most_present(&mut members, Presence::Present);
        keep_preferred(&mut members, prefer, asker.node, &self.round_trips, |it| Some(it.node));
        endpoints(members)
    }

    /// The `members` with their status, without the outdated ones if a current one serves. A container still finds itself, as
    /// it may bind to its name.
    fn candidates<'a>(&self, members: Vec<(NodeId, &'a Endpoint)>, asker: &Asker) -> Vec<Candidate<'a>> {
        let pool = self.pool(&members);
        let candidate = |(node, endpoint)| Candidate { node, endpoint, status: pool.status(node, endpoint) };
        let mut candidates = Vec::from_iter(members.into_iter().map(candidate));
        if candidates.iter().any(|it| it.status.serves()) {
            candidates.retain(|it| !it.status.is_outdated || asker.has(it.endpoint));
        }
        candidates
    }

    fn service_of(&self, endpoint: &Endpoint) -> Option<&Service> {
        self.service(endpoint.network, endpoint.service.as_ref()?.service.as_str())
    }
}

/// Keeps the candidates on the nodes that can be relied on most. More presence than `enough` makes no difference.
fn keep_most_present(candidates: &mut Vec<Candidate<'_>>, enough: Presence) {
    let presence = |it: &Candidate<'_>| it.status.presence.min(enough);
    let most = candidates.iter().map(presence).max();
    candidates.retain(|it| Some(presence(it)) == most);
}

/// Keeps only the better items, unless there are none.
fn keep_if_any<T>(items: &mut Vec<T>, is_better: impl Fn(&T) -> bool) {
    if items.iter().any(&is_better) {
        items.retain(is_better);
    }
}

fn endpoints(candidates: Vec<Candidate<'_>>) -> Vec<&Endpoint> {
    candidates.into_iter().map(|it| it.endpoint).collect()
}
