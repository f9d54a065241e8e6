//! Hosts on the Internet, after "Public addresses" in `docs/how-to/encrypt.md`.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::nodes::join_line;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Answer, Member, Model};
use crate::site::PUBLIC_ADDRESS;

/// The words by which a manager refuses a host for its address.
const REFUSAL: &str = "is a public address";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PublicStep {
    /// Allows clear text between any addresses, or only between private ones.
    ClearText(bool),
    /// A sixth host asks to join with a public address. If it may, it leaves again at once.
    Join,
}

impl Action for PublicStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        Some(if dice.one_in(3) {
            Self::ClearText(model.allows_clear_text != Answer::Yes)
        } else {
            Self::Join
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let is_encrypted = model.config().is_encrypted;
        model.is_constant(|config| config.is_encrypted)
            && match self {
                Self::ClearText(_) => {
                    !is_encrypted && model.is_raised == Answer::Yes && !model.working_managers().is_empty()
                }
                Self::Join => {
                    // The sixth host would take a floating IP that nobody else may have.
                    let config = model.config();
                    let has_holders =
                        config.addresses.keys().all(|it| !config.eligible_holders(*it).is_empty());
                    (is_encrypted || model.allows_clear_text != Answer::Maybe)
                        && !model.is_over_ipv6
                        && model.is_whole()
                        && model.burst.is_calm()
                        && has_holders
                        && !model.burst.has_new_trust
                }
            }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::ClearText(is_allowed) => {
                cluster.model.allows_clear_text = is_allowed.into();
                let choice = if is_allowed { "any" } else { "private" };
                cluster.change(&format!("cluster update --clear-text {choice}"), |_| ())
            }
            Self::Join => join(cluster),
        }
    }
}

fn join(cluster: &mut Cluster<'_>) -> Result<()> {
    let may_join = cluster.model.config().is_encrypted || cluster.model.allows_clear_text == Answer::Yes;
    let node = cluster.site.public_node();
    node.start()?;
    let has_joined = cluster.insist(|cluster, manager| {
        let line = join_line(&cluster.site, PUBLIC_ADDRESS, Member::new(false, false), manager)?;
        match node.ctl(&line.split_whitespace().collect::<Vec<_>>()) {
            Err(error) if !may_join && format!("{error:#}").contains(REFUSAL) => Ok(false),
            result => result.map(|_| true),
        }
    })?;
    if has_joined {
        ensure!(may_join, "a host with a public address has joined a cluster in clear");
        cluster.model.change(|_| ());
        cluster.insist(|_, _| node.ctl(&["cluster", "leave"]))?;
    }
    node.stop()
}
