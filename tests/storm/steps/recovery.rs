//! Backups, and the recoveries of `docs/how-to/recover.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::eventually;
use serde::{Deserialize, Serialize};

use super::bans::BanStep;
use super::faults::{Fault, lose_agent};
use super::policies::PolicyStep;
use super::services::ServiceStep;
use super::{Action, Cluster, Step};
use crate::dice::Dice;
use crate::model::{
    Answer, Ban, Host, LockedOut, Model, Outage, Policy, PolicyName, Selector, Service, ServiceName, Tier,
    Visitor,
};

/// The number of nodes that must answer, so that all that they agree on comes back.
const WITNESSES: usize = 3;

/// How long a change may take to reach a node, and a late node's restriction to reach the new manager.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecoveryStep {
    Backup,
    /// All managers lose their logs, and this member restores the backup.
    Restore(Host),
    /// The agents of all other managers are killed, and this one forces a new cluster.
    ForceNewCluster(Host),
    /// The agents of all managers are killed, and the worker `host` recovers the cluster from its replica. The others are told to
    /// trust it, the former managers after their return, with their logs or without.
    TakeOver {
        host: Host,
        keeps_logs: bool,
    },
    /// A restriction reaches only the managers and the worker `late`, and they all fail. The member `host` has missed it, and
    /// recovers the cluster: as a worker from a backup, and as a manager by force. Then `late` returns.
    Late {
        host: Host,
        late: Host,
        restriction: Restriction,
    },
}

/// A change that only narrows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Restriction {
    /// The service admits only the partner.
    AllowFrom(ServiceName),
    /// The stranger is banned.
    Ban,
    /// A new policy lets nobody into this tier.
    Policy(PolicyName, Tier),
}

impl Restriction {
    /// Returns the step that makes the restriction, unless the cluster has it already.
    fn step(self, model: &Model) -> Option<Step> {
        let config = model.config();
        match self {
            Self::AllowFrom(name) => {
                let open = config.services.get(&name).filter(|service| !service.is_private)?;
                Some(Step::Service(ServiceStep::Set(name, Service { is_private: true, ..*open })))
            }
            Self::Ban => config
                .bans
                .is_empty()
                .then_some(Step::Ban(BanStep::Add(Ban::Single(Visitor::Stranger, None)))),
            Self::Policy(name, tier) => {
                let policy =
                    Policy { selector: Selector::Tier(tier), inbound: Some(BTreeSet::new()), outbound: None };
                Some(Step::Policy(PolicyStep::Create(name, policy)))
            }
        }
    }

    /// Checks that a node shows the restriction.
    fn expect_on(self, cluster: &Cluster<'_>, host: Host) -> Result<()> {
        let [partner, stranger] = Visitor::ALL.map(|visitor| visitor.addresses().0[0].to_string());
        let (line, trace) = match self {
            Self::AllowFrom(name) => (format!("service inspect {name}"), partner),
            Self::Ban => ("ban ls".to_owned(), stranger),
            Self::Policy(name, tier) => (format!("policy inspect {name}"), tier.to_string()),
        };
        ensure!(cluster.site.ctl(host, &line)?.contains(&trace), "`{line}` on {host} lacks {trace}");
        Ok(())
    }
}

impl Action for RecoveryStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let host = dice.pick(Host::ALL);
        Some(match dice.below(12) {
            0 => Self::Backup,
            1 => Self::ForceNewCluster(host),
            10 | 11 => Self::TakeOver { host, keeps_logs: dice.one_in(2) },
            2 | 3 => {
                let policy = Restriction::Policy(dice.pick(PolicyName::ALL), dice.pick(Tier::ALL));
                let clients = Restriction::AllowFrom(dice.pick(ServiceName::ALL));
                Self::Late {
                    host,
                    late: dice.pick(Host::ALL),
                    restriction: dice.pick([clients, Restriction::Ban, policy]),
                }
            }
            _ if model.backup.is_none() => dice.one_in(3).then_some(Self::Backup)?,
            _ => Self::Restore(host),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let managers = model.config().managers();
        // The model can tell what comes back only if the nodes agree on all that they know.
        let is_agreed = !model.burst.has_changed && !model.burst.has_new_trust;
        let answering = |host| {
            model.members().filter(|other| model.is_listed(*other) && model.are_linked(host, *other)).count()
        };
        let can_recover = |host| {
            is_agreed
                && model.is_in_touch(host)
                && answering(host) >= WITNESSES
                && managers.iter().all(|it| model.is_attended(*it))
        };
        match *self {
            Self::Backup => !model.working_managers().is_empty() && !model.burst.has_new_trust,
            Self::Restore(host) => {
                model.backup.is_some() && can_recover(host) && model.older_node != Some(host)
            }
            Self::ForceNewCluster(host) => {
                managers.len() > 1 && managers.contains(&host) && can_recover(host)
            }
            // The last release has no command to trust a CA.
            Self::TakeOver { host, .. } => {
                model.older_node.is_none()
                    && model.is_whole()
                    && model.burst.is_calm()
                    && !model.burst.has_new_trust
                    && model.locked_out.is_empty()
                    && model.members().all(|it| model.is_listed(it))
                    && model.is_constant(|config| (config.members.clone(), config.is_encrypted))
                    && model.is_member(host)
                    && !managers.contains(&host)
            }
            // The last release does not hand its restrictions over, and two managers have no quorum without one of them.
            Self::Late { host, late, restriction } => {
                model.older_node.is_none()
                    && model.is_whole()
                    && model.burst.is_calm()
                    && !model.burst.has_new_trust
                    && Host::ALL.into_iter().all(|it| model.is_member(it))
                    && model.is_constant(|config| (config.members.clone(), config.is_encrypted))
                    && late != host
                    && !managers.contains(&late)
                    && (managers.len() == 3 || !managers.contains(&host))
                    && restriction.step(model).is_some_and(|step| step.is_possible(model))
            }
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let file = backup_file(cluster);
        let managers = cluster.model.config().managers();
        let (host, restores) = match *self {
            Self::Late { host, late, restriction } => {
                return recover_behind(cluster, host, late, restriction);
            }
            Self::TakeOver { host, keeps_logs } => return take_over(cluster, host, keeps_logs),
            Self::Backup => {
                cluster.model.backup = Some(cluster.model.config().clone());
                let backup = cluster.command("cluster backup -")?;
                return Ok(std::fs::write(file, backup)?);
            }
            Self::Restore(host) => {
                lose_logs(cluster, &managers)?;
                managers.iter().try_for_each(|manager| cluster.resume(*manager))?;
                (host, true)
            }
            Self::ForceNewCluster(host) => {
                for other in managers.iter().filter(|manager| **manager != host) {
                    cluster.site.node(lose_agent(&mut cluster.model, *other, Outage::Ended)).kill()?;
                }
                (host, false)
            }
        };
        recover(cluster, host, restores)
    }
}

fn backup_file(cluster: &Cluster<'_>) -> PathBuf {
    cluster.site.lab.folder().join("backup.json")
}

/// Kills the agents of these managers, and deletes their logs.
fn lose_logs(cluster: &mut Cluster<'_>, managers: &[Host]) -> Result<()> {
    for manager in managers {
        let node = cluster.site.node(lose_agent(&mut cluster.model, *manager, Outage::Ended));
        node.kill()?;
        std::fs::remove_file(node.state_dir().join("raft.redb"))?;
    }
    Ok(())
}

fn wait_for_same_version(cluster: &Cluster<'_>) -> Result<()> {
    eventually("all nodes have the same version", SPREAD_TIMEOUT, || {
        let version = |host| Ok(cluster.site.node(host).status()?.intent_version);
        let versions = cluster.model.members().map(version).collect::<Result<BTreeSet<_>>>()?;
        ensure!(versions.len() == 1, "they have {versions:?}");
        Ok(())
    })
}

fn take_over(cluster: &mut Cluster<'_>, host: Host, keeps_logs: bool) -> Result<()> {
    let managers = cluster.model.config().managers();
    wait_for_same_version(cluster)?;
    if keeps_logs {
        managers.iter().try_for_each(|manager| Fault::Kill(*manager).run(cluster))?;
    } else {
        lose_logs(cluster, &managers)?;
    }
    // While other workers are untold, the command fails even if the host has taken over.
    let recover = |host: Host| -> Result<String> {
        let output = cluster.site.node(host).ctl_output(&["cluster", "recover", "--no-ssh"])?;
        let error = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.success() || error.contains("the recovery is not complete"),
            "on {host}: {}: {error}",
            output.status
        );
        Ok(String::from_utf8(output.stdout)?)
    };
    // A rotation may have made one more step, and the refusal then names the worker that has it.
    let (host, output) = match recover(host) {
        Ok(output) => (host, output),
        Err(error) => {
            let is_named =
                |it: &Host| format!("{error:#}").contains(&format!("{it} has changes that this node lacks"));
            let newer = Host::ALL.into_iter().find(is_named).ok_or(error)?;
            (newer, recover(newer)?)
        }
    };
    let trust = output.lines().find_map(|line| line.strip_prefix("    overlayctl ")).context("no command")?;
    cluster.model.backup = None;
    enter_only_manager(&mut cluster.model, host);
    let workers: Vec<_> =
        cluster.model.members().filter(|it| *it != host && !managers.contains(it)).collect();
    for other in workers.into_iter().chain(managers) {
        cluster.resume(other)?;
        cluster.model.burst.unattended.insert(other);
        cluster.site.ctl(other, trust)?;
    }
    Ok(())
}

fn recover_behind(cluster: &mut Cluster<'_>, host: Host, late: Host, restriction: Restriction) -> Result<()> {
    let mut managers = cluster.model.config().managers();
    let restores = !managers.contains(&host);
    managers.retain(|manager| *manager != host);
    let behind: Vec<_> = Host::ALL.into_iter().filter(|it| *it != late && !managers.contains(it)).collect();
    wait_for_same_version(cluster)?;
    RecoveryStep::Backup.run(cluster)?;
    behind.iter().try_for_each(|host| Fault::Kill(*host).run(cluster))?;
    restriction.step(&cluster.model).context("the cluster has the restriction already")?.run(cluster)?;
    eventually("the restriction spreads", SPREAD_TIMEOUT, || restriction.expect_on(cluster, late))?;
    Fault::Stop(late).run(cluster)?;
    if restores {
        lose_logs(cluster, &managers)?;
    } else {
        managers.iter().try_for_each(|manager| Fault::Kill(*manager).run(cluster))?;
    }
    behind.iter().try_for_each(|host| cluster.resume(*host))?;
    recover(cluster, host, restores)?;
    cluster.resume(late)?;
    // The model could not tell what a later command does to a restriction that is still on its way.
    eventually("the restriction comes back", SPREAD_TIMEOUT, || restriction.expect_on(cluster, host))
}

/// Makes a host the only manager: it `restores` the backup, or forces a new cluster.
fn recover(cluster: &mut Cluster<'_>, host: Host, restores: bool) -> Result<()> {
    let line = if restores {
        format!("cluster restore '{}'", backup_file(cluster).display())
    } else {
        "cluster init --force-new-cluster".to_owned()
    };
    let model = &mut cluster.model;
    // Encryption that was turned off after the backup comes back at once, so traffic waits for the handshakes.
    let was_encrypted = restores && model.backup.as_ref().is_some_and(|backup| backup.is_encrypted);
    if was_encrypted && !(model.config().is_encrypted && model.is_constant(|config| config.is_encrypted)) {
        model.burst.disturbed.extend(Host::ALL);
    }
    if restores {
        // The options of the cluster are those of the backup.
        model.allows_clear_text = Answer::Maybe & model.is_raised;
        // A worker that has expired may be in the backup. The checks learn whether it has come back.
        for (worker, LockedOut { member, .. }) in std::mem::take(&mut model.locked_out) {
            model.burst.disturbed.insert(worker);
            model.change(|config| _ = config.members.insert(worker, member));
        }
    }
    if was_encrypted {
        model.change(|config| config.is_encrypted = true);
    }
    enter_only_manager(model, host);
    cluster.insist(|cluster, _| cluster.site.ctl(host, &line)).map(drop)
}

/// Enters into the model what each recovery does.
fn enter_only_manager(model: &mut Model, host: Host) {
    model.replace_trust();
    model.has_new_token = true;
    model.burst.unattended.insert(host);
    model.change(|config| {
        config.members.iter_mut().for_each(|(member, said)| said.is_manager = *member == host);
        config.update_member(host, |member| member.is_ephemeral = false);
    });
}
