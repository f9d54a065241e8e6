//! Containers come and go, and backends are drained.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::eventually;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::optional;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{
    Addresses, Answer, Availability, Config, Container, ContainerId, Family, Host, Model, NetworkName,
    ServiceName, Tier,
};

/// The probes grow with the square of this number.
const MAX_CONTAINERS: usize = 8;

/// How long a node that no fault has touched may refuse an endpoint that it must accept.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ContainerStep {
    /// Asks a node to attach a new container. It may have to refuse that.
    Attach {
        id: ContainerId,
        host: Host,
        network: NetworkName,
        service: Option<ServiceName>,
        tier: Tier,
    },
    Detach(ContainerId),
    /// Drains a backend, or undoes that.
    Drain(ContainerId, bool),
}

impl ContainerStep {
    /// Whether the step gives a service a backend, or makes room for one.
    pub(super) fn leads_to_backend(&self, model: &Model) -> bool {
        match *self {
            Self::Attach { host, network, service, .. } => {
                service.is_some() && accepts(model.config(), host, network, service)
            }
            Self::Detach(_) => model.present().count() == MAX_CONTAINERS,
            Self::Drain(..) => false,
        }
    }
}

/// Whether the managers know the container as a backend, so that a command can name it.
pub(super) fn is_known_backend(model: &Model, container: &Container) -> bool {
    model.is_in_touch(container.host)
        && model.config().admits(container.host, container.network)
        && model.config().is_backend(container) == Answer::Yes
}

/// Whether a host takes a new container.
pub(super) fn accepts(
    config: &Config,
    host: Host,
    network: NetworkName,
    service: Option<ServiceName>,
) -> bool {
    let of_service = service.and_then(|name| config.services.get(&name)?.constraint);
    config.admits(host, network) && config.meets(host, of_service) && config.is(host, Availability::Active)
}

impl Action for ContainerStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let config = model.config();
        // The fewer containers there are, the likelier is a new one.
        Some(match dice.below(MAX_CONTAINERS + 1) + model.present().count() {
            0..=9 => {
                let network = *dice.choose(config.networks.keys())?;
                let services = config.services.iter().filter(|(_, service)| service.network == network);
                let service = dice.choose(services.map(|(name, _)| *name)).filter(|_| !dice.one_in(4));
                let id = ContainerId(model.last_container + 1);
                Self::Attach { id, host: dice.pick(Host::ALL), network, service, tier: dice.pick(Tier::ALL) }
            }
            _ if dice.one_in(2) => Self::Detach(dice.choose(model.present())?.id),
            _ => {
                dice.choose(model.present()).map(|it| Self::Drain(it.id, !config.drained.contains(&it.id)))?
            }
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let config = model.config();
        let find = |id| model.present().find(|container| container.id == id);
        let is_in =
            |name, network| config.services.get(&name).is_some_and(|service| service.network == network);
        match *self {
            Self::Attach { id, host, network, service, .. } => {
                id.0 > model.last_container
                    && model.present().count() < MAX_CONTAINERS
                    && model.is_member(host)
                    && model.is_attended(host)
                    && config.networks.contains_key(&network)
                    && service.is_none_or(|name| is_in(name, network))
            }
            Self::Detach(id) => find(id).is_some_and(|container| model.is_attended(container.host)),
            Self::Drain(id, drains) => {
                config.drained.contains(&id) != drains
                    && find(id).is_some_and(|it| is_known_backend(model, it))
            }
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::Attach { id, host, network, service, tier } => {
                cluster.model.last_container = id.0;
                let netns = cluster.site.start_container(id)?;
                let line = format!(
                    "endpoint attach --netns {netns} --network {network} --name {id} --label overlay.tag.tier={tier} {} --format json",
                    optional("--service", service)
                );
                let is_admitted = |config: &Config| accepts(config, host, network, service);
                let Some(endpoint) = request_endpoint(cluster, host, is_admitted, &line)? else {
                    cluster.site.stop_container(id);
                    return Ok(());
                };
                let address = |key| anyhow::Ok(endpoint[key].as_str().context("no address")?.parse()?);
                let last = if network.has(Family::V6) { "ip6" } else { "ip4" };
                let addresses = Addresses([address("ip4")?, address(last)?]);
                cluster
                    .model
                    .containers
                    .insert(id, Container { id, host, network, service, tier, addresses, is_gone: false });
                cluster.model.burst.new_containers.insert(id);
                addresses
                    .0
                    .into_iter()
                    .for_each(|address| _ = cluster.model.first_users.entry(address).or_insert(id));
                Ok(())
            }
            Self::Detach(id) => {
                let host = cluster.model.containers[&id].host;
                let detached = cluster.site.ctl(host, &format!("endpoint detach {id}"));
                // A worker that has expired or was removed may have detached it already.
                if cluster.model.is_listed(host) {
                    detached?;
                }
                cluster.remove_container(id);
                Ok(())
            }
            Self::Drain(id, drains) => {
                let service = cluster.model.containers[&id].service.context("it is no backend")?;
                let line = format!("service drain {service}.{id} {}", if drains { "" } else { "--undo" });
                cluster.change(&line, |config| {
                    _ = if drains { config.drained.insert(id) } else { config.drained.remove(&id) }
                })
            }
        }
    }
}

/// Runs a command that creates an endpoint. Returns its output, or nothing if the node has refused it and was right to.
pub(super) fn request_endpoint(
    cluster: &Cluster<'_>,
    host: Host,
    is_admitted: impl Fn(&Config) -> bool,
    line: &str,
) -> Result<Option<Value>> {
    let Cluster { site, model } = cluster;
    let attempt = || Ok(serde_json::from_str(&site.ctl(host, line)?)?);
    if is_admitted(model.config()) && model.is_whole() && model.burst.is_calm() {
        return eventually(&format!("{host} accepts the endpoint"), ATTACH_TIMEOUT, attempt).map(Some);
    }
    let endpoint = attempt().ok();
    ensure!(
        endpoint.is_none() || model.at(host, is_admitted) != Answer::No,
        "an endpoint is accepted that must be refused: {host} is not active, or does not meet a constraint"
    );
    Ok(endpoint)
}
