//! Floating addresses. Every node serves them, so an announcement that is stale or double harms no client. What is left to decide is
//! who announces. No manager takes part in that.
//!
//! | module | does |
//! |---|---|
//! | `circle` | says which nodes take part for an address, and what this node knows of them |
//! | `election` | decides who has it |
//! | `exit` | says which containers must leave from it |
//! | `overview` | tells where it is, and what is wrong |

mod circle;
mod election;
mod exit;
mod overview;
#[cfg(test)]
mod simulation;

use std::net::IpAddr;

use overlay_api::model::FloatingAddress;

pub use self::circle::{Circle, is_candidate};
pub use self::election::{Election, Situation};
pub use self::exit::{ExitId, wanted_exit};
pub use self::overview::overview;

/// The IP address under which nodes announce their stances.
pub fn key(address: &FloatingAddress) -> IpAddr {
    address.ips.first().copied().unwrap_or(IpAddr::from([0; 4]))
}
