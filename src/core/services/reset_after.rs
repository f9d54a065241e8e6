//! How long connections outlast a silence of their backend's node. A reset helps only a client that has somewhere else to go.

use std::time::Duration;

pub use crate::cluster::typed::reset_after::{LABEL, LONGEST, parse};
use crate::cluster::typed::{TypedEndpoint, TypedService};

/// The time for a service with these backends. An operator's choice comes before that of the containers.
pub fn of_service<'a>(service: &TypedService, backends: impl Iterator<Item = &'a TypedEndpoint>) -> Duration {
    let of_backends = || backends.filter_map(|backend| backend.traffic.reset_after).max();
    service.traffic.reset_after.or_else(of_backends).unwrap_or_default()
}
