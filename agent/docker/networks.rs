//! Creates and removes Docker's networks on this host as the cluster's come and go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::DockerStatus;
use overlay_api::model::{IFNAME_PREFIX_OPTION, Name, Network, NetworkId};
use overlay_api::text::Hinted;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{info, warn};

use super::api::{DockerNetwork, Dockerd};
use super::driver::Driver;
use super::{DRIVER, NETWORK_OPTION, containers, removal, restarts};

/// How soon Docker has a new network. Asking the agent whether there is one costs little.
const INTERVAL: Duration = Duration::from_secs(1);

/// The cluster's networks by Docker's ids.
type Present = BTreeMap<String, NetworkId>;

/// Runs forever.
pub(crate) async fn follow(driver: Arc<Driver>) {
    loop {
        let waiters = std::mem::take(&mut driver.memory.lock().waiters);
        pass_removals_on(&driver).await;
        let status = match update(&driver).await {
            Ok(()) => DockerStatus::Ready,
            Err(error) => DockerStatus::Incomplete(format!("{error:#}")),
        };
        if let (DockerStatus::Incomplete(error), true) = (&status, driver.status() != status) {
            warn!(error, "cannot update Docker's networks");
        }
        driver.memory.lock().status = Some(status);
        drop(waiters);
        drop(timeout(INTERVAL, driver.has_waiters.notified()).await);
    }
}

/// Removes the networks from the cluster that users have removed from Docker, unless anything may still need them.
async fn pass_removals_on(driver: &Driver) {
    for network in driver.removals.take().await {
        // Containers that were removed just before must not keep the network in use.
        let removed = async {
            driver.sweep().await?;
            driver.agent.remove_unused_network(network).await
        };
        match removed.await {
            Ok(()) => info!(%network, "a user has removed the network by Docker"),
            Err(error) => warn!(%network, error = format!("{error:#}"), "Docker gets the network back"),
        }
    }
}

/// One network that fails does not keep the others away. Returns the first error.
async fn update(driver: &Driver) -> Result<()> {
    let Driver { agent, dockerd, .. } = driver;
    let wanted = agent.networks().await?;
    let (mut present, outdated) = list(dockerd, &wanted).await?;
    driver.memory.lock().networks.clone_from(&present);
    let mut result = Ok(());
    for (docker, network) in outdated {
        if remove_if_unused(driver, &docker, network).await? {
            present.remove(&docker);
        }
    }
    for (docker, network) in &present {
        if wanted.iter().any(|wanted| wanted.id == *network) {
            driver.removals.watch(docker, *network).await;
            continue;
        }
        driver.removals.ignore(docker).await;
        let removed = dockerd.remove_network(docker).await;
        let removed = removed.inspect(|()| info!(%network, "the network was removed; Docker has it no more"));
        result = result.and(removed.context("cannot remove a network that the cluster has no more"));
    }
    for network in wanted.iter().filter(|network| !present.values().any(|id| *id == network.id)) {
        let (name, created) = (&network.name, create(driver, network).await);
        let created = created.inspect(|()| info!(network = %name, "Docker has the network now"));
        result = result.and(created.map_err(|error| {
            let hint = format!(
                "if Docker has another network with this name, remove it with `docker network rm {name}`"
            );
            Hinted::new(format!("cannot create {name}: {error:#}"), hint).into()
        }));
    }
    // A host that is in no cluster has no options.
    if !wanted.is_empty() {
        result = result.and(driver.follow_image_labels().await);
    }
    result.and(driver.sweep().await).and(resume(driver).await)
}

/// Starts what could not start without the agent. If it is still too early, the next call does.
async fn resume(driver: &Driver) -> Result<()> {
    let has_resumed = std::mem::replace(&mut driver.memory.lock().has_resumed, true);
    if has_resumed { Ok(()) } else { restarts::resume(&driver.dockerd).await }
}

/// Returns Docker's networks, and those among them whose labels are not the `wanted` ones.
async fn list<'a>(dockerd: &Dockerd, wanted: &'a [Network]) -> Result<(Present, Vec<(String, &'a Network)>)> {
    let (mut present, mut outdated) = (Present::new(), Vec::new());
    for DockerNetwork { id: docker, options, labels } in dockerd.networks::<Vec<_>>().await? {
        let Some(id) = options.get(NETWORK_OPTION) else { continue };
        // One with an invalid id is of no network of the cluster, and is removed.
        let (id, labels) = (id.parse().unwrap_or_default(), labels.unwrap_or_default());
        let changed = wanted.iter().find(|network| network.id == id && network.labels != labels);
        outdated.extend(changed.map(|network| (docker.clone(), network)));
        present.insert(docker, id);
    }
    Ok((present, outdated))
}

/// Docker cannot change the labels of a network. So it gets the network anew, as soon as no container of this host is in it.
async fn remove_if_unused(driver: &Driver, docker: &str, network: &Network) -> Result<bool> {
    let endpoints = driver.agent.endpoints().await?;
    let is_in_use = endpoints.iter().any(|row| row.endpoint.network == network.id)
        || !removal::list(&driver.dockerd, network.id, &network.name).await?.is_empty();
    if is_in_use {
        return Ok(false);
    }
    driver.removals.ignore(docker).await;
    // Docker refuses if a container has started meanwhile.
    Ok(driver.dockerd.remove_network(docker).await.is_ok())
}

async fn create(driver: &Driver, network: &Network) -> Result<()> {
    let created: DockerNetwork = driver.dockerd.create_network(&creation(network)).await?;
    driver.removals.watch(&created.id, network.id).await;
    let rows = driver.agent.endpoints().await?;
    let reserved = rows.iter().filter(|row| row.is_reserved() && row.endpoint.network == network.id);
    for container in reserved.filter_map(containers::joined) {
        if let Err(error) = reconnect(&driver.dockerd, container, &network.name, &created.id).await {
            warn!(container, error = format!("{error:#}"), "cannot connect the stopped container again");
        }
    }
    Ok(())
}

/// A stopped container remembers Docker's id of its network, and could not start in one that has come back with another id.
/// This keeps its settings, except that Docker ignores a MAC address here.
async fn reconnect(dockerd: &Dockerd, container: &str, network: &Name, docker_id: &str) -> Result<()> {
    let details: Value = dockerd.inspect(container).await?;
    let Some(settings) = details["NetworkSettings"]["Networks"][network.as_str()].as_object() else {
        return Ok(());
    };
    let mut settings = settings.clone();
    settings.insert("NetworkID".to_owned(), docker_id.into());
    dockerd.connect(docker_id, &json!({"Container": container, "EndpointConfig": settings})).await
}

fn creation(network: &Network) -> Value {
    let subnets = network.subnets.iter();
    let config = subnets.map(|subnet| json!({"Subnet": subnet.net.trunc(), "Gateway": subnet.gateway}));
    let mut options = json!({NETWORK_OPTION: network.id});
    if let Some(prefix) = network.ifname_prefix() {
        options[IFNAME_PREFIX_OPTION] = prefix.into();
    }
    json!({
        "Name": network.name,
        "Driver": DRIVER,
        "Internal": network.options.internal,
        "EnableIPv6": network.subnets.iter().any(|subnet| subnet.gateway.is_ipv6()),
        "Options": options,
        "Labels": network.labels,
        "IPAM": {
            "Driver": DRIVER,
            "Options": {NETWORK_OPTION: network.id},
            "Config": config.collect::<Vec<_>>(),
        },
    })
}
