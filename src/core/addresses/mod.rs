//! Floating addresses. Every node serves them, so an announcement that is stale or double harms no client. What is left to decide is
//! who announces. No manager takes part in that.
//!
//! | module | does |
//! |---|---|
//! | `eligibility` | says whether this node may have an address at all |
//! | `fitness` | says which of two nodes is fitter to have an address |
//! | `peers` | says which nodes take part for an address, and what this node knows of them |
//! | `hook` | decides when the user's hook runs, and what its answers mean |
//! | `lan` | tells the address's LAN from another one with the same subnet |
//! | `loss` | decides whether a node that loses packets leaves it to others |
//! | `election` | decides who has it |
//! | `egress_ip` | says which containers must leave from it |
//! | `overview` | tells where it is, what is wrong, and whether a user can move it |
//! | `egress` | tells users which address containers leave from |

mod egress;
mod egress_ip;
mod election;
mod eligibility;
mod fitness;
mod hook;
mod lan;
mod loss;
mod overview;
mod peers;
#[cfg(test)]
mod simulation;

use std::net::IpAddr;

use overlay_api::model::FloatingAddress;

pub use self::egress::{describe_egress, egress_of_service};
pub use self::egress_ip::{EgressIpId, wanted_egress_ip};
pub use self::election::{Election, ElectionContext};
pub use self::eligibility::Eligibility;
pub use self::fitness::{NodeFitness, TestResult};
pub use self::hook::{HOOK_TIMEOUT, HookVerb, check_interval};
pub use self::lan::{LanInput, LanTest, Neighbour};
pub use self::loss::LossTest;
pub use self::overview::{AddressFault, AddressFaultKind, Overview, overview, unmet_constraints};
pub use self::peers::{ElectionPeers, is_candidate};

/// Returns the IP address under which nodes advertise a floating address.
pub fn key(address: &FloatingAddress) -> IpAddr {
    address.ips.first().copied().unwrap_or(IpAddr::from([0; 4]))
}
