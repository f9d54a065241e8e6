//! The events that a reader wants. A filter has names and no ids, so it also finds what is gone, or has yet to come.

use overlay_api::model::Name;
use overlay_api::{ApiError, ErrorCode, Event, EventKind, EventQuery};
use serde::{Deserialize, Serialize};

use crate::containers::attach::resolve_endpoint;
use crate::diagnosis::roster::Roster;

/// An event must match every field that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    kinds: Vec<EventKind>,
    endpoint: Option<Name>,
    service: Option<Name>,
    network: Option<Name>,
    hostname: Option<String>,
}

impl Filter {
    /// Returns the filter of a query, and a notice for each name that nothing has at the moment.
    ///
    /// # Errors
    /// A reference is neither known nor a valid name, or the query names two networks.
    pub fn new(query: &EventQuery, roster: &Roster<'_>) -> Result<(Self, Vec<String>), ApiError> {
        let (intent, mut notices) = (roster.intent, Vec::new());
        let mut name = |what: &str, reference: &str, known: Option<&Name>| match known {
            Some(name) => Ok(name.clone()),
            None => {
                notices.push(format!("no {what} is named {reference} at the moment"));
                reference.parse().map_err(|error| {
                    ApiError::new(ErrorCode::Invalid, format!("{error}"))
                        .hint(format!("`overlayctl {what} ls` shows the names"))
                })
            }
        };
        let (of_endpoint, endpoint) = match query.endpoint.as_deref().map(|it| (it, it.split_once('/'))) {
            Some((_, Some((network, endpoint)))) => (Some(network), Some(endpoint)),
            Some((endpoint, None)) => (None, Some(endpoint)),
            None => (None, None),
        };
        let endpoint = endpoint.map(|reference| {
            let named = roster.endpoints().find(|found| found.endpoint.name.as_str() == reference);
            let by_id =
                || resolve_endpoint(reference, roster.me, intent, roster.view, roster.attachments).ok();
            name("endpoint", reference, named.or_else(by_id).map(|found| &found.endpoint.name))
        });
        let service = query.service.as_deref();
        let service = service.map(|it| name("service", it, intent.service(it).ok().map(|it| &it.name)));
        let networks = [query.network.as_deref(), of_endpoint].into_iter().flatten();
        let networks = networks.map(|it| name("network", it, intent.network(it).ok().map(|it| &it.name)));
        let mut networks = networks.collect::<Result<Vec<_>, _>>()?;
        networks.dedup();
        if let [one, other] = networks.as_slice() {
            return Err(ApiError::new(ErrorCode::Invalid, format!("no event is in both {one} and {other}"))
                .hint("name one network"));
        }
        let hostname = query.node.as_ref().map(|reference| match intent.node(reference) {
            Ok(node) => node.hostname.clone(),
            Err(_) => {
                notices.push(format!("no node is named {reference} at the moment"));
                reference.clone()
            }
        });
        let (endpoint, service) = (endpoint.transpose()?, service.transpose()?);
        Ok((
            Self { kinds: query.kinds.clone(), endpoint, service, network: networks.pop(), hostname },
            notices,
        ))
    }

    /// Whether events of this kind can match.
    pub fn wants(&self, kind: EventKind) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&kind)
    }

    /// Whether drops, flows or DNS queries on this node can match.
    pub fn wants_traffic_of(&self, hostname: &str) -> bool {
        [EventKind::Drop, EventKind::Flow, EventKind::Dns].into_iter().any(|kind| self.wants(kind))
            && self.hostname.as_deref().is_none_or(|wanted| wanted == hostname)
    }

    /// The name of the endpoint whose events match.
    pub const fn endpoint(&self) -> Option<&Name> {
        self.endpoint.as_ref()
    }

    /// Whether the reader wants the event.
    pub fn matches(&self, event: &Event) -> bool {
        let has = |wanted: &Option<Name>, names: &[Name]| wanted.as_ref().is_none_or(|it| names.contains(it));
        self.wants(event.kind)
            && has(&self.endpoint, &event.endpoints)
            && has(&self.service, &event.services)
            && has(&self.network, &event.networks)
            && (self.hostname.is_none() || self.hostname == event.hostname)
    }
}
