//! Tells applications apart. Two of them may well call a service `web`, and neither may get the other's clients.

use overlay_api::model::{Endpoint, NetworkId, NodeId, ServiceDeclaration};
use overlay_api::text::Hinted;
use overlay_api::{ApiError, ErrorCode};

use super::members::{Members, networks_of};
use super::restrictions::NOBODY;
use crate::cluster::intent::{Intent, ServiceChange};
use crate::cluster::model::Service;

/// Why a container cannot be a backend of the service that it declares.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.cause)]
pub struct Conflict(pub(super) Hinted);

impl From<Conflict> for ApiError {
    fn from(Conflict(conflict): Conflict) -> Self {
        Self::new(ErrorCode::Conflict, conflict.cause).hint(conflict.hint)
    }
}

/// Checks that the `change` for a container leaves the service any clients. A new release of a project may replace all of them.
pub(super) fn check_clients(
    members: &Members<'_>,
    service: &Service,
    new: &ServiceDeclaration,
    change: &ServiceChange,
) -> Result<(), Conflict> {
    let is_release = new.project.is_some()
        && members.current(service).filter_map(Endpoint::declaration).any(|it| it.project == new.project);
    if is_release || change.options.allow_from.as_ref().is_none_or(|it| it.to_string() != NOBODY) {
        return Ok(());
    }
    let others = format!("the other containers of the service {}", service.name);
    let cause = format!("the label overlay.allow-from admits none of the clients that {others} admit");
    Err(Conflict(Hinted::new(cause, "give it their list, or stop them first")))
}

/// Checks that a container may become a backend of an existing service.
pub(super) fn check(
    members: &Members<'_>,
    service: &Service,
    new: &ServiceDeclaration,
) -> Result<(), Conflict> {
    let intent = members.intent;
    let shares_network = networks_of(intent, new).iter().any(|network| service.networks.contains(network));
    // A deployment that moves a project to other networks adds these to the service first.
    let is_moving =
        |old: &ServiceDeclaration| shares_network && old.project.is_some() && old.project == new.project;
    let is_own = |(_, member): (NodeId, &Endpoint)| {
        member
            .declaration()
            .map_or(shares_network, |old| is_moving(old) || is_same_application(intent, old, new))
    };
    let first = members.in_service(service).next();
    let is_taken = first.is_some() && !members.in_service(service).any(is_own);
    let is_refused = match service.follows_labels() {
        true => is_taken,
        // An operator's service may have any backends in its networks, but none that expect other ports instead.
        false => {
            let wants_other_ports =
                !new.publish.is_empty() && !service.publish.iter().any(|port| new.publish.contains(port));
            !shares_network || is_taken && wants_other_ports
        }
    };
    if !is_refused {
        return Ok(());
    }
    let networks = names(intent, &service.networks);
    let owner = match first {
        Some((node, member)) => {
            let project = member.declaration().and_then(|declaration| declaration.project.as_ref());
            let project = project.map(|project| format!(" of the project {project}")).unwrap_or_default();
            format!(
                "the container {}{project} on {} serves it in {networks}",
                member.name,
                intent.hostname(node)
            )
        }
        None => format!("it is in {networks}"),
    };
    let name = &service.name;
    let other = match service.follows_labels() {
        true => "stop the other application first".to_owned(),
        false => format!("change or remove the service: see `overlayctl service inspect {name}`"),
    };
    Err(Conflict(Hinted::new(
        format!("the service {name} belongs to another application: {owner}"),
        format!("give the label overlay.service another name, or {other}"),
    )))
}

/// Containers of one project may differ, as during an update. Those of two projects must agree in everything, as a blue and
/// a green one do.
fn is_same_application(intent: &Intent, old: &ServiceDeclaration, new: &ServiceDeclaration) -> bool {
    let (old_networks, new_networks) = (networks_of(intent, old), networks_of(intent, new));
    !old_networks.is_disjoint(&new_networks)
        && match (&old.project, &new.project) {
            (one, other) if one == other => true,
            (Some(_), Some(_)) => old_networks == new_networks && old.publish == new.publish,
            _ => old.publish == new.publish || old.publish.is_empty() || new.publish.is_empty(),
        }
}

fn names(intent: &Intent, networks: &[NetworkId]) -> String {
    let names: Vec<_> =
        networks.iter().filter_map(|id| Some(intent.networks.get(id)?.name.as_str())).collect();
    format!("the network{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
}
