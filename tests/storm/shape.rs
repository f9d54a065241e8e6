//! The cluster with which a storm begins.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{LAST_RELEASE, Topology, binaries, release};
use serde::{Deserialize, Serialize};

use crate::dice::Dice;
use crate::model::{Config, Host, Member, Model};
use crate::site::Site;
use crate::steps::join;

/// The first line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    /// The first hosts are the managers.
    managers: usize,
    ephemeral: BTreeSet<Host>,
    /// Whether the nodes advertise IPv6 addresses. Containers and clients always use both families.
    over_ipv6: bool,
    is_encrypted: bool,
    /// Whether the cluster has the level of the last release, as after an upgrade.
    is_upgraded: bool,
    /// A permanent worker with the agent of the last release.
    older_node: Option<Host>,
    /// Whether the nodes have the setting `direct_routing`.
    #[serde(default)]
    routes_directly: bool,
}

impl Shape {
    pub(crate) fn draw(dice: &mut Dice) -> Self {
        let managers = dice.pick([1, 3]);
        let older_node = dice.sometimes(4, [Host::N4]);
        let workers = Host::ALL.into_iter().skip(managers).filter(|host| Some(*host) != older_node);
        Self {
            managers,
            ephemeral: workers.filter(|_| !dice.one_in(3)).collect(),
            over_ipv6: dice.one_in(3),
            is_encrypted: dice.one_in(3),
            is_upgraded: older_node.is_some() || dice.one_in(2),
            older_node,
            routes_directly: dice.one_in(2),
        }
    }

    /// Makes it a new cluster, unless it has a node of the last release.
    pub(crate) fn new_if_possible(self) -> Self {
        Self { is_upgraded: self.older_node.is_some(), ..self }
    }

    pub(crate) fn topology(&self) -> Topology {
        let topology = Topology::of(Host::ALL.len() as u8).without_capture();
        if self.over_ipv6 { topology.over_ipv6() } else { topology }
    }

    /// Starts the agents, forms the cluster, and returns its model.
    pub(crate) fn form_cluster(&self, site: &Site<'_>) -> Result<Model> {
        // Only the last release creates a cluster of its level.
        for host in self.older_node.into_iter().chain(self.is_upgraded.then_some(Host::N1)) {
            site.node(host).install(release(LAST_RELEASE)?.join("overlayd"));
        }
        for host in Host::ALL {
            let node = site.node(host);
            if self.routes_directly {
                fs::write(
                    node.config(),
                    "direct_routing = true\n".to_owned() + &fs::read_to_string(node.config())?,
                )?;
            }
            node.start()?;
        }
        let encrypt = if self.is_encrypted { "--encrypt" } else { "" };
        let address = site.node(Host::N1).addr();
        site.ctl(Host::N1, &format!("cluster init --advertise-addr {address} {encrypt}"))?;
        if self.is_upgraded {
            let first = site.node(Host::N1);
            first.stop()?;
            first.install(binaries::overlayd()?);
            first.start()?;
            first.wait_ready(READY_TIMEOUT)?;
        }
        let mut config = Config { is_encrypted: self.is_encrypted, ..Config::default() };
        for host in Host::ALL {
            let member = Member::new((host as usize) < self.managers, self.ephemeral.contains(&host));
            if host != Host::N1 {
                join(site, host, member, Host::N1)?;
            }
            config.members.insert(host, member);
        }
        let mut model = Model::new(config, self.older_node);
        model.is_over_ipv6 = self.over_ipv6;
        Ok(model)
    }
}
