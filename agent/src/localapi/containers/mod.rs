//! Requests about networks, endpoints and Docker's containers, and the services that their labels declare.

mod attempts;
pub(crate) mod declared;
pub(crate) mod deployments;
pub(crate) mod endpoints;
pub(crate) mod exposure;
pub(crate) mod holds;
pub(crate) mod networks;
pub(crate) mod ports;
pub(crate) mod proxy;
pub(crate) mod steps;
