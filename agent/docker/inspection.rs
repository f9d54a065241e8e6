//! What the agent asks this host's Docker about containers.

use anyhow::{Context as _, Result};
use overlay_api::model::ContainerInfo;
use overlay_api::model::{INHERITED_LABEL, Labels};
use overlay_core::containers::names::{DockerConnection, DockerContainer};
use serde_json::json;

use super::api::{Dockerd, is_missing};
use super::containers::Container;
use super::details::{Details, EndpointSettings};

/// What Docker says about one container.
pub enum Inspection {
    /// Docker has no such container.
    Missing,
    /// It does not run.
    Stopped,
    /// It runs, or is paused.
    Running(Box<RunningContainer>),
}

/// A container that has a network namespace.
pub struct RunningContainer {
    /// The id of its first process.
    pub pid: u32,
    /// What its endpoints have in common.
    pub info: ContainerInfo,
    /// What Docker's resolver knows about it.
    pub names: DockerContainer,
}

/// Asks for the container with this name or id.
///
/// # Errors
/// Docker does not answer.
pub async fn inspect(container: &str) -> Result<Inspection> {
    match dockerd()?.inspect::<Details>(container).await {
        Ok(details) if details.state.running => {
            let (pid, info, names) = (details.state.pid, details.info(), names(&details));
            Ok(Inspection::Running(Box::new(RunningContainer { pid, info, names })))
        }
        Ok(_) => Ok(Inspection::Stopped),
        Err(error) if is_missing(&error) => Ok(Inspection::Missing),
        Err(error) => Err(error),
    }
}

/// The labels by which policies know a container, and its limits on bandwidth.
///
/// # Errors
/// Docker does not answer, or does not have the container.
pub async fn identity_labels(container: &str) -> Result<Labels> {
    let dockerd = dockerd()?;
    let details: Details = dockerd.inspect(container).await?;
    let mut labels = dockerd.labels(details.labels(), &details.image).await?.without_service(&details.name);
    labels.remove(INHERITED_LABEL);
    Ok(labels)
}

/// The ids of the containers that run or are paused.
///
/// # Errors
/// Docker does not answer.
pub async fn running_containers() -> Result<Vec<String>> {
    let running: Vec<Container> = dockerd()?.containers(&json!({"status": ["running", "paused"]})).await?;
    Ok(running.into_iter().map(|container| container.id).collect())
}

fn dockerd() -> Result<Dockerd> {
    Dockerd::find().context("this host has no Docker")
}

fn names(details: &Details) -> DockerContainer {
    let networks = details.network_settings.networks.iter();
    DockerContainer {
        connections: networks.map(|(network, settings)| (network.clone(), connection(settings))).collect(),
        has_own_resolvers: details.host_config.dns.iter().flatten().next().is_some(),
    }
}

fn connection(settings: &EndpointSettings) -> DockerConnection {
    let addresses = [&settings.ip_address, &settings.ipv6_address];
    DockerConnection {
        addresses: addresses.into_iter().filter_map(|address| address.parse().ok()).collect(),
        names: settings.dns_names.iter().flatten().map(|name| name.to_ascii_lowercase()).collect(),
        links: settings.links.iter().flatten().map(|text| link(&text.to_ascii_lowercase())).collect(),
        priority: settings.gw_priority,
        has_gateway: !settings.gateway.is_empty(),
    }
}

/// Returns the alias and the target of a link: `TARGET`, `TARGET:ALIAS`, or `/TARGET:/CONTAINER/ALIAS`.
fn link(text: &str) -> (String, String) {
    let (target, alias) = text.split_once(':').unwrap_or((text, text));
    let last_part = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    (last_part(alias), last_part(target))
}
