//! Attaches a container, and decides who gives it its interface and its default route.
//!
//! Docker counts only those interfaces in `docker stats` that it has moved into the container itself. So the agent hands the
//! interface over. With a gateway in the answer to `Join`, Docker then chooses the default route as among bridges.
//!
//! But Docker publishes `-p` and `-P` only through a bridge of its own, and adds `docker_gwbridge` only to containers without a
//! gateway. These get none, and the agent puts its route before that of the bridge.

use std::cmp::Reverse;

use overlay_api::model::{
    CONNECTION_LABEL, CONTAINER_LABEL, ContainerInfo, ContainerState, DefaultRoute, Endpoint, EndpointId,
    FIRST_LABEL, HealthState, IFNAME_PREFIX_LABEL, Labels, Name, STATIC_LABEL,
};
use overlay_api::{ContainerAdmit, ContainerJoin, ContainerSpec, EndpointAttach};

use super::interface::{DEFAULT_IFNAME_PREFIX, Naming};
use super::stage::{self, Stage};
use super::start::plan;
use super::{Halt, Machine, StepError};
use crate::cluster::model::{Attachment, Lease, NetnsId, NetnsRef, Network};
use crate::containers::attach::{self, Random};
use crate::services::declared::is_declared;

/// The number of digits in the short form of Docker's ids.
const SHORT_ID: usize = 12;

/// What happens to a container whose service cannot be provided.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WithoutService {
    Refuse,
    /// Each `Describe` tries again.
    Attach,
}

/// What is known about a container when it joins a network.
struct Joiner {
    name: Name,
    info: ContainerInfo,
    /// The labels that the container wants for its endpoints, from [`ContainerSpec::labels`].
    declared: Labels,
    is_first_network: bool,
}

impl Machine<'_> {
    /// Replaces the connection's reservation by an endpoint in the container's namespace.
    pub(super) fn join(&mut self, join: &ContainerJoin) -> Result<EndpointId, Halt> {
        if let Some(attached) = self.attached(&join.connection) {
            return Ok(attached.endpoint.id);
        }
        // A Docker that tells names would take the container out of the network. `Admit` has found nothing wrong.
        let lease = self.admitted(&join.connection).and_then(|it| it.lease.as_ref());
        let tells_names = lease.is_some_and(|lease| lease.name.is_some());
        let without_service = if tells_names { WithoutService::Attach } else { WithoutService::Refuse };
        self.attach(join, self.input.netns.clone(), without_service)
    }

    /// Checks that the container of an admitted connection can join. This changes nothing.
    pub(super) fn rehearse_join(&self, admit: &ContainerAdmit, container: String) -> Result<(), Halt> {
        let unknown = || NetnsRef { path: "/".into(), id: NetnsId { dev: 0, ino: u64::MAX } };
        let netns = self.endpoints_of(&container).next().map_or_else(unknown, |it| it.netns.clone());
        let mut join = ContainerJoin::new(admit.connection.clone(), container, String::new());
        join.spec.clone_from(&admit.spec);
        self.clone().attach(&join, netns, WithoutService::Refuse).map(drop)
    }

    fn attach(
        &mut self,
        join: &ContainerJoin,
        netns: NetnsRef,
        without_service: WithoutService,
    ) -> Result<EndpointId, Halt> {
        let Attachment { endpoint: reserved, lease, .. } =
            self.admitted(&join.connection).ok_or(StepError::NotReserved)?.clone();
        let network = self.network(reserved.network)?;
        let lease = lease.unwrap_or_default();
        let Joiner { name, info, declared, is_first_network } = self.introduce(join, &reserved, network);
        // Docker connects a container once to a network. So an earlier connection has ended, and a crash has lost that step.
        self.present.retain(|_, it| !is_of(&it.endpoint, &join.container, network));
        // Docker would reuse the name of an interface that it does not know.
        let handover =
            self.endpoints_of(&join.container).all(|it| it.endpoint.labels.contains_key(FIRST_LABEL));
        let default_route = match (&join.runtime_udp_ports, handover) {
            (None, true) => DefaultRoute::ByRuntime,
            (Some(ports), true) if is_first_network => {
                DefaultRoute::Preferred { runtime_udp_ports: ports.clone() }
            }
            _ => DefaultRoute::Fallback,
        };
        let chosen = lease.ifname.as_deref();
        let naming = handover.then(|| self.name_interface(chosen, network, &netns, &join.connection));
        let mut request = EndpointAttach {
            ip: reserved.ip4,
            ip6: reserved.ip6,
            mac: Some(reserved.mac),
            labels: labels(join, &lease, naming.as_ref(), is_first_network).chain(declared).collect(),
            ifname: naming.map(|naming| naming.ifname).or_else(|| lease.ifname.clone()),
            container_info: Some(info.clone()),
            handover,
            default_route,
            ..EndpointAttach::new("", network.id.to_string(), name)
        };
        self.missing.remove(&reserved.id);
        let intent = self.before.intent;
        let now = self.now();
        self.missing.retain(|_, reserved| {
            !attach::replaces(&request, &reserved.endpoint, intent)
                || Stage::of(reserved, now) != Stage::Stopped
        });
        let random = self.random_for(&reserved);
        // No service is created for a container that is refused for another reason.
        let mut attachment = plan(&request, netns.clone(), &self.context(), random)?;
        if let Some(declaration) = &info.declaration {
            let backend = self
                .service(declaration, &request.labels, network.id)?
                .map_err(|error| StepError::Service(error).into());
            let backend = backend.and_then(|service| {
                request.service = service;
                plan(&request, netns, &self.context(), random)
            });
            match backend {
                Ok(backend) => attachment = backend,
                Err(halt) if without_service == WithoutService::Refuse => return Err(halt),
                Err(_) => {}
            }
        }
        if lease.without_ipv6 && attachment.endpoint.ip4.is_some() {
            attachment.endpoint.ip6 = None;
        }
        // An agent that crashes before it has made the interface finds a reservation, and the step is repeated.
        lease.grant(&mut attachment, now);
        Ok(self.store(attachment))
    }

    /// The successor of a held endpoint keeps its id. Other nodes could hear of the end of one endpoint before they hear of the next.
    fn random_for(&self, reserved: &Endpoint) -> Random {
        let is_former = |it: &&Endpoint| it.addresses().next() == reserved.addresses().next();
        let former = self.vacated.held_in(reserved.network).find(is_former);
        Random { id: former.map_or(self.input.random.id, |it| *it.id.as_bytes()), ..self.input.random }
    }

    /// The container's endpoints, also those that a user has attached by hand.
    fn endpoints_of(&self, container: &str) -> impl Iterator<Item = &Attachment> {
        let is_its =
            move |it: &&Attachment| it.endpoint.labels.get(CONTAINER_LABEL).is_some_and(|id| id == container);
        self.present.values().filter(is_its)
    }

    /// Docker does not answer while it starts itself. Then the container's former endpoint in the network must do, and without
    /// one the rest follows with `Describe`.
    fn introduce(&self, join: &ContainerJoin, reserved: &Endpoint, network: &Network) -> Joiner {
        let id = &join.container;
        let spec = join.spec.as_ref();
        let same = Some(reserved).filter(|it| is_of(it, id, network));
        let mut all = self.present.values().chain(self.missing.values()).map(|it| &it.endpoint);
        let former = same.or_else(|| all.find(|it| is_of(it, id, network)));
        let name = same.map(|it| &it.name).or(spec.map(|spec| &spec.name)).cloned();
        let known = former.and_then(|it| it.container_info.clone()).unwrap_or_default();
        let mut declaration =
            spec.map_or(known.declaration.as_ref(), |spec| spec.declaration.as_ref()).cloned();
        if let Some(declaration) = &mut declaration {
            // Docker lists a network of a running container only when the container has joined it.
            declaration.networks.insert(network.name.clone());
        }
        let was_first = former.and_then(|it| it.labels.get(FIRST_LABEL)).is_some_and(|text| text == "true");
        let mut had = former.map(|it| it.labels.clone()).unwrap_or_default();
        had.retain(|key, _| is_declared(key));
        let mut declared = spec.map_or(had, |spec| spec.labels.clone());
        declared.extend(join.labels.clone());
        Joiner {
            declared,
            name: name.unwrap_or_else(|| Name::fit(id.get(..SHORT_ID).unwrap_or(id))),
            // Its names, and whether it has a health check, are known only when it runs.
            info: ContainerInfo {
                id: id.clone(),
                state: ContainerState::Running,
                health: Some(HealthState::Starting),
                dns_names: Vec::new(),
                declaration,
                ..known
            },
            is_first_network: spec.map_or(was_first, |spec| self.is_first(spec, network)),
        }
    }

    /// Whether Docker would take the container's default route from this network. A bridge among its networks publishes its
    /// ports, and has to stay its way out.
    fn is_first(&self, spec: &ContainerSpec, network: &Network) -> bool {
        let networks = || self.before.intent.networks.values();
        let of_cluster = |(name, priority): (&String, &i64)| {
            Some((networks().find(|it| it.name.as_str() == name)?, *priority))
        };
        let Some(own) = spec.gateway_priorities.iter().map(of_cluster).collect::<Option<Vec<_>>>() else {
            return false;
        };
        let routed = own.into_iter().filter(|(network, _)| !network.options.internal);
        let first = routed.min_by_key(|(network, priority)| (Reverse(*priority), &network.name));
        first.is_some_and(|(first, _)| first.id == network.id)
    }
}

fn is_of(endpoint: &Endpoint, container: &str, network: &Network) -> bool {
    endpoint.network == network.id && stage::owner(endpoint) == Some(container)
}

/// Only an interface that is handed over has a `naming`.
fn labels(
    join: &ContainerJoin,
    lease: &Lease,
    naming: Option<&Naming>,
    is_first_network: bool,
) -> impl Iterator<Item = (String, String)> + use<> {
    let chosen: Vec<_> = lease.chosen.iter().map(ToString::to_string).collect();
    let labels = [
        (CONTAINER_LABEL, Some(join.container.clone())),
        (CONNECTION_LABEL, Some(join.connection.clone())),
        (STATIC_LABEL, (!chosen.is_empty()).then(|| chosen.join(","))),
        (FIRST_LABEL, naming.map(|_| is_first_network.to_string())),
        (IFNAME_PREFIX_LABEL, naming.map(|it| it.prefix.clone()).filter(|it| it != DEFAULT_IFNAME_PREFIX)),
    ];
    labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)))
}
