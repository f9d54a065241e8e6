//! Requests about networks and endpoints, and the services that their labels declare.

pub(crate) mod declared;
pub(crate) mod endpoints;
pub(crate) mod networks;
pub(crate) mod ports;
