//! Turns format 1, which release 3b8f79e wrote, into format 2. Neither changes any more, so this module does not use
//! today's networks, services, nodes and commands.
//!
//! | in format 1 | in format 2 |
//! |---|---|
//! | log entries and snapshots are postcard | they are MessagePack, and the cluster has level 1 until the leader raises it |
//! | the options of networks and services are among their other fields | they are in `options` |
//! | backends are not checked | services get the check `none`, so that no backend loses its clients |
//! | an endpoint's id is all random | its second half follows from the address, and drains name only the first half |

pub mod json;
pub mod log;
mod types;

pub(in crate::store::migrations) const FORMAT: u8 = 1;
