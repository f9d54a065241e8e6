//! Finds out who the ends are of the connections that the data path has counted.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Direction, Endpoint, NetworkId, NodeId};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::reconcile::desired::GuardedContainer;
use overlay_core::policies::{Identity, OtherEnd, Sighting};
use overlayd_kernel::bpf::{NamedAddresses, Opening, OpeningPeer};
use tokio::time::Instant;

use crate::node::state::AgentState;

/// The containers of the cluster at one moment.
pub(super) struct Moment {
    pub(super) me: NodeId,
    pub(super) state: Arc<AgentState>,
    pub(super) intent: Arc<Intent>,
    pub(super) view: Arc<View>,
    /// When the next one began.
    pub(super) ended: Option<Instant>,
}

/// The ends of an [`Opening`].
pub(super) struct Ends<'a> {
    pub(super) now: &'a Moment,
    pub(super) container: &'a GuardedContainer,
    /// The endpoint of its device. For a device on a bridge, that is any of its endpoints.
    pub(super) endpoint: &'a Endpoint,
    other: Other,
}

enum Other {
    Container(Identity, IpAddr),
    Host(Option<IpAddr>),
    /// With the names under which the container knows a server.
    Outside(Option<IpAddr>, Arc<[String]>),
}

impl<'a> Ends<'a> {
    /// The latest of the `moments` comes first. `None` if none of them has the container, or the owner of the other address.
    pub(super) fn find(
        moments: &'a VecDeque<Moment>,
        opening: &Opening,
        named: &NamedAddresses,
    ) -> Option<Self> {
        let (container, endpoint) = moments.iter().find_map(|moment| moment.container(opening.device))?;
        let other = match opening.peer {
            OpeningPeer::Endpoint(address) => {
                moments.iter().find_map(|it| it.owner(endpoint.network, address))?
            }
            OpeningPeer::Host(address) => Other::Host(address),
            OpeningPeer::Outside(address) => {
                let server = address.filter(|_| opening.direction == Direction::Out);
                let entry = server.and_then(|it| named.names(container.id(), it)).filter(|it| it.opens);
                Other::Outside(address, entry.map(|it| it.names).unwrap_or_default())
            }
        };
        Some(Self { now: moments.front()?, container, endpoint, other })
    }

    /// Whether Docker has told all about both.
    pub(super) fn are_complete(&self) -> bool {
        self.container.identity.is_complete()
            && !matches!(&self.other, Other::Container(it, _) if !it.is_complete())
    }

    /// One for each name of the other end. Nothing tells which of the names of an address the container has meant.
    pub(super) fn sightings(&self, opening: &Opening) -> Vec<Sighting<'_>> {
        let others = match &self.other {
            Other::Container(identity, address) => vec![OtherEnd::Endpoint(identity, *address)],
            Other::Host(address) => vec![OtherEnd::Host(*address)],
            Other::Outside(address, names) if names.is_empty() => vec![OtherEnd::Outside(*address, None)],
            Other::Outside(address, names) => {
                names.iter().map(|it| OtherEnd::Outside(*address, Some(it))).collect()
            }
        };
        let Opening { direction, ports, verdict, outcome, count, .. } = *opening;
        let bridges = &self.now.state.local.guarded.bridge_subnets;
        others
            .into_iter()
            .map(|other| Sighting { direction, other, ports, verdict, outcome, count, bridges })
            .collect()
    }
}

impl Moment {
    fn container(&self, device: u32) -> Option<(&GuardedContainer, &Endpoint)> {
        self.state.local.guarded.containers.values().find_map(|container| {
            let is_on_bridge = container.bridges.iter().any(|port| port.ifindex == device);
            let attachment = container.endpoints.get(&device).or(container
                .endpoints
                .values()
                .next()
                .filter(|_| is_on_bridge))?;
            Some((&**container, &attachment.endpoint))
        })
    }

    /// Finds out whose an address is.
    fn owner(&self, network: NetworkId, address: IpAddr) -> Option<Other> {
        let own = &self.state.attachments;
        let multicast = &self.intent.networks.get(&network)?.multicast;
        let found = self.view.endpoints_with(self.me, own).find(|(_, endpoint)| {
            let further = multicast.iter().flat_map(|multicast| multicast.further_addresses(endpoint));
            endpoint.network == network && endpoint.addresses().chain(further).any(|own| own == address)
        })?;
        if found.1.is_of_host() {
            return Some(Other::Host(Some(address)));
        }
        let identity = Identity::of_container(found, (self.me, own), &self.intent, &self.view);
        Some(Other::Container(identity.through(found.1, &self.intent), address))
    }
}
