//! Bans of managers and of workers, and a list.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::cluster::optional;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Answer, Ban, Config, Host, Model, ServiceName, Visitor};

/// Entries of a list that cover the nodes, Docker's bridge and the networks. A list must never ban these.
const OWN_SUBNETS: &str = "198.51.100.0/24\n2001:db8::/64\n172.16.0.0/12\nfd17::/64\n10.0.0.0/8\n";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BanStep {
    /// Makes a ban, or replaces the list.
    Add(Ban),
    /// Replaces the list by one that also covers the cluster's own addresses.
    AddWideList(Option<ServiceName>),
    Remove(Ban),
}

impl Action for BanStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let (name, is_for_all) = (dice.pick(ServiceName::ALL), dice.one_in(2));
        let service = Some(name).filter(|_| !is_for_all);
        Some(match dice.below(9) {
            0 => Self::Add(Ban::Single(dice.pick(Visitor::ALL), service)),
            1 => Self::Add(Ban::List(service)),
            2..4 => Self::Add(Ban::OfWorker(dice.pick(Host::ALL), name)),
            4 => Self::AddWideList(service),
            _ => Self::Remove(dice.choose(model.config().bans.iter().copied())?),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let config = model.config();
        let managers_can = !model.working_managers().is_empty();
        let is_settled = |host| {
            model.is_listed(host) && model.is_attended(host) && !model.burst.unattended.contains(&host)
        };
        match *self {
            Self::Add(Ban::Single(_, service) | Ban::List(service)) => {
                // A manager looks the service up in its own replica.
                managers_can
                    && service.is_none_or(|name| {
                        model.is_constant(|it| it.services.contains_key(&name))
                            && config.services.contains_key(&name)
                    })
            }
            // The last release bans them.
            Self::AddWideList(service) => {
                model.older_node.is_none() && Self::Add(Ban::List(service)).is_possible(model)
            }
            Self::Add(Ban::OfWorker(host, name)) => {
                let serves = |config: &Config| {
                    let mut backends =
                        model.present().filter(|it| it.host == host && it.service == Some(name));
                    !config.managers().contains(&host)
                        && config.may_serve(host, name)
                        && backends.any(|it| config.is_backend(it) == Answer::Yes)
                };
                is_settled(host) && model.at(host, serves) == Answer::Yes
            }
            // The others must hear of it before the worker can expire.
            Self::Remove(ban @ Ban::OfWorker(host, _)) => {
                config.bans.contains(&ban) && is_settled(host) && model.is_whole()
            }
            Self::Remove(ban @ (Ban::Single(..) | Ban::List(_))) => {
                config.bans.contains(&ban)
                    && managers_can
                    && model.is_constant(|config| config.bans.contains(&ban))
            }
            Self::Add(Ban::Orphaned(_)) | Self::Remove(Ban::Orphaned(_)) => false,
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let addresses = |visitor: Visitor| visitor.addresses().texts();
        match *self {
            Self::Add(ban @ Ban::Single(visitor, service)) => {
                let line = format!(
                    "ban add {} --force {}",
                    addresses(visitor).join(" "),
                    optional("--service", service)
                );
                cluster.change(&line, |config| _ = config.bans.insert(ban))
            }
            Self::Add(Ban::List(service)) => import(cluster, service, ""),
            Self::AddWideList(service) => import(cluster, service, OWN_SUBNETS),
            Self::Add(ban @ Ban::OfWorker(host, name)) => {
                cluster.model.change(|config| _ = config.bans.insert(ban));
                let line = format!(
                    "ban add {} --for 1d --service {name} --author of-{name}",
                    addresses(Visitor::Stranger).join(" ")
                );
                cluster.site.ctl(host, &line).map(drop)
            }
            Self::Remove(ban @ Ban::OfWorker(host, name)) => {
                cluster.model.change(|config| _ = config.bans.remove(&ban));
                cluster
                    .site
                    .ctl(
                        host,
                        &format!("ban rm {} --author of-{name}", addresses(Visitor::Stranger).join(" ")),
                    )
                    .map(drop)
            }
            Self::Remove(Ban::List(_)) => {
                cluster.change("ban rm storm", |config| config.bans.retain(|ban| !is_list(ban)))
            }
            Self::Remove(Ban::Single(visitor, _)) => remove_all(cluster, visitor),
            Self::Add(Ban::Orphaned(_)) | Self::Remove(Ban::Orphaned(_)) => Ok(()),
        }
    }
}

const fn is_list(ban: &Ban) -> bool {
    matches!(ban, Ban::List(_))
}

/// Replaces the list by one with the stranger and these further lines.
fn import(cluster: &mut Cluster<'_>, service: Option<ServiceName>, further: &str) -> Result<()> {
    // Each version has other prefixes beside the stranger's.
    let (file, filler) = (cluster.site.lab.folder().join("list.txt"), cluster.model.last_container);
    let [v4, v6] = Visitor::Stranger.addresses().0;
    std::fs::write(&file, format!("2001:db8:bad:{filler:x}::/64\n{v4}\n{v6}\n{further}"))?;
    let line = format!("ban import storm '{}' {}", file.display(), optional("--service", service));
    cluster.change(&line, |config| {
        config.bans.retain(|ban| !is_list(ban));
        config.bans.insert(Ban::List(service));
    })
}

/// A manager ends all bans of an address, and of those of workers the ones that it has heard of.
fn remove_all(cluster: &mut Cluster<'_>, visitor: Visitor) -> Result<()> {
    let model = cluster.model.clone();
    let is_heard_of = |ban: &Ban, host, name| {
        model.is_constant(|config| config.bans.contains(ban) && config.may_serve(host, name))
            && model.config().may_serve(host, name)
            && model.burst.is_calm()
    };
    let after = |ban: &Ban| match *ban {
        Ban::Single(banned, _) if banned == visitor => None,
        Ban::OfWorker(host, name) if visitor == Visitor::Stranger => {
            (!is_heard_of(ban, host, name)).then_some(Ban::Orphaned(name))
        }
        other => Some(other),
    };
    cluster.model.change(|config| config.bans = config.bans.iter().filter_map(after).collect());
    visitor
        .addresses()
        .texts()
        .iter()
        .try_for_each(|address| cluster.command(&format!("ban rm {address}")).map(drop))
}

/// Enters into the model that a host is no longer the node that has made its bans. They end if it `is_removed`.
pub(super) fn forget_author(config: &mut Config, host: Host, is_removed: bool) {
    let after = |ban: &Ban| match *ban {
        Ban::OfWorker(author, name) if author == host => (!is_removed).then_some(Ban::Orphaned(name)),
        other => Some(other),
    };
    config.bans = config.bans.iter().filter_map(after).collect();
}
