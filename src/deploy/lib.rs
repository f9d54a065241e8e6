//! Decides how servers get into a cluster, and applications onto it. Only `overlayctl` uses this package, and carries its decisions out.
//!
//! It is as pure as the core: no module here uses the clock, files, sockets or other programs.
//!
//! | module | content |
//! |---|---|
//! | [`compose`] | deploying a Compose file on several hosts, and taking it down |
//! | [`servers`] | making nodes of servers, and upgrading them |
//! | [`stack`] | the conversion of Swarm's stack files into Compose files |
//! | [`policy_files`] | the policies that would get lost or wider when such files are merged |
//! | `variables` | the variables in such files |
//! | `words` | the quoting of commands in hints |
#![forbid(unsafe_code)]

pub mod compose;
pub mod policy_files;
pub mod servers;
pub mod stack;
mod variables;
mod words;

pub use self::words::quoted;
