//! Whether a network may be removed. The facts have only the endpoints that run, so each node is asked what else needs it.

use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL, Name, NetworkId};
use overlay_api::{ApiError, ErrorCode};
use serde::{Deserialize, Serialize};

use crate::cluster::awaited;
use crate::cluster::intent::{Command, Intent, IntentError, ServiceChange, ServiceError};
use crate::cluster::model::{Attachment, Network, Service};
use crate::services::declared::is_disposable;

/// Why a node that was not asked cannot tell.
pub const DOWN: &str = "it is down";

/// Why a node needs a network. The more certain reasons are the smaller ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// The Docker container of this name is in the network, whether it runs or not.
    Container(String),
    /// This endpoint comes back with its network namespace.
    Endpoint(Name),
    /// This file makes the network known to Podman or a runtime with CNI. They do not tell of containers that are stopped.
    Configuration(String),
    /// The node cannot tell, for this reason.
    Unknown(String),
}

/// What keeps a network, besides endpoints that run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Only containers do. An operator can remove a network while a node is down.
    ForContainers,
    /// Every [`Need`] does. A user of Docker sees only one host.
    InDoubt,
}

/// What a node's Docker says about a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DockerAnswer {
    /// The node has no Docker.
    Absent,
    /// The names of the containers in the network.
    Containers(Vec<String>),
    /// Docker does not answer, for this reason.
    Failed(String),
}

/// The most certain reason why a node needs the network. `configuration` is a file of another runtime that names it.
pub fn need(
    network: NetworkId,
    attachments: &[Attachment],
    docker: DockerAnswer,
    configuration: Option<String>,
) -> Option<Need> {
    let has_answered = matches!(docker, DockerAnswer::Containers(_));
    let endpoints = attachments.iter().map(|attachment| &attachment.endpoint);
    let of_endpoints =
        endpoints.filter(|it| it.network == network && !it.is_of_host()).filter_map(|endpoint| {
            match [CONNECTION_LABEL, CONTAINER_LABEL].map(|label| endpoint.labels.contains_key(label)) {
                // Docker knows better: a reservation outlives its container for a moment.
                [true, _] if has_answered => None,
                [_, true] => Some(Need::Container(endpoint.name.to_string())),
                _ => Some(Need::Endpoint(endpoint.name.clone())),
            }
        });
    let of_docker = match docker {
        DockerAnswer::Absent => None,
        DockerAnswer::Containers(names) => names.into_iter().min().map(Need::Container),
        DockerAnswer::Failed(cause) => Some(Need::Unknown(cause)),
    };
    of_endpoints.chain(of_docker).chain(configuration.map(Need::Configuration)).min()
}

/// Checks the needs of the nodes, each with the node's host name.
///
/// # Errors
/// The most certain need that keeps the network.
pub fn check(
    network: &Name,
    needs: impl Iterator<Item = (Need, String)>,
    keep: Keep,
) -> Result<(), ApiError> {
    let counts = |(need, _): &(Need, String)| keep == Keep::InDoubt || matches!(need, Need::Container(_));
    let mut needs: Vec<_> = needs.filter(counts).collect();
    needs.sort();
    let Some((need, host)) = needs.first() else { return Ok(()) };
    let anyway = format!("`overlayctl network rm {network}` removes it all the same");
    let (cause, hint) = match need {
        Need::Container(name) => (
            format!("is in use by container {name} on node {host}"),
            "remove the container first, also if it does not run; `docker ps --all` on that node lists it"
                .to_owned(),
        ),
        Need::Endpoint(name) => (format!("is in use by endpoint {name} on node {host}"), anyway),
        Need::Configuration(file) => (format!("may be in use on node {host}: {file} names it"), anyway),
        Need::Unknown(cause) => {
            let alike: Vec<_> =
                needs.iter().filter(|(other, _)| other == need).map(|(_, host)| host).collect();
            let hint = if cause == DOWN { format!("{}; {anyway}", awaited::PRUNE) } else { anyway };
            (format!("may be in use on {}, which cannot tell: {cause}", awaited::each_of(&alike)), hint)
        }
    };
    Err(ApiError::new(ErrorCode::Conflict, format!("network {network} {cause}")).hint(hint))
}

/// The commands that remove a network without endpoints. Services that labels have made outlive their containers, so they leave
/// it first, or end with their last network.
///
/// # Errors
/// An operator's service is in the network, or an operator's restriction would end with it.
pub fn commands(intent: &Intent, network: &Network) -> Result<Vec<Command>, IntentError> {
    let leave = |service: &Service| {
        if !service.follows_labels() || service.networks == [network.id] && !is_disposable(service) {
            return Err(ServiceError::NetworkInUse {
                network: network.name.clone(),
                service: service.name.clone(),
            });
        }
        if service.networks == [network.id] {
            return Ok(Command::RemoveService { id: service.id });
        }
        let change = ServiceChange { networks_rm: vec![network.id], ..ServiceChange::default() };
        Ok(Command::UpdateService { id: service.id, change })
    };
    let services = intent.services_in(network.id);
    Ok(services
        .map(leave)
        .chain([Ok(Command::RemoveNetwork { id: network.id })])
        .collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, apply, attachment, create, create_service, network, service};

    /// The need of a node that has the endpoint `c5` with these labels.
    fn need_with(labels: &[&str], docker: DockerAnswer) -> Option<Need> {
        let network = World::new().network("mynet");
        let mut c5 = attachment(5, &network, [10, 1, 0, 5]);
        c5.endpoint.labels = labels.iter().map(|label| ((*label).to_owned(), String::new())).collect();
        need(network.id, &[c5], docker, None)
    }

    #[test]
    fn a_reservation_counts_unless_docker_says_that_its_container_is_gone() {
        let joined = [CONNECTION_LABEL, CONTAINER_LABEL];
        let c5 = Some(Need::Container("c5".to_owned()));
        let nothing = || DockerAnswer::Containers(Vec::new());
        assert_eq!(need_with(&joined, nothing()), None);
        assert_eq!(need_with(&joined, DockerAnswer::Failed(String::new())), c5);
        assert_eq!(need_with(&joined, DockerAnswer::Absent), c5);
        assert_eq!(need_with(&[CONTAINER_LABEL], nothing()), c5, "Docker knows nothing of `endpoint attach`");
        assert_eq!(need_with(&[], nothing()), Some(Need::Endpoint("c5".parse().unwrap())));
    }

    #[test]
    fn only_services_that_labels_have_made_go_with_their_network() {
        let mut intent = World::new().intent;
        let back = network(&mut intent, create(2, "back", &["10.2.0.0/24"])).unwrap();
        for (n, name, networks) in [(1, "web", &[1, 2][..]), (2, "db", &[2])] {
            let mut request = create_service(n, name, networks, &[]);
            let (key, value) = Service::FOLLOWS_LABELS;
            request.labels.insert(key.to_owned(), value.to_owned());
            service(&mut intent, request).unwrap();
        }
        let mut with_operators = intent.clone();
        service(&mut with_operators, create_service(3, "own", &[2], &[])).unwrap();
        assert!(commands(&with_operators, &back).unwrap_err().to_string().contains("own"));

        for command in commands(&intent, &back).unwrap() {
            apply(&mut intent, &command).unwrap();
        }
        let left = intent.services.values().map(|service| (service.name.as_str(), service.networks.len()));
        assert_eq!((Vec::from_iter(left), intent.networks.len()), (vec![("web", 1)], 1));
    }

    #[test]
    fn doubts_do_not_stop_an_operator() {
        let mynet: Name = "mynet".parse().unwrap();
        let text = || "text".to_owned();
        for (need, stops_operator) in [
            (Need::Container(text()), true),
            (Need::Endpoint(mynet.clone()), false),
            (Need::Configuration(text()), false),
            (Need::Unknown(text()), false),
        ] {
            let stops = |keep| check(&mynet, [(need.clone(), text())].into_iter(), keep).is_err();
            assert_eq!([Keep::ForContainers, Keep::InDoubt].map(stops), [stops_operator, true], "{need:?}");
        }
    }
}
