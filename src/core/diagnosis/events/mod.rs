//! Turns what a node observes into [events](overlay_api::Event), with names in the place of addresses.
//!
//! | module | has |
//! |---|---|
//! | `packet` | what the data path reports about one packet |
//! | `traffic` | the events of drops, flows and DNS queries |
//! | `changes` | the events between two states of the cluster, and the recent ones |
//! | `filter` | the events that a reader wants |

mod changes;
mod filter;
mod packet;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;

pub use self::changes::{ClusterState, History};
pub use self::filter::Filter;
pub use self::packet::{Fate, Headers, Origin, PacketEvent, protocol, tcp};
pub use self::traffic::DnsQuery;
pub use super::roster::Roster;
