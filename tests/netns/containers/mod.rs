//! Endpoints, their addresses and names, and the plugins that attach them.

pub(crate) mod addresses;
pub(crate) mod catalog;
pub(crate) mod cni;
pub(crate) mod exposure;
pub(crate) mod forwarding_endpoints;
mod laptop;
pub(crate) mod names;
pub(crate) mod names_after_restart;
pub(crate) mod names_outside;
pub(crate) mod names_without_agent;
pub(crate) mod namespaces;
pub(crate) mod podman;
mod second_interface;
