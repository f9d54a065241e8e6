//! Finds the services of Compose whose containers keep data on several hosts, as after `docker compose up web` has started
//! the database of `web` on each host.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{ContainerState, Endpoint, Name, NodeId};
use overlay_api::{Finding, Place};

use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::intent::Intent;
use crate::containers::own_data::{OwnData, PER_HOST};

/// Containers by their host's name and their own, each with the path of its data.
type Containers = BTreeMap<(String, String), String>;

/// One finding for each service, in however many networks its containers meet.
pub(super) fn findings(intent: &Intent, endpoints: &[(NodeId, &Endpoint)]) -> Vec<Finding> {
    let mut services = BTreeMap::<_, BTreeMap<_, Containers>>::new();
    for (node, endpoint) in endpoints {
        let running = endpoint.container_info.as_ref().filter(|info| info.state != ContainerState::Stopping);
        if let Some(OwnData { project, service, path }) = running.and_then(OwnData::told_by)
            && let Some(network) = intent.networks.get(&endpoint.network)
        {
            let containers =
                services.entry((project, service)).or_default().entry(&network.name).or_default();
            containers.insert((intent.hostname(*node), endpoint.name.to_string()), path);
        }
    }
    let split = services.iter().filter_map(|((project, service), networks)| {
        networks.iter().find_map(|(network, containers)| finding(project, service, network, containers))
    });
    split.collect()
}

fn finding(project: &Name, service: &Name, network: &Name, containers: &Containers) -> Option<Finding> {
    let nodes: BTreeSet<String> = containers.keys().map(|(hostname, _)| hostname.clone()).collect();
    let nodes = Vec::from_iter(nodes);
    let evidence = containers
        .iter()
        .map(|((hostname, name), path)| format!("{name} on {hostname} writes to its own {path}"));
    let (label, value) = PER_HOST;
    (nodes.len() > 1).then(|| Finding {
        summary: format!("The service {service} of the project {project} keeps separate data on {}", list(&nodes)),
        evidence: evidence.collect(),
        affected: format!("the name {service} leads to all of these containers, so clients find different data"),
        hint: format!(
            "on each host but the one with the right data, run `docker compose -p {project} rm --stop --force {service}`, \
             which keeps the volumes, and start other services there with --no-deps; if the containers only read these \
             files, mount them with :ro; if each host shall have its own data, give them the label {label}={value}"
        ),
        ..FindingKind::DataSplit.finding(Place {
            nodes,
            network: Some(network.to_string()),
            service: None,
            endpoints: containers.keys().map(|(_, name)| name.clone()).collect(),
        })
    })
}
