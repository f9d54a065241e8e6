//! Requests about the cluster and its nodes.

pub(crate) mod addresses;
mod approach;
pub(crate) mod encryption;
pub(crate) mod entering;
pub(crate) mod first_join;
pub(crate) mod managers;
pub(crate) mod membership;
pub(crate) mod membership_check;
pub(crate) mod nodes;
pub(crate) mod recovery;
pub(crate) mod rejoin;
pub(crate) mod rotation;
pub(crate) mod set_address;
pub(crate) mod settings;
pub(crate) mod takeover;
