//! Decides when a backend that has left the tables is known to be gone, so that its clients may be reset before they send.
//!
//! A backend also leaves the tables when it is drained, or when its node falls silent. It may return then, and idle connections go on.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, NodeId};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::datapath::reconcile::tables::BackendLocation;
use crate::services::lb::{BackendSlot, Generation};

/// A backend as its flows name it.
pub type BackendRef = (BackendSlot, Generation);

/// The backends that have left the tables, and whose endpoints may still exist.
#[derive(Debug, Default)]
pub struct RemovedBackends(BTreeMap<EndpointId, (BackendRef, Owner)>);

/// The node that had an endpoint.
#[derive(Debug, Clone, Copy)]
enum Owner {
    ThisNode,
    Peer(NodeId),
    FormerMember,
}

impl RemovedBackends {
    /// Notes that the backend of an endpoint has left the tables.
    pub fn insert(
        &mut self,
        endpoint: EndpointId,
        backend: BackendRef,
        location: BackendLocation,
        intent: &Intent,
        view: &View,
    ) {
        let owner = match location {
            BackendLocation::Local { .. } => Owner::ThisNode,
            BackendLocation::Remote { vtep, .. } => {
                let announced = view.nodes().chain(view.departed()).map(|(node, fact)| (node, fact.vtep));
                let mut known = announced.chain(intent.nodes.values().map(|node| (node.id, node.addr)));
                let found = known.find(|(_, address)| *address == vtep);
                found.map_or(Owner::FormerMember, |(node, _)| Owner::Peer(node))
            }
        };
        self.0.insert(endpoint, (backend, owner));
    }

    /// Takes out the backends whose endpoints are known to be gone. `is_local` says whether this node has an endpoint.
    pub fn take_gone(
        &mut self,
        intent: &Intent,
        view: &View,
        is_local: impl Fn(EndpointId) -> bool,
    ) -> BTreeSet<BackendRef> {
        let gone = self.0.extract_if(.., |id, (_, owner)| match *owner {
            Owner::ThisNode => !is_local(*id),
            Owner::Peer(node) if intent.nodes.contains_key(&node) => {
                view.is_attended(node) && view.endpoints_of(node).all(|endpoint| endpoint.id != *id)
            }
            Owner::Peer(_) | Owner::FormerMember => true,
        });
        gone.map(|(_, (backend, _))| backend).collect()
    }

    /// Notes that an endpoint is in the tables again.
    pub fn forget(&mut self, endpoint: EndpointId) {
        self.0.remove(&endpoint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, node_id};
    use crate::services::lb::Slot as _;

    #[test]
    fn a_backend_is_not_gone_while_it_exists_or_its_node_is_silent() {
        let (mut intent, view) = (fixtures::cluster(2), View::default());
        let vtep = intent.nodes[&node_id(2)].addr;
        let backend = |slot| (BackendSlot::new(slot).unwrap(), Generation::from_number(1).unwrap());
        let mut removed = RemovedBackends::default();
        let remote = BackendLocation::Remote { vtep, mtu: 1450, returns: false };
        for (n, location) in [(1, BackendLocation::Local { ifindex: 7 }), (2, remote)] {
            removed.insert(EndpointId::from_bytes([n; _]), backend(n.into()), location, &intent, &view);
        }
        assert_eq!(removed.take_gone(&intent, &view, |_| true), [].into());
        assert_eq!(removed.take_gone(&intent, &view, |_| false), [backend(1)].into());
        intent.nodes.remove(&node_id(2));
        assert_eq!(removed.take_gone(&intent, &view, |_| false), [backend(2)].into());
    }
}
