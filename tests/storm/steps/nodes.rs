//! Members: their labels, availability and roles, their removal and their return.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::bans::forget_author;
use super::{Action, Cluster, upgrade};
use crate::dice::Dice;
use crate::model::{Availability, EPHEMERAL_TIMEOUT, Host, Member, Model, Zone};
use crate::site::Site;

/// The port of the API between nodes.
const API_PORT: u16 = 2377;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeStep {
    Label(Host, Option<Zone>),
    Availability(Host, Availability),
    /// Confirms the labels of an unknown node.
    Confirm(Host),
    Promote(Host),
    Demote(Host),
    /// Removes a worker by force, whether it runs or not.
    Remove(Host),
    /// A host that is no member leaves, and joins as a new worker.
    Join {
        host: Host,
        is_ephemeral: bool,
    },
    /// An expired worker gets the current token, with which it returns by itself.
    GiveToken(Host),
}

impl Action for NodeStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        use Availability::{Active, Drain, Pause};
        let outsider = dice.choose(Host::ALL.into_iter().filter(|host| !model.is_member(*host)));
        if let Some(host) = outsider.filter(|_| dice.one_in(2)) {
            let has_returned = model.locked_out.get(&host).is_some_and(|worker| worker.needs_only_token);
            return Some(if has_returned {
                Self::GiveToken(host)
            } else {
                Self::Join { host, is_ephemeral: dice.one_in(2) }
            });
        }
        let host = dice.pick(Host::ALL);
        Some(match dice.below(15) {
            0..8 if model.config().members.get(&host)?.is_unknown => Self::Confirm(host),
            0..6 => Self::Label(host, dice.pick([Some(Zone::Dmz), Some(Zone::Dmz), Some(Zone::Lan), None])),
            6..9 if !model.config().is(host, Active) => Self::Availability(host, Active),
            6 | 7 => Self::Availability(host, dice.pick([Drain, Drain, Pause])),
            8 | 9 => Self::Promote(host),
            10..14 => Self::Demote(host),
            _ => Self::Remove(host),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let config = model.config();
        let (managers, working) = (config.managers(), model.working_managers());
        // A change of the roles needs a quorum of the old and of the new managers.
        let all_work = managers.iter().all(|manager| model.is_in_touch(*manager));
        let listed = |host| config.members.get(&host).filter(|_| model.is_listed(host));
        !working.is_empty()
            && match *self {
                Self::Label(host, zone) => listed(host).is_some_and(|member| member.zone != zone),
                Self::Availability(host, availability) => {
                    listed(host).is_some_and(|member| member.availability != availability)
                }
                Self::Confirm(host) => listed(host).is_some_and(|member| member.is_unknown),
                Self::Promote(host) => {
                    all_work
                        && managers.len() < 3
                        && !managers.contains(&host)
                        && model.is_in_touch(host)
                        && model.older_node != Some(host)
                }
                Self::Demote(host) => all_work && managers.len() > 1 && managers.contains(&host),
                Self::Remove(host) => {
                    config.members.len() > 4 && listed(host).is_some_and(|member| !member.is_manager)
                }
                Self::Join { host, .. } => {
                    !model.is_member(host) && working.iter().all(|manager| model.are_linked(host, *manager))
                }
                Self::GiveToken(host) => {
                    model.locked_out.get(&host).is_some_and(|worker| worker.needs_only_token)
                }
            }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let mut update = |line: String, host, edit: &dyn Fn(&mut Member)| {
            cluster.change(&line, |config| config.update_member(host, edit))
        };
        match *self {
            Self::Label(host, zone) => {
                let flag = zone
                    .map_or_else(|| "--label-rm zone".to_owned(), |zone| format!("--label-add zone={zone}"));
                update(format!("node update {host} {flag}"), host, &|member| member.zone = zone)
            }
            Self::Availability(host, availability) => {
                update(format!("node update {host} --availability {availability}"), host, &|member| {
                    member.availability = availability;
                })
            }
            Self::Promote(host) => update(format!("node promote {host}"), host, &|member| {
                *member = Member { is_manager: true, is_ephemeral: false, ..*member }
            }),
            Self::Confirm(host) => {
                update(format!("node update {host} --confirm"), host, &|member| member.is_unknown = false)
            }
            Self::Demote(host) => {
                update(format!("node demote {host}"), host, &|member| member.is_manager = false)
            }
            Self::Remove(host) => {
                cluster.model.burst.disturbed.insert(host);
                cluster.model.has_new_token |= cluster.model.config().managers().contains(&host);
                cluster.change(&format!("node rm --force {host}"), |config| {
                    config.members.remove(&host);
                    forget_author(config, host, true);
                })
            }
            Self::Join { host, is_ephemeral } => join_anew(cluster, host, Member::new(false, is_ephemeral)),
            Self::GiveToken(host) => {
                let token = cluster.command("cluster join-token --quiet worker")?;
                std::fs::write(cluster.site.token_file(host), token)?;
                let worker = cluster.model.locked_out.remove(&host).context("it is not locked out")?;
                cluster.model.change(|config| _ = config.members.insert(host, worker.member));
                cluster.model.burst.disturbed.insert(host);
                Ok(())
            }
        }
    }
}

fn join_anew(cluster: &mut Cluster<'_>, host: Host, member: Member) -> Result<()> {
    // An upgrade does not promise that a host of the last release can join.
    if cluster.model.older_node == Some(host) {
        upgrade::install(cluster, host)?;
    }
    cluster.model.burst.disturbed.insert(host);
    cluster.model.locked_out.remove(&host);
    cluster.model.change(|config| {
        config.members.insert(host, member);
        forget_author(config, host, false);
        config.exposed.retain(|(exposing, _), _| *exposing != host);
    });
    cluster.site.ctl(host, "cluster leave --force")?;
    cluster.containers_on(host).into_iter().for_each(|id| cluster.remove_container(id));
    cluster.insist(|cluster, manager| join(&cluster.site, host, member, manager))
}

/// Lets a host with a running agent join through a manager.
pub(crate) fn join(site: &Site<'_>, host: Host, member: Member, manager: Host) -> Result<()> {
    site.ctl(host, &join_line(site, site.node(host).addr(), member, manager)?).map(drop)
}

/// Returns the command by which a host with the address `own` joins through a manager.
pub(super) fn join_line(site: &Site<'_>, own: IpAddr, member: Member, manager: Host) -> Result<String> {
    let role = if member.is_manager { "manager" } else { "worker" };
    let token = site.ctl(manager, &format!("cluster join-token --quiet {role}"))?;
    let ephemeral = format!("--ephemeral --ephemeral-timeout {}s", EPHEMERAL_TIMEOUT.as_secs());
    let ephemeral = if member.is_ephemeral { &ephemeral } else { "" };
    let manager = SocketAddr::new(site.node(manager).addr(), API_PORT);
    Ok(format!("cluster join --if-not-exists --token {token} --advertise-addr {own} {ephemeral} {manager}"))
}
