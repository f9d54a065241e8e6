//! The entries of a node's flow table: the backends that they belong to, and the filters that select them.
//!
//! A connection has an entry for each direction that a BPF program handles, on each node that handles it.

pub mod removed_backends;
pub mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use overlay_api::model::{EndpointId, MacAddr, ServiceId, Vni};
use overlay_api::{FlowProtocol, FlowScope, FlowState};

use crate::config::FlowTimeouts;
use crate::datapath::reconcile::tables::BackendEntry;
use crate::services::lb::{BackendSlot, Generation, ServiceSlot};

/// The pause after which most connections are dead.
const LONG_IDLE: Duration = Duration::from_mins(2);

/// An entry of the flow table. It covers one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlowEntry {
    /// The time since the last packet.
    pub idle: Duration,
    /// The part of the data path that uses the entry.
    pub scope: FlowScope,
    /// The protocol.
    pub protocol: FlowProtocol,
    /// The network of the packets.
    pub vni: Option<Vni>,
    /// The packets' source, as the program sees it that stored the entry.
    pub from: SocketAddr,
    /// The packets' destination.
    pub to: SocketAddr,
    /// The address that replaces the source or the destination, if the packets are translated.
    pub translated: Option<SocketAddr>,
    /// The VTEP of the ingress node through which these replies return, if they do.
    pub via: Option<IpAddr>,
    /// The backend that was chosen for the connection, if the entry holds one.
    pub backend: Option<(BackendSlot, Generation)>,
    /// The state of the connection.
    pub state: FlowState,
}

impl FlowEntry {
    /// Whether the entry is still valid. The BPF programs ignore an expired entry, which stays in the map until it is
    /// overwritten.
    pub fn is_live(&self, idle: &FlowTimeouts) -> bool {
        is_live(self.state, self.idle, idle)
    }
}

/// Whether a flow in this state is still valid after so much time without a packet.
pub fn is_live(state: FlowState, idle_for: Duration, idle: &FlowTimeouts) -> bool {
    let limit = match state {
        FlowState::Syn => idle.tcp_syn,
        FlowState::Established => idle.tcp_established,
        FlowState::Fin => idle.tcp_fin,
        FlowState::Rst => idle.tcp_rst,
        FlowState::New => idle.udp,
        FlowState::Stream => idle.udp_stream,
    };
    idle_for < Duration::from_secs(limit.into())
}

/// The numbers of a table's flows.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FlowCount {
    /// The flows that have not expired, but for those of an ingress node that have long been idle. Most of these are dead, and any new
    /// flow may take their slots.
    pub live: u64,
    /// Those that are a reason for the table to grow.
    pub needed: u64,
    /// The open connections that this node forwards to each backend.
    pub open: BTreeMap<Backend, u64>,
}

impl FlowCount {
    /// Counts an entry that belongs to no service, and returns whether it is live.
    ///
    /// Connections that are half open or reset are no reason for the table to grow: a SYN flood fills a table of any size with them,
    /// they give their slots to any new flow, and growing would delay the new connections of all services.
    pub fn add_plain(&mut self, state: FlowState, idle_for: Duration, idle: &FlowTimeouts) -> bool {
        let is_live = is_live(state, idle_for, idle);
        self.live += u64::from(is_live);
        self.needed += u64::from(is_live && !matches!(state, FlowState::Syn | FlowState::Rst));
        is_live
    }

    /// Counts one entry of the table.
    pub fn add(&mut self, flow: &FlowEntry, idle: &FlowTimeouts, backends: &BackendIndex) {
        if !self.add_plain(flow.state, flow.idle, idle) {
            return;
        }
        let is_plain_ingress = flow.scope == FlowScope::Ingress && flow.translated.is_none();
        self.live -= u64::from(is_plain_ingress && flow.idle >= LONG_IDLE);
        // A connection has several flows, but only one from its client on the node that chooses the backend.
        if matches!(flow.scope, FlowScope::Ingress | FlowScope::Vip)
            && matches!(flow.state, FlowState::Established | FlowState::New | FlowState::Stream)
            && let FlowOwner::Backend(backend) = backends.owner(flow)
        {
            *self.open.entry(backend).or_default() += 1;
        }
    }
}

/// Finds the backend of a flow.
#[derive(Debug, Clone, Default)]
pub struct BackendIndex {
    by_slot: BTreeMap<BackendSlot, (Generation, Backend)>,
    by_address: BTreeMap<(Vni, IpAddr), Backend>,
}

/// An endpoint as a backend of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    /// The service.
    pub service: ServiceId,
    /// The endpoint.
    pub endpoint: EndpointId,
}

/// Who has caused a flow. Each user has a share of the flow table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlowUser {
    /// Everybody who sends packets to published ports, also with a forged address.
    Anybody,
    /// Clients outside with TCP connections to backends on this node.
    Clients,
    /// The endpoint on this node with this MAC address. It has asked virtual addresses.
    Endpoint(Vni, MacAddr),
}

/// The backend that a flow belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowOwner {
    /// The flow does not belong to a service.
    NoService,
    /// The flow belongs to this backend.
    Backend(Backend),
    /// The flow belongs to a backend that no longer exists.
    RemovedBackend,
}

impl BackendIndex {
    /// Builds the index from the data path's tables.
    pub fn new(
        services: &BTreeMap<ServiceSlot, ServiceId>,
        entries: &BTreeMap<BackendSlot, BackendEntry>,
    ) -> Self {
        let mut backends = Self::default();
        for (slot, entry) in entries {
            let Some(service) = services.get(&entry.service) else { continue };
            let backend = Backend { service: *service, endpoint: entry.endpoint };
            backends.by_slot.insert(*slot, (entry.generation, backend));
            let addresses = entry.ip4.map(IpAddr::from).into_iter().chain(entry.ip6.map(IpAddr::from));
            backends.by_address.extend(addresses.map(|address| ((entry.vni, address), backend)));
        }
        backends
    }

    /// Returns the backend that a flow belongs to. An entry for replies holds no backend, because the packets' source
    /// is the backend.
    pub fn owner(&self, flow: &FlowEntry) -> FlowOwner {
        let found = match (flow.backend, flow.scope, flow.vni) {
            // The replies of a direct connection whose port was changed.
            (None, FlowScope::VipReply, _) if flow.translated == Some(flow.from) => {
                return FlowOwner::NoService;
            }
            (Some((slot, generation)), ..) => self
                .by_slot
                .get(&slot)
                .filter(|(current, _)| *current == generation)
                .map(|(_, backend)| backend),
            (None, FlowScope::Reply | FlowScope::VipReply, Some(vni)) => {
                self.by_address.get(&(vni, flow.from.ip()))
            }
            _ => return FlowOwner::NoService,
        };
        found.map_or(FlowOwner::RemovedBackend, |backend| FlowOwner::Backend(*backend))
    }
}

/// Selects flows. A flow must match all filters that are set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowFilter {
    /// Only flows of this service.
    pub service: Option<ServiceId>,
    /// Only flows of this backend.
    pub backend: Option<EndpointId>,
    /// Only flows of this protocol.
    pub protocol: Option<FlowProtocol>,
}

impl FlowFilter {
    /// Whether the filter selects a flow that belongs to `owner`.
    pub fn matches(&self, flow: &FlowEntry, owner: FlowOwner) -> bool {
        let backend = match owner {
            FlowOwner::Backend(backend) => Some(backend),
            FlowOwner::NoService | FlowOwner::RemovedBackend => None,
        };
        self.protocol.is_none_or(|protocol| flow.protocol == protocol)
            && self.service.is_none_or(|service| backend.is_some_and(|backend| backend.service == service))
            && self.backend.is_none_or(|endpoint| backend.is_some_and(|backend| backend.endpoint == endpoint))
    }
}

/// Collects the flows with the most recent packets, up to a limit.
#[derive(Debug)]
pub struct RecentFlows {
    limit: usize,
    total: usize,
    latest: BTreeSet<FlowEntry>,
}

impl RecentFlows {
    /// Makes an empty collection for at most `limit` flows.
    pub const fn new(limit: usize) -> Self {
        Self { limit, total: 0, latest: BTreeSet::new() }
    }

    /// Adds a flow. If there are too many, the one with the oldest packet is dropped.
    pub fn add(&mut self, flow: FlowEntry) {
        self.total += 1;
        self.latest.insert(flow);
        if self.latest.len() > self.limit {
            self.latest.pop_last();
        }
    }

    /// Returns the number of flows that were added, including the dropped ones.
    pub const fn total(&self) -> usize {
        self.total
    }

    /// Returns the collected flows, the one with the latest packet first.
    pub fn flows(&self) -> impl Iterator<Item = &FlowEntry> {
        self.latest.iter()
    }
}

#[cfg(test)]
mod tests;
