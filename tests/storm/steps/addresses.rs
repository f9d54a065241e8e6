//! Floating IPs of each kind. [`super::services`] makes them egress IPs.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::cluster::{optional, replacing};
use super::networks::draw_constraint;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{Constraint, Floating, Host, Model};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AddressStep {
    /// Creates a floating IP, or changes its constraint.
    Set(Floating, Option<Constraint>),
    /// Asks a host to take a floating IP. It may have to refuse that.
    Move(Floating, Host),
    Remove(Floating),
}

impl Action for AddressStep {
    fn draw(dice: &mut Dice, _: &Model) -> Option<Self> {
        let address = dice.pick(Floating::ALL);
        Some(match dice.below(6) {
            0..3 => Self::Set(address, draw_constraint(dice)),
            3 | 4 => Self::Move(address, dice.pick(Host::ALL)),
            _ => Self::Remove(address),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let (config, has_quorum) = (model.config(), !model.working_managers().is_empty());
        match *self {
            Self::Set(address, constraint) => {
                // The managers refuse a constraint that no node meets.
                let is_met =
                    model.members().any(|host| model.is_listed(host) && config.meets(host, constraint));
                has_quorum && is_met && config.addresses.get(&address) != Some(&constraint)
            }
            Self::Move(address, host) => config.addresses.contains_key(&address) && model.is_in_touch(host),
            Self::Remove(address) => {
                has_quorum
                    && config.addresses.contains_key(&address)
                    && config.services.values().all(|service| service.egress != Some(address))
            }
        }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::Set(address, constraint) => {
                let line = match cluster.model.config().addresses.get(&address) {
                    Some(former) => {
                        format!("address update {address} {}", replacing("--constraint", *former, constraint))
                    }
                    None => {
                        let (ips, constraint) =
                            (address.addresses().texts().join(" "), optional("--constraint", constraint));
                        format!("address create {address} {ips} --announce {address} {constraint}")
                    }
                };
                cluster.change(&line, |config| _ = config.addresses.insert(address, constraint))
            }
            Self::Move(address, host) => {
                cluster.model.burst.has_moved_address = true;
                // The checks show whether the holder is one that may have the address.
                cluster.site.ctl(host, &format!("address move {address} {host}")).ok();
                Ok(())
            }
            Self::Remove(address) => cluster
                .change(&format!("address rm {address}"), |config| _ = config.addresses.remove(&address)),
        }
    }
}
