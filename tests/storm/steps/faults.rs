//! What happens to agents, hosts and the network. A fault lasts until a later step or the end of the burst heals it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Host, Model, Outage};

/// How long a step waits for the expiry of a worker. The manual names cases in which the timer does not run.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a short fault lasts. The nodes notice it, and must not give a backend up yet.
const BLINK: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    Stop(Host),
    Kill(Host),
    Freeze(Host),
    /// The agent is stopped, and started again at once.
    Restart(Host),
    /// The host drains itself, and boots again at once.
    Reboot(Host),
    PowerCut(Host),
    /// The host gets its power or its agent back.
    Resume(Host),
    Unplug(Host),
    Plug(Host),
    /// These hosts hear nothing of the others. Unless it is one-way, the others hear nothing of them either.
    Partition {
        side: BTreeSet<Host>,
        is_one_way: bool,
    },
    /// A piece of a partition heals: this host reaches all others again, and they reach it.
    Reunite(Host),
    /// The host is unplugged, or else cut off from the other hosts, for less than the default of `--reset-after`.
    Blink {
        host: Host,
        is_unplugged: bool,
    },
    /// The smallest piece of a partition heals.
    Unblock(Host, Host),
    /// The host begins or ceases to lose packets.
    Loss(Host, bool),
    /// The switch begins or ceases to filter the ports of containers' plain TCP.
    FilterPorts(bool),
    /// An ephemeral worker is unplugged until the managers have removed it.
    Expire(Host),
    /// So many seconds pass.
    Wait(u64),
}

impl Action for Fault {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let (host, faults) = (dice.pick(Host::ALL), &model.faults);
        Some(match dice.below(24) {
            0 => Self::Stop(host),
            1 => Self::Kill(host),
            2 => Self::Freeze(host),
            3 => Self::Restart(host),
            4 => [Self::Reboot, Self::PowerCut][dice.below(2)](host),
            5 | 6 => Self::Resume(dice.choose(faults.outages.keys().copied())?),
            7 => Self::Unplug(host),
            8 | 9 => Self::Plug(dice.choose(faults.unplugged.iter().copied())?),
            10 | 11 => {
                Self::Partition { side: [host, dice.pick(Host::ALL)].into(), is_one_way: dice.one_in(3) }
            }
            12 => Self::Reunite(dice.choose(&faults.blocked)?.0),
            13 | 14 => dice.choose(&faults.blocked).map(|(from, to)| Self::Unblock(*from, *to))?,
            15 => match dice.choose(&faults.lossy) {
                Some(lossy) => Self::Loss(*lossy, false),
                None => dice.one_in(2).then_some(Self::Loss(host, true))?,
            },
            16 | 17 => {
                Self::Expire(dice.choose(model.members().filter(|host| model.config().is_ephemeral(*host)))?)
            }
            18..21 => Self::Blink { host: dice.choose(model.present())?.host, is_unplugged: dice.one_in(2) },
            21 => Self::FilterPorts(!faults.filters_ports),
            _ => Self::Wait(dice.pick([1, 2, 4, 7])),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let faults = &model.faults;
        let is_plugged =
            |host| !faults.unplugged.contains(host) && faults.outages.get(host) != Some(&Outage::PoweredOff);
        match self {
            Self::Stop(host) | Self::Kill(host) | Self::Freeze(host) | Self::Restart(host) => {
                model.is_attended(*host)
            }
            Self::Reboot(host) | Self::PowerCut(host) => model.is_attended(*host) && is_plugged(host),
            Self::Resume(host) => !model.is_attended(*host),
            Self::Unplug(host) => is_plugged(host),
            Self::Plug(host) => faults.unplugged.contains(host),
            Self::Partition { .. } => faults.blocked.is_empty(),
            Self::Blink { host, .. } => is_plugged(host) && faults.blocked.is_empty(),
            Self::Reunite(host) => faults.blocked.iter().any(|(from, to)| from == host || to == host),
            Self::Unblock(from, to) => faults.blocked.contains(&(*from, *to)),
            Self::Loss(host, begins) => faults.lossy.contains(host) != *begins,
            Self::Expire(host) => {
                is_plugged(host) && model.config().is_ephemeral(*host) && !model.working_managers().is_empty()
            }
            Self::FilterPorts(begins) => faults.filters_ports != *begins,
            Self::Wait(_) => true,
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let Cluster { site, model } = cluster;
        match *self {
            Self::Stop(host) => site.node(lose_agent(model, host, Outage::Ended)).stop(),
            Self::Kill(host) => site.node(lose_agent(model, host, Outage::Ended)).kill(),
            Self::Freeze(host) => site.node(lose_agent(model, host, Outage::Frozen)).freeze(true),
            Self::Restart(host) => Self::Stop(host).run(cluster).and_then(|()| cluster.resume(host)),
            Self::Reboot(host) => {
                // A host shuts down even if it cannot prepare that, as when it is in no cluster.
                site.ctl(host, "node prepare-shutdown").ok();
                site.node(host).stop()?;
                Self::PowerCut(host).run(cluster)?;
                cluster.resume(host)
            }
            Self::PowerCut(host) => {
                model.burst.disturbed.insert(host);
                model.burst.rebooted.insert(host);
                site.power_off(lose_agent(model, host, Outage::PoweredOff))?;
                cluster.containers_on(host).into_iter().for_each(|id| cluster.site.stop_container(id));
                Ok(())
            }
            Self::Resume(host) => cluster.resume(host),
            Self::Unplug(host) => {
                model.faults.unplugged.insert(host);
                site.lab.disconnect(site.node(host))
            }
            Self::Plug(host) => {
                model.faults.unplugged.remove(&host);
                site.lab.reconnect(site.node(host))
            }
            Self::Partition { ref side, is_one_way } => {
                for other in Host::ALL.into_iter().filter(|host| !side.contains(host)) {
                    model.faults.blocked.extend(side.iter().map(|host| (other, *host)));
                    model
                        .faults
                        .blocked
                        .extend(side.iter().filter(|_| !is_one_way).map(|host| (*host, other)));
                }
                model.burst.partitioned.extend(side);
                site.set_switch(&model.faults)
            }
            Self::Blink { host, is_unplugged } => {
                let (begin, end) = if is_unplugged {
                    (Self::Unplug(host), Self::Plug(host))
                } else {
                    (Self::Partition { side: [host].into(), is_one_way: false }, Self::Reunite(host))
                };
                begin.run(cluster)?;
                cluster.note_time();
                std::thread::sleep(BLINK);
                end.run(cluster)
            }
            Self::Reunite(host) => {
                model.faults.blocked.retain(|(from, to)| *from != host && *to != host);
                site.set_switch(&model.faults)
            }
            Self::Unblock(from, to) => {
                model.faults.blocked.remove(&(from, to));
                site.set_switch(&model.faults)
            }
            Self::Loss(host, true) => {
                model.faults.lossy.insert(host);
                site.set_switch(&model.faults)
            }
            Self::Loss(host, false) => {
                model.faults.lossy.remove(&host);
                site.set_switch(&model.faults)
            }
            Self::FilterPorts(begins) => {
                model.faults.filters_ports = begins;
                site.set_switch(&model.faults)
            }
            Self::Expire(host) => Self::Unplug(host).run(cluster).map(|()| wait_for_expiry(cluster, host)),
            Self::Wait(seconds) => {
                std::thread::sleep(Duration::from_secs(seconds));
                Ok(())
            }
        }
    }
}

/// Enters the outage of a host's agent into the model, and returns the host.
pub(super) fn lose_agent(model: &mut Model, host: Host, outage: Outage) -> Host {
    model.faults.outages.insert(host, outage);
    model.burst.unattended.insert(host);
    host
}

fn wait_for_expiry(cluster: &Cluster<'_>, host: Host) {
    let (deadline, manager) = (Instant::now() + EXPIRY_TIMEOUT, cluster.model.working_managers()[0]);
    let is_removed = || {
        let rows = cluster.site.node(manager).node_rows();
        rows.is_ok_and(|rows| rows.iter().all(|row| row.hostname != host.to_string()))
    };
    while Instant::now() < deadline && !is_removed() {
        std::thread::sleep(Duration::from_millis(250));
    }
}
