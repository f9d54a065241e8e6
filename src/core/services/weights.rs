//! A backend's share of new clients. The service's option comes first, then the backend's label, and then what it was attached with.

use overlay_api::model::{Endpoint, WEIGHT_LABEL, Weights};

use super::outdated::compose_service;
use crate::cluster::model::Service;

/// Why a backend with the weight 0 gets no clients, for users.
pub(super) const STANDBY: &str = "its weight is 0";

/// Returns the weight of a backend. With 0, it gets no new clients, and keeps those that it has.
pub fn of_backend(service: &Service, endpoint: &Endpoint) -> u16 {
    let Weights(chosen) = &service.options.weights;
    let of_service = names(endpoint).find_map(|name| chosen.iter().find(|(key, _)| key.as_str() == name));
    let of_label = || Weights::parse_one(endpoint.labels.get(WEIGHT_LABEL)?).ok();
    let attached = endpoint.service.as_ref().map(|membership| membership.weight).unwrap_or_default();
    of_service.map(|(_, weight)| *weight).or_else(of_label).unwrap_or(attached.get())
}

/// Returns the names by which a service's option can mean a backend, the narrowest first.
pub fn names(endpoint: &Endpoint) -> impl Iterator<Item = &str> {
    let of_compose = compose_service(endpoint).into_iter().flat_map(|(project, service)| [service, project]);
    [endpoint.name.as_str()].into_iter().chain(of_compose)
}
