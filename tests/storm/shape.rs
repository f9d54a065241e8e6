//! The cluster with which a storm begins.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;
use overlay_harness::{Topology, release};
use serde::{Deserialize, Serialize};

use crate::dice::Dice;
use crate::model::{Config, Host, Member, Model};
use crate::site::Site;
use crate::steps::join;

/// The last release, and its level.
const LAST_RELEASE: (&str, u8) = ("eb28f16", 7);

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

    pub(crate) fn topology(&self) -> Topology {
        let topology = Topology::of(Host::ALL.len() as u8).without_capture();
        if self.over_ipv6 { topology.over_ipv6() } else { topology }
    }

    /// Starts the agents, forms the cluster, and returns its model.
    pub(crate) fn form_cluster(&self, site: &Site<'_>) -> Result<Model> {
        let (commit, level) = LAST_RELEASE;
        if let Some(host) = self.older_node {
            site.node(host).install(release(commit)?.join("overlayd"));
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
        // With `--image-labels warn`, a cluster begins at a low level.
        let options = if self.is_upgraded { "--image-labels warn" } else { "" };
        let address = site.node(Host::N1).addr();
        site.ctl(Host::N1, &format!("cluster init --advertise-addr {address} {encrypt} {options}"))?;
        if self.is_upgraded {
            site.ctl(Host::N1, &format!("cluster update --level {level}"))?;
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
