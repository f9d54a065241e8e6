//! Requests about services and manifests.

pub(crate) mod backends;
pub(crate) mod manage;
pub(crate) mod manifests;
