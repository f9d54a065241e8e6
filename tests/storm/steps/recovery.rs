//! Backups, and the two recoveries of `docs/how-to/recover.md`.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::faults::lose_agent;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Host, LockedOut, Model, Outage};

/// The number of nodes that must answer, so that all that they agree on comes back.
const WITNESSES: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecoveryStep {
    Backup,
    /// All managers lose their logs, and this member restores the backup.
    Restore(Host),
    /// The agents of all other managers are killed, and this one forces a new cluster.
    ForceNewCluster(Host),
}

impl Action for RecoveryStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let host = dice.pick(Host::ALL);
        Some(match dice.below(8) {
            0 => Self::Backup,
            1 => Self::ForceNewCluster(host),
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
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let file = cluster.site.lab.folder().join("backup.json");
        let managers = cluster.model.config().managers();
        let (host, line) = match *self {
            Self::Backup => {
                cluster.model.backup = Some(cluster.model.config().clone());
                let backup = cluster.command("cluster backup -")?;
                return Ok(std::fs::write(file, backup)?);
            }
            Self::Restore(host) => {
                for manager in &managers {
                    let node = cluster.site.node(lose_agent(&mut cluster.model, *manager, Outage::Ended));
                    node.kill()?;
                    std::fs::remove_file(node.state_dir().join("raft.redb"))?;
                }
                managers.iter().try_for_each(|manager| cluster.resume(*manager))?;
                (host, format!("cluster restore '{}'", file.display()))
            }
            Self::ForceNewCluster(host) => {
                for other in managers.iter().filter(|manager| **manager != host) {
                    cluster.site.node(lose_agent(&mut cluster.model, *other, Outage::Ended)).kill()?;
                }
                (host, "cluster init --force-new-cluster".to_owned())
            }
        };
        let model = &mut cluster.model;
        // Encryption that was turned off after the backup comes back at once, so traffic waits for the handshakes.
        let was_encrypted = matches!(self, Self::Restore(_))
            && model.backup.as_ref().is_some_and(|backup| backup.is_encrypted);
        if was_encrypted && !(model.config().is_encrypted && model.is_constant(|config| config.is_encrypted))
        {
            model.burst.disturbed.extend(Host::ALL);
        }
        if matches!(self, Self::Restore(_)) {
            // A worker that has expired may be in the backup. The checks learn whether it has come back.
            for (worker, LockedOut { member, .. }) in std::mem::take(&mut model.locked_out) {
                model.burst.disturbed.insert(worker);
                model.change(|config| _ = config.members.insert(worker, member));
            }
        }
        model.replace_trust();
        model.has_new_token = true;
        model.burst.unattended.insert(host);
        model.change(|config| {
            config.is_encrypted |= was_encrypted;
            config.members.iter_mut().for_each(|(member, said)| said.is_manager = *member == host);
            config.update_member(host, |member| member.is_ephemeral = false);
        });
        cluster.insist(|cluster, _| cluster.site.ctl(host, &line)).map(drop)
    }
}
