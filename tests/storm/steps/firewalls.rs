//! The reload of a host's firewall.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Host, Model};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reload(Host);

impl Action for Reload {
    fn draw(dice: &mut Dice, _: &Model) -> Option<Self> {
        Some(Self(dice.pick(Host::ALL)))
    }

    fn is_possible(&self, model: &Model) -> bool {
        model.has_firewalls && model.is_attended(self.0)
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        cluster.site.load_firewall(self.0)
    }
}
