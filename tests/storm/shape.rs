//! The cluster with which a storm begins.

use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

use anyhow::Result;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Topology, release};
use serde::{Deserialize, Serialize};

use crate::dice::Dice;
use crate::model::{Answer, Config, Host, LEVEL, Member, Model};
use crate::site::Site;
use crate::steps::join;

/// The commit of the last release.
const LAST_RELEASE: &str = "eb28f16";

/// The first line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    /// The first hosts are the managers.
    managers: usize,
    ephemeral: BTreeSet<Host>,
    /// Whether the nodes advertise IPv6 addresses. Clients always use both families.
    over_ipv6: bool,
    is_encrypted: bool,
    /// Whether the last release has created the cluster, which keeps that release's level until a step raises it.
    is_upgraded: bool,
    /// A permanent worker with the agent of the last release.
    older_node: Option<Host>,
    /// Whether the nodes have the setting `direct_routing`.
    #[serde(default)]
    routes_directly: bool,
    /// Whether the hosts have firewalls, of which some drop the stranger. Those count only at this release's level.
    #[serde(default)]
    has_firewalls: bool,
}

impl Shape {
    pub(crate) fn draw(dice: &mut Dice) -> Self {
        let managers = dice.pick([1, 3]);
        let older_node = dice.sometimes(4, [Host::N4]);
        let workers = Host::ALL.into_iter().skip(managers).filter(|host| Some(*host) != older_node);
        let shape = Self {
            managers,
            ephemeral: workers.filter(|_| !dice.one_in(3)).collect(),
            over_ipv6: dice.one_in(3),
            is_encrypted: dice.one_in(3),
            is_upgraded: dice.one_in(4) || older_node.is_some(),
            older_node,
            routes_directly: dice.one_in(2),
            has_firewalls: false,
        };
        Self { has_firewalls: !shape.is_upgraded && dice.one_in(2), ..shape }
    }

    /// Whether the storm needs the programs of the last release.
    const fn needs_last_release(&self) -> bool {
        self.is_upgraded || self.older_node.is_some()
    }

    pub(crate) fn topology(&self) -> Topology {
        let topology = Topology::of(Host::ALL.len() as u8 + 1).without_capture();
        if self.over_ipv6 { topology.over_ipv6() } else { topology }
    }

    /// Starts the agents, forms the cluster, and returns its model.
    pub(crate) fn form_cluster(&self, site: &mut Site<'_>) -> Result<Model> {
        if self.needs_last_release() {
            let folder = release(LAST_RELEASE)?;
            self.older_node
                .into_iter()
                .chain([Host::N1])
                .try_for_each(|host| site.install(host, Some(&folder)))?;
        }
        site.routes_directly = self.routes_directly;
        site.has_firewalls = self.has_firewalls;
        for host in Host::ALL {
            site.load_firewall(host)?;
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
        let first = site.node(Host::N1);
        site.ctl(Host::N1, &format!("cluster init --advertise-addr {} {encrypt}", first.addr()))?;
        let member = |host| Member::new((host as usize) < self.managers, self.ephemeral.contains(&host));
        if let Some(host) = self.older_node {
            join(site, host, member(host), Host::N1)?;
        }
        // With `AGENTS`, today's programs are those of a release too.
        let is_raised = first.status()?.level.is_some_and(|level| level.0 == LEVEL);
        if self.needs_last_release() {
            first.stop()?;
            site.install(Host::N1, None)?;
            first.start()?;
            first.wait_ready(READY_TIMEOUT)?;
        }
        for host in Host::ALL.into_iter().skip(1).filter(|host| Some(*host) != self.older_node) {
            join(site, host, member(host), Host::N1)?;
        }
        let members = Host::ALL.map(|host| (host, member(host))).into();
        let config = Config { members, is_encrypted: self.is_encrypted, ..Config::default() };
        let mut model = Model::new(config, self.older_node, Instant::now());
        model.has_firewalls = self.has_firewalls;
        model.is_over_ipv6 = self.over_ipv6;
        model.is_raised = is_raised.into();
        model.translates = Answer::promised_if(is_raised);
        Ok(model)
    }
}
