//! Networks, their constraints, and `network expose`.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::eventually;
use serde::{Deserialize, Serialize};

use super::cluster::optional;
use super::containers::request_endpoint;
use super::{Action, Cluster, manifest};
use crate::dice::Dice;
use crate::model::{BRIDGE_HOST, Constraint, Host, Model, NetworkName, PORT, Visitor};
use crate::site::router;

/// How long a host may take to change its routes.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);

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
        Some(match dice.below(9) {
            0..4 => Self::Set(network, draw_constraint(dice)),
            4 => Self::Remove(network),
            5 => Self::Expose { host: dice.pick(Host::ALL), network, admits_partner: dice.one_in(2) },
            // Only this host has a second device, on which an address can be forged.
            6 => Self::Expose { host: BRIDGE_HOST, network, admits_partner: true },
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
                let subnets = network.select(network.subnets()).join(" --subnet ");
                let internal = if network.is_internal() { "--internal" } else { "" };
                let constraint = optional("--constraint", constraint);
                cluster
                    .command(&format!("network create {network} --subnet {subnets} {internal} {constraint}"))
                    .map(drop)
            }
            Self::Remove(network) => cluster
                .change(&format!("network rm {network}"), |config| _ = config.networks.remove(&network)),
            Self::Expose { host, network, admits_partner } => {
                let partner =
                    admits_partner.then(|| network.select(Visitor::Partner.addresses().texts()).join(","));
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
                cluster.site.ctl(host, &format!("network unexpose {network}"))?;
                // The last release leaves connections open, and sends their packets to the router.
                if cluster.model.older_node == Some(host) {
                    return Ok(());
                }
                cluster.model.burst.unexposed.insert((host, network));
                expect_no_route(cluster, host, network)
            }
        }
    }
}

/// Checks that the host sends nothing for the network by its default route, in clear.
fn expect_no_route(cluster: &Cluster<'_>, host: Host, network: NetworkName) -> Result<()> {
    let has_no_route = || {
        for (any, address) in
            network.select(["0.0.0.0:0", "[::]:0"].map(String::from)).iter().zip(network.addresses(200).0)
        {
            let result = UdpSocket::bind(any)?.connect((address, PORT)).map_err(|error| error.kind());
            ensure!(result == Err(ErrorKind::HostUnreachable), "a socket for {address} gets {result:?}");
        }
        Ok(())
    };
    let what = format!("{host} has no route to {network}");
    eventually(&what, ROUTE_TIMEOUT, || cluster.site.node(host).netns().run(has_no_route))
}
