//! The pure core of Overlay. It computes what the network should look like, and changes nothing itself.
//!
//! No module here uses the clock, the kernel, sockets or the layout of BPF maps. Time and randomness come in as
//! arguments, and decisions go out as values. The agent (`overlayd`) carries them out. Each wing imports only from those
//! above it in this table.
//!
//! | module | content |
//! |---|---|
//! | [`backoff`], [`text`] | the pauses between attempts, and the encodings of users' files |
//! | [`config`] | the agent's settings: keys, defaults and validation |
//! | [`cluster`] | what the nodes share: the intent, the facts, and who reaches whom |
//! | [`services`] | which services there are, and which backends get clients |
//! | [`addresses`] | who announces the floating addresses |
//! | [`projects`] | what the projects of `overlayctl compose` should run, and where their data is |
//! | [`spares`] | which stopped containers stand in for those of a lost host |
//! | [`membership`] | what becomes of members that are gone: their votes, and their removal |
//! | [`multicast`] | which groups a node's containers have joined |
//! | [`policies`] | who may talk to whom, and who does |
//! | [`bans`] | which clients the published ports drop |
//! | [`containers`] | endpoints, their names, and what runtimes see of them |
//! | [`datapath`] | what the kernel should hold, and the steps that lead there |
//! | [`diagnosis`] | what is wrong, and where |
#![forbid(unsafe_code)]

pub mod addresses;
pub mod backoff;
pub mod bans;
pub mod cluster;
pub mod config;
pub mod containers;
pub mod datapath;
pub mod diagnosis;
pub mod membership;
pub mod multicast;
pub mod policies;
pub mod projects;
pub mod services;
mod similar;
pub mod spares;
pub mod text;

#[cfg(test)]
mod fixtures;
