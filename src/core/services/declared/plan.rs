//! Decides how the services must change for a container.

use std::collections::BTreeSet;

use overlay_api::ApiError;
use overlay_api::model::{
    Endpoint, NetworkId, NodeId, Publish, ServiceDeclaration, ServiceId, ServiceOptions,
};

use super::conflict::{self, Conflict};
use super::members::{Members, networks_of, ports_of};
use super::operator::{check_obeyed, without_operators};
use super::options::{self, OPTION_LABELS};
use super::restrictions::narrowed;
use crate::cluster::intent::{
    Command, Constrained, CreateService, Intent, IntentError, ServiceChange, ServiceError, State,
    UnmetConstraint, apply,
};
use crate::cluster::model::Service;
use crate::services::outdated;

/// What to do before a container starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The ports that are closed so far. Processes of the hosts may use them.
    pub opens: Vec<Publish>,
    /// The commands without which the service lacks something, in this order.
    pub commands: Vec<Command>,
    /// A command that only removes what no container declares any more. The container need not wait for it.
    pub cleanup: Option<Command>,
    /// Whether the commands take ports or a name from a service without containers. One may have started just now.
    pub takes_over: bool,
    /// Whether the container allows more than the service does. The outcome then depends on which other containers run.
    pub is_wider: bool,
}

/// Decides how to provide the service that a container declares, with the `wanted` options. `id` is for a new service.
///
/// # Errors
/// The service belongs to another application, or cannot obey the container's restrictions.
pub fn plan(
    members: &Members<'_>,
    declaration: &ServiceDeclaration,
    wanted: &ServiceOptions,
    id: ServiceId,
) -> Result<Plan, Conflict> {
    let intent = members.intent;
    let mut ports = ports_of(intent, declaration);
    let mut networks = networks_of(intent, declaration);
    let Some(service) = intent.service_named(&declaration.service) else {
        let (key, value) = Service::FOLLOWS_LABELS;
        let mut commands = release(members, &ports, id);
        let takes_over = !commands.is_empty();
        commands.push(Command::CreateService(CreateService {
            id,
            name: declaration.service.clone(),
            networks: networks.into_iter().collect(),
            publish: ports.clone(),
            options: wanted.clone(),
            labels: options::labels_of(wanted)
                .into_iter()
                .chain([(key.to_owned(), value.to_owned())])
                .collect(),
        }));
        return Ok(Plan { opens: ports, commands, cleanup: None, takes_over, is_wider: false });
    };
    conflict::check(members, service, declaration)?;
    check_obeyed(service, wanted).map_err(Conflict)?;
    if !service.follows_labels() {
        return Ok(Plan::default());
    }
    let is_wider =
        OPTION_LABELS.iter().any(|it| it.is_chosen(service) && it.is_wider(wanted, &service.options));
    let chosen = options::change(service, &narrowed(wanted, members.current(service)));
    conflict::check_clients(members, service, declaration, &chosen)?;
    ports.retain(|port| service.leaves_to_labels(port));
    let open = members.open_ports(service);
    // Whoever replaces the containers of such a service gives a port its new target, once a new container serves.
    if service.awaited.is_some() {
        ports.retain(|port| open.contains(port) || !overlaps(port, &open));
    }
    let opens = ports.iter().filter(|port| !overlaps(port, &open)).copied().collect();
    let mut commands = release(members, &ports, service.id);
    let takes_over =
        !commands.is_empty() || !service.networks.iter().any(|network| networks.contains(network));
    let lacks_any = ports.iter().any(|port| !service.publish.contains(port))
        || !chosen.labels_add.is_empty()
        || networks.iter().any(|network| !service.networks.contains(network));
    // If a port gets another target, the newer container has its way.
    let kept: Vec<Publish> = open.into_iter().filter(|port| !overlaps(port, &ports)).collect();
    ports.extend(kept);
    networks.extend(members.used_networks(service));
    let mut cleanup = update(intent, service, &ports, &networks, chosen);
    commands.extend(cleanup.take_if(|_| lacks_any));
    Ok(Plan { opens, commands, cleanup, takes_over, is_wider })
}

/// Checks that the node `me` may run a container with this declaration. Nothing may change for one that cannot start.
///
/// # Errors
/// The node does not meet a constraint of the service, of the `wanted` options, or of one of the container's networks.
pub fn check_constraints(
    intent: &Intent,
    me: NodeId,
    declaration: &ServiceDeclaration,
    wanted: &ServiceOptions,
) -> Result<(), UnmetConstraint> {
    let mut networks = declaration.networks.iter().filter_map(|name| intent.network_named(name));
    networks.try_for_each(|network| intent.check_in_network(me, network))?;
    intent.check_met(me, &wanted.constraints, || Constrained::Service(declaration.service.clone()))?;
    intent.service_named(&declaration.service).map_or(Ok(()), |service| intent.check_in_service(me, service))
}

/// Checks that the managers will accept the commands of a plan.
///
/// # Errors
/// Their error, with a hint for somebody who has written labels and no command.
pub fn check(intent: &Intent, commands: &[Command]) -> Result<(), ApiError> {
    if commands.is_empty() {
        return Ok(());
    }
    let mut state = State::without_secrets(intent.clone());
    commands.iter().try_for_each(|command| match apply(&mut state, command) {
        Ok(_) => Ok(()),
        Err(IntentError::Service(
            error @ (ServiceError::PortPublished { .. }
            | ServiceError::PortTwice { .. }
            | ServiceError::PortOfNode { .. }),
        )) => Err(ApiError::from(error).hint("choose another port in the label overlay.publish")),
        Err(error) => Err(error.into()),
    })
}

/// Returns the commands that free these ports for the service `taker`, where no container declares them any more.
pub fn release(members: &Members<'_>, ports: &[Publish], taker: ServiceId) -> Vec<Command> {
    let release_from = |service: &Service| {
        let is_kept = |port: &&Publish| !overlaps(port, ports) || members.is_open(service, port);
        let kept: Vec<Publish> = service.publish.iter().filter(is_kept).copied().collect();
        let networks = service.networks.iter().copied().collect();
        update(members.intent, service, &kept, &networks, ServiceChange::default())
    };
    members
        .intent
        .services_publishing(ports)
        .filter(|service| service.id != taker)
        .filter_map(release_from)
        .collect()
}

/// Returns the commands that give services back what the running containers of the node `me` declare: ports, networks and
/// restrictions. Others remove these while they do not see the node. A port that is taken by now stays so.
pub fn missing<'a>(intent: &Intent, me: NodeId, local: impl Iterator<Item = &'a Endpoint>) -> Vec<Command> {
    let backends = local.filter(|endpoint| {
        endpoint.service.is_some() && outdated::mark_against(intent, me, &endpoint.labels).is_none()
    });
    let mut commands = Vec::new();
    for (endpoint, declaration) in backends.filter_map(|it| Some((it, it.declaration()?))) {
        let Some(service) = intent.service_named(&declaration.service).filter(|it| it.follows_labels())
        else {
            continue;
        };
        let is_free = |port: &Publish| {
            !service.publish.contains(port) && intent.services_publishing(&[*port]).next().is_none()
        };
        let ports =
            service.publish.iter().copied().chain(ports_of(intent, declaration).into_iter().filter(is_free));
        let mut networks = networks_of(intent, declaration);
        networks.extend(&service.networks);
        let restrictions = options::change(service, &narrowed(&service.options, [endpoint]));
        let command = update(intent, service, &ports.collect::<Vec<_>>(), &networks, restrictions);
        commands.extend(command.filter(|command| !commands.contains(command)));
    }
    commands
}

/// Whether labels can cause this change. Only such changes may come from a worker.
pub fn is_within_labels(intent: &Intent, service: ServiceId, change: &ServiceChange) -> bool {
    let Some(service) = intent.services.get(&service).filter(|it| it.follows_labels()) else { return false };
    let ServiceChange { networks_rm, networks_add, publish_rm, publish_add, .. } =
        without_operators(intent, service, change.clone());
    let chosen = options::permitted(service, change);
    *change == ServiceChange { networks_rm, networks_add, publish_rm, publish_add, ..chosen }
}

/// The command after which a service has these ports and networks, and the `other` change, unless it has them.
fn update(
    intent: &Intent,
    service: &Service,
    ports: &[Publish],
    networks: &BTreeSet<NetworkId>,
    other: ServiceChange,
) -> Option<Command> {
    // A removal names no address, so it takes the port from all of them.
    let key = |port: &Publish| (port.protocol(), port.published());
    let removed: BTreeSet<_> = service.publish.iter().filter(|port| !ports.contains(port)).map(key).collect();
    let added = ports.iter().filter(|port| !service.publish.contains(port) || removed.contains(&key(port)));
    let change = ServiceChange {
        networks_rm: service.networks.iter().filter(|id| !networks.contains(id)).copied().collect(),
        networks_add: networks.iter().filter(|id| !service.networks.contains(id)).copied().collect(),
        publish_add: added.copied().collect(),
        publish_rm: removed.into_iter().collect(),
        ..other
    };
    let change = without_operators(intent, service, change);
    (change != ServiceChange::default()).then_some(Command::UpdateService { id: service.id, change })
}

fn overlaps(port: &Publish, others: &[Publish]) -> bool {
    Publish::first_shared(&[*port], others).is_some()
}
