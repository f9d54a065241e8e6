//! Rotations and encryption. They go on by themselves, so the steps after them meet them half done.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Answer, Host, Model};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SecretStep {
    RotateToken,
    RotateCa,
    RotateGossipKey,
    RotateTunnelKey(Host),
    Encrypt(bool),
}

impl Action for SecretStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        Some(match dice.below(9) {
            0..4 => Self::RotateToken,
            4 => Self::RotateCa,
            5 => Self::RotateGossipKey,
            6 => Self::RotateTunnelKey(dice.pick(Host::ALL)),
            _ => Self::Encrypt(!model.config().is_encrypted),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        !model.working_managers().is_empty()
            && match *self {
                Self::RotateToken | Self::RotateGossipKey => true,
                Self::RotateCa => !model.burst.has_new_trust,
                Self::RotateTunnelKey(host) => {
                    model.is_in_touch(host) && model.versions(host).all(|config| config.is_encrypted)
                }
                Self::Encrypt(on) => model.config().is_encrypted != on,
            }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let model = &mut cluster.model;
        match *self {
            Self::RotateToken => {
                model.has_new_token = true;
                cluster.command("cluster join-token --rotate worker").map(drop)
            }
            Self::RotateCa => {
                model.replace_trust();
                model.backup = None;
                cluster.command("cluster ca rotate --detach").map(drop)
            }
            Self::RotateGossipKey => cluster.command("cluster key rotate --detach").map(drop),
            Self::RotateTunnelKey(host) => {
                model.burst.disturbed.insert(host);
                cluster.insist(|cluster, _| cluster.site.ctl(host, "node rotate-key")).map(drop)
            }
            Self::Encrypt(on) => {
                // To turn encryption off is to choose clear text, which needs the level. Below that, the manual leaves open
                // whether the command raises it.
                if !on && model.older_node.is_none() {
                    model.is_raised = model.is_raised | Answer::Maybe;
                }
                model.allows_clear_text = model.is_raised & !on;
                let line = format!("cluster encryption {} --detach", if on { "on" } else { "off" });
                cluster.change(&line, |config| config.is_encrypted = on)
            }
        }
    }
}
