//! Keeps the decoded facts of one owner up to date. An endpoint is decoded again only if its own records change.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::model::EndpointId;

use crate::cluster::facts::generation::GenerationRecords;
use crate::cluster::facts::{NodeView, RecordKey, annex, endpoint};

#[derive(Debug, Clone, Default)]
pub(super) struct DecodedFacts {
    pub(super) view: Arc<NodeView>,
    /// The endpoints that wait for parts of their annex. The key of a part does not tell whose it is.
    waiting: BTreeSet<RecordKey>,
}

impl DecodedFacts {
    pub(super) fn of(records: &BTreeMap<&RecordKey, Option<&[u8]>>) -> Self {
        let view = NodeView::decode(records.iter().map(|(key, body)| (*key, *body)));
        let mut decoded = Self { view: Arc::new(view), waiting: BTreeSet::new() };
        for key in records.keys().filter(|key| key.kind == endpoint::KIND) {
            decoded.decode_endpoint(key, |key| *records.get(key)?);
        }
        decoded
    }

    /// Follows a change of the records with these keys.
    pub(super) fn follow(&mut self, mut keys: BTreeSet<RecordKey>, records: &GenerationRecords) {
        if keys.iter().any(|key| !matches!(key.kind, endpoint::KIND | annex::KIND)) {
            let endpoints = self.view.endpoints.clone();
            self.view = Arc::new(NodeView { endpoints, ..NodeView::decode(records.records()) });
        }
        if keys.iter().any(|key| key.kind == annex::KIND) {
            keys.append(&mut self.waiting);
        }
        for key in keys.iter().filter(|key| key.kind == endpoint::KIND) {
            self.decode_endpoint(key, |key| records.body(key));
        }
    }

    fn decode_endpoint<'a>(&mut self, key: &RecordKey, find: impl Fn(&RecordKey) -> Option<&'a [u8]>) {
        let has_annex = Cell::new(false);
        let find_part = |key: &RecordKey| {
            has_annex.set(true);
            find(key)
        };
        let endpoint = find(key).and_then(|body| endpoint::decode(key, body, find_part));
        let info = endpoint.as_ref().and_then(|it| it.container_info.as_ref());
        if has_annex.get() && info.is_some_and(|it| it.labels.is_empty() && it.exposed.is_empty()) {
            self.waiting.insert(*key);
        } else {
            self.waiting.remove(key);
        }
        let endpoints = &mut Arc::make_mut(&mut self.view).endpoints;
        match endpoint {
            Some(endpoint) => endpoints.insert(endpoint.id, endpoint),
            None => endpoints.remove(&EndpointId::from_bytes(key.id)),
        };
    }
}
