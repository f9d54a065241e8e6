//! What the nodes of a cluster share.
//!
//! | module | content |
//! |---|---|
//! | [`intent`] | the state that users asked for: commands, `apply()`, address allocation |
//! | [`facts`] | what each node announces about itself, its encoding and its merge rule |
//! | [`model`] | the objects of both |
//! | [`shared`] | a map whose copies share their entries, and are compared at the cost of their differences |
//! | [`projects`] | the intent's table of Compose projects |
//! | [`reachability`] | whether VXLAN packets reach the other nodes |
//! | [`leadership`] | when a manager may start an election, and when the leader steps down |
//! | [`witnesses`] | the nodes of which a failover needs a majority |
//! | [`address`] | whether a host is its node, a clone, or has a new address |
//! | [`underlay`] | which addresses are public, and which ones last |
//! | [`awaited`] | how messages name the nodes that something waits for |
//! | [`migrations`] | what reads the stored data of earlier levels |
//! | [`upgrade`] | what is needed only while the cluster may have nodes of 0.6.0 |
//! | [`codec`] | the encoding of what nodes store and send to each other |

pub mod address;
pub mod awaited;
pub mod codec;
pub(crate) mod diff;
pub mod facts;
pub mod intent;
pub mod leadership;
pub mod migrations;
pub mod model;
pub mod projects;
pub mod reachability;
pub mod shared;
pub mod underlay;
pub mod upgrade;
pub mod witnesses;
