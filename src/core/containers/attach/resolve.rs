//! Finds the endpoint or backend that a user names.

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use super::AttachError;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;

/// An endpoint and its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResolvedEndpoint<'a> {
    /// The endpoint's node.
    pub owner: NodeId,
    /// The endpoint.
    pub endpoint: &'a Endpoint,
}

/// Finds an endpoint by its name, `network/name`, its id, or an unambiguous prefix of its id. If a name and a prefix of
/// an id match, the name wins.
///
/// # Errors
/// Fails with [`AttachError::NoSuchEndpoint`], or with [`AttachError::AmbiguousEndpoint`] if several endpoints match.
pub fn resolve_endpoint<'a>(
    reference: &str,
    me: NodeId,
    intent: &Intent,
    view: &'a View,
    attachments: &'a SharedMap<EndpointId, Attachment>,
) -> Result<ResolvedEndpoint<'a>, AttachError> {
    let named = |endpoint: &Endpoint| match reference.split_once('/') {
        None => endpoint.name.as_str() == reference,
        Some((network, name)) => {
            endpoint.name.as_str() == name
                && intent.network(network).is_ok_and(|network| network.id == endpoint.network)
        }
    };
    let identified =
        |endpoint: &Endpoint| !reference.is_empty() && endpoint.id.to_string().starts_with(reference);
    let select = |chosen: &dyn Fn(&Endpoint) -> bool| -> Vec<ResolvedEndpoint<'a>> {
        view.endpoints_with(me, attachments)
            .filter(|(_, endpoint)| chosen(endpoint))
            .map(|(owner, endpoint)| ResolvedEndpoint { owner, endpoint })
            .collect()
    };
    let mut found = select(&named);
    if found.is_empty() {
        found = select(&identified);
    }
    if found.is_empty() {
        found = select(&|endpoint| had_id(endpoint, reference));
    }
    match found.as_slice() {
        [only] => Ok(*only),
        [] => Err(AttachError::NoSuchEndpoint { reference: reference.to_owned() }),
        several => Err(AttachError::AmbiguousEndpoint {
            reference: reference.to_owned(),
            candidates: several.iter().map(|found| full_name(intent, found.endpoint)).collect(),
        }),
    }
}

/// Finds a backend and its service by `service.endpoint`. The endpoint is given by its name or by an unambiguous prefix
/// of its id. Both names may contain dots. If several endpoints of one container match, the result is one of them.
///
/// # Errors
/// Fails with [`AttachError::NoSuchBackend`], or with [`AttachError::AmbiguousEndpoint`] if several backends match.
pub fn resolve_backend<'a>(
    reference: &str,
    me: NodeId,
    intent: &'a Intent,
    view: &'a View,
    attachments: &'a SharedMap<EndpointId, Attachment>,
) -> Result<(&'a Service, ResolvedEndpoint<'a>), AttachError> {
    let splits: Vec<(&Service, &str)> = reference
        .match_indices('.')
        .filter_map(|(dot, _)| Some((intent.service(&reference[..dot]).ok()?, &reference[dot + 1..])))
        .collect();
    let select = |chosen: &dyn Fn(&Endpoint, &str) -> bool| -> Vec<(&'a Service, ResolvedEndpoint<'a>)> {
        let mut found = Vec::new();
        for (owner, endpoint) in view.endpoints_with(me, attachments) {
            let of = |(service, name): &&(&'a Service, &str)| {
                service.is_backend(endpoint) && chosen(endpoint, name)
            };
            found.extend(
                splits.iter().find(of).map(|(service, _)| (*service, ResolvedEndpoint { owner, endpoint })),
            );
        }
        found.sort_by_key(|(service, found)| (service.id, found.endpoint.backend_id()));
        found.dedup_by_key(|(service, found)| (service.id, found.endpoint.backend_id()));
        found
    };
    let mut found = select(&|endpoint, name| endpoint.name.as_str() == name);
    if found.is_empty() {
        found = select(&|endpoint, name| !name.is_empty() && endpoint.id.to_string().starts_with(name));
    }
    if found.is_empty() {
        found = select(&had_id);
    }
    match found.as_slice() {
        [only] => Ok(*only),
        [] => Err(AttachError::NoSuchBackend { reference: reference.to_owned() }),
        several => Err(AttachError::AmbiguousEndpoint {
            reference: reference.to_owned(),
            candidates: several.iter().map(|(_, found)| full_name(intent, found.endpoint)).collect(),
        }),
    }
}

/// Whether this was the endpoint's id in format 1, whose migration keeps only the first half.
fn had_id(endpoint: &Endpoint, reference: &str) -> bool {
    reference.parse().is_ok_and(|id: EndpointId| id.random_half() == endpoint.id.random_half())
}

fn full_name(intent: &Intent, endpoint: &Endpoint) -> String {
    let Endpoint { id, network, name, .. } = endpoint;
    match intent.networks.get(network) {
        Some(network) => format!("{}/{name} ({})", network.name, id.short()),
        None => format!("{name} ({})", id.short()),
    }
}
