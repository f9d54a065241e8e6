//! The end of an upgrade from the last release: its last node gets today's agent, and an operator raises the level.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::faults::Fault;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Answer, Host, LEVEL, Model};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UpgradeStep {
    /// The node of the last release restarts with today's agent.
    Install,
    /// Asks for today's level. The managers must refuse that while the node of the last release is a member.
    RaiseLevel,
}

impl Action for UpgradeStep {
    /// An upgrade is worth a test once there are services to lose.
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let step = if dice.one_in(3) { Self::Install } else { Self::RaiseLevel };
        model.present().any(|container| container.service.is_some()).then_some(step)
    }

    fn is_possible(&self, model: &Model) -> bool {
        match self {
            Self::Install => model.older_node.is_some_and(|host| model.is_attended(host)),
            Self::RaiseLevel => {
                model.is_raised != Answer::Yes
                    && !model.working_managers().is_empty()
                    && model.older_node.is_none_or(|host| model.is_listed(host))
            }
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let line = format!("cluster update --level {LEVEL} --firewall obey");
        match (self, cluster.model.older_node) {
            (Self::Install, older) => older.map_or(Ok(()), |host| install(cluster, host)),
            (Self::RaiseLevel, Some(older)) => {
                let result = cluster.site.ctl(cluster.model.working_managers()[0], &line);
                ensure!(result.is_err(), "the level has risen, although {older} does not support it");
                Ok(())
            }
            (Self::RaiseLevel, None) => {
                cluster.model.is_raised = Answer::Yes;
                cluster.change(&line, |_| ())
            }
        }
    }
}

/// Restarts the agent of the last release as one of today.
pub(super) fn install(cluster: &mut Cluster<'_>, host: Host) -> Result<()> {
    Fault::Stop(host).run(cluster)?;
    cluster.site.install(host, None)?;
    cluster.model.older_node = None;
    cluster.resume(host)
}
