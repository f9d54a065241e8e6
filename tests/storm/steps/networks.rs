//! Networks, their constraints, and `network expose`.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::cluster::optional;
use super::containers::request_endpoint;
use super::{Action, Cluster, manifest};
use crate::dice::Dice;
use crate::model::{Constraint, Host, Model, NetworkName, Visitor};
use crate::site::router;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NetworkStep {
    /// Creates a network, or changes its constraint.
    Set(NetworkName, Option<Constraint>),
    Remove(NetworkName),
    /// Exposes the network on a host, and makes the router lead to it through that host.
    Expose {
        host: Host,
        network: NetworkName,
        admits_partner: bool,
    },
    Unexpose(Host, NetworkName),
}

/// Draws a constraint for one object in three.
pub(super) fn draw_constraint(dice: &mut Dice) -> Option<Constraint> {
    use Constraint::{InLan, NotDmz, Worker};
    dice.sometimes(3, [NotDmz, NotDmz, NotDmz, NotDmz, InLan, Worker])
}

impl Action for NetworkStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        use NetworkName::{Blue, Red, Vault};
        let network = dice.pick([Red, Red, Red, Blue, Blue, Vault]);
        Some(match dice.below(8) {
            0..4 => Self::Set(network, draw_constraint(dice)),
            4 => Self::Remove(network),
            5 => Self::Expose { host: dice.pick(Host::ALL), network, admits_partner: dice.one_in(2) },
            _ => dice
                .choose(model.config().exposed.keys())
                .map(|(host, network)| Self::Unexpose(*host, *network))?,
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let (config, has_quorum) = (model.config(), !model.working_managers().is_empty());
        match *self {
            Self::Set(network, constraint) => {
                has_quorum && config.networks.get(&network) != Some(&constraint)
            }
            Self::Remove(network) => {
                has_quorum
                    && config.networks.contains_key(&network)
                    && model.present().all(|container| container.network != network)
                    && config.services.values().all(|service| service.network != network)
                    && config.exposed.keys().all(|(_, exposed)| *exposed != network)
            }
            Self::Expose { host, network, .. } => {
                model.is_in_touch(host) && config.networks.contains_key(&network)
            }
            Self::Unexpose(host, network) => {
                model.is_in_touch(host) && config.exposed.contains_key(&(host, network))
            }
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::Set(network, constraint) => {
                let exists = cluster.model.config().networks.contains_key(&network);
                cluster.model.change(|config| _ = config.networks.insert(network, constraint));
                if exists {
                    return manifest::apply(cluster);
                }
                let [v4, v6] = network.subnets();
                let internal = if network.is_internal() { "--internal" } else { "" };
                let constraint = optional("--constraint", constraint);
                cluster
                    .command(&format!(
                        "network create {network} --subnet {v4} --subnet {v6} {internal} {constraint}"
                    ))
                    .map(drop)
            }
            Self::Remove(network) => cluster
                .change(&format!("network rm {network}"), |config| _ = config.networks.remove(&network)),
            Self::Expose { host, network, admits_partner } => {
                let partner = admits_partner.then(|| Visitor::Partner.addresses().texts().join(","));
                let line =
                    format!("network expose {network} {} --format json", optional("--allow-from", partner));
                let is_new = !cluster.model.config().exposed.contains_key(&(host, network));
                let is_exposed = if is_new {
                    request_endpoint(cluster, host, |config| config.admits(host, network), &line)?.is_some()
                } else {
                    cluster.site.ctl(host, &line).is_ok()
                };
                if is_exposed {
                    cluster.model.change(|config| {
                        config.exposed.insert((host, network), admits_partner);
                        config.routes.insert(network, host);
                    });
                    router::route(cluster.site.external.router(), &network.subnets(), host)?;
                }
                Ok(())
            }
            Self::Unexpose(host, network) => {
                cluster.model.change(|config| _ = config.exposed.remove(&(host, network)));
                cluster.site.ctl(host, &format!("network unexpose {network}")).map(drop)
            }
        }
    }
}
