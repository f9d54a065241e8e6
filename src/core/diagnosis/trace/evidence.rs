//! What nodes are asked in a trace, what they answer, and what a worker may see of it. Nodes of different releases exchange these.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, MacAddr, NodeId, Protocol};
use serde::{Deserialize, Serialize};

use crate::diagnosis::events::{Headers, PacketEvent, tcp};

/// The first source port of probes. The programs recognize them by that.
pub const FIRST_PROBE_PORT: u16 = 64_512;

/// The packet that a trace follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// TCP's SYN, an empty UDP datagram, or without a protocol a ping.
    pub protocol: Option<Protocol>,
    /// Its source port, or the ping's identifier. It is all that stays the same on the packet's way.
    pub port: u16,
    /// Its destination.
    pub to: SocketAddr,
}

impl Probe {
    /// Whether this is the probe, at any place on its way.
    pub fn is_request(&self, packet: &Headers) -> bool {
        packet.transport() == self.protocol
            && packet.source.port() == self.port
            && match self.protocol {
                Some(Protocol::Tcp) => packet.flags & tcp::SYN != 0,
                Some(Protocol::Udp) => true,
                None => !packet.is_echo_reply(),
            }
    }

    /// Whether this is a reply to it.
    pub fn is_reply(&self, packet: &Headers) -> bool {
        packet.transport() == self.protocol
            && packet.destination.port() == self.port
            && (self.protocol.is_some() || packet.is_echo_reply())
    }
}

/// Where on a node a probe starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeSource {
    /// At a socket in this endpoint's network namespace.
    Endpoint(EndpointId),
    /// At a socket of the host.
    Host,
    /// On the device that leads to this client, as if the client had sent it.
    Client(IpAddr),
}

/// What the sender of a probe has seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// When it was sent, as the time since the node's boot.
    pub at: Duration,
    /// How long the sender waited.
    pub took: Duration,
    /// What came back.
    pub outcome: Outcome,
}

/// What came back to the sender of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A reply.
    Answered,
    /// A reset, or "port unreachable".
    Refused,
    /// Nothing. That is all that the stand-in of a client ever sees.
    Silence,
    /// The kernel's error, such as a missing route.
    Error(String),
}

/// What a DNS query from an endpoint's namespace has given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lookup {
    /// The name exists, and has these addresses.
    Addresses(Vec<IpAddr>),
    /// The name does not exist.
    Denied,
    /// The query failed for this reason.
    Failed(String),
}

/// What is in an endpoint's network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    /// All endpoints of the namespace, and whether the interface of each is up.
    pub interfaces: BTreeMap<EndpointId, bool>,
    /// The sockets that wait for clients.
    pub listeners: Vec<(Protocol, SocketAddr)>,
    /// The MAC addresses of those interfaces.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub macs: BTreeMap<EndpointId, MacAddr>,
}

/// Why an interface passes no packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterfaceFault {
    /// It is down.
    Down,
    /// It has this MAC address, and not its endpoint's.
    ChangedMac(MacAddr),
}

impl Inspection {
    pub(super) fn interface_fault(&self, endpoint: &Endpoint) -> Option<InterfaceFault> {
        if self.interfaces.get(&endpoint.id) == Some(&false) {
            return Some(InterfaceFault::Down);
        }
        self.macs
            .get(&endpoint.id)
            .copied()
            .filter(|mac| *mac != endpoint.mac)
            .map(InterfaceFault::ChangedMac)
    }
}

/// The namespaces of some endpoints, or why each is unknown.
pub type Inspections = BTreeMap<EndpointId, Result<Inspection, String>>;

/// The events of a probe on some nodes, or why they are unknown.
pub type Sightings = BTreeMap<NodeId, Result<Vec<PacketEvent>, String>>;

/// The events that the worker with this address may see: those of packets that it has sent here, and of the replies to them.
pub fn visible_to(worker: IpAddr, events: &[PacketEvent]) -> Vec<PacketEvent> {
    // A tunnel's inner source is whatever a client or an endpoint has.
    let is_its = |event: &PacketEvent| event.arrived.peer.unwrap_or(event.arrived.source.ip()) == worker;
    let delivered: Vec<_> =
        events.iter().filter(|event| is_its(event)).filter_map(PacketEvent::left).collect();
    let is_reply = |packet: &Headers| {
        let ends = (packet.vni, packet.destination, packet.source);
        delivered.iter().any(|request| (request.vni, request.source, request.destination) == ends)
    };
    events.iter().filter(|event| is_its(event) || is_reply(&event.arrived)).cloned().collect()
}
