//! Requests and responses about a node's flow table.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::former::FlowQueryBody;
use crate::http::routes;
use crate::model::Name;
use crate::schema::SocketAddrText;

routes! {
    /// Lists the flows of this node.
    LIST_FLOWS: POST "/v1/flows", takes Json<FlowQuery, FlowQueryBody>, gives Json<FlowList>, only_reads;
    /// Deletes flows of this node.
    FLUSH_FLOWS: POST "/v1/flows/flush", takes Json<FlowFlush>, gives Json<FlowsFlushed>;
}

/// Lists this node's flows. A flow must match all filters that are set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FlowQuery {
    /// Only flows of this service, given by name or id.
    pub service: Option<String>,
    /// Only flows of this backend, given as `service.endpoint`.
    pub backend: Option<String>,
    /// Only flows of this protocol.
    pub protocol: Option<FlowProtocol>,
    /// The maximum number of flows in the response. It is at most [`FlowQuery::MAX_LIMIT`].
    pub limit: usize,
}

impl FlowQuery {
    /// The largest possible `limit`.
    pub const MAX_LIMIT: usize = 100_000;
    /// Another name of [`FlowQuery::MAX_LIMIT`].
    pub const MOST: usize = Self::MAX_LIMIT;
}

impl Default for FlowQuery {
    fn default() -> Self {
        Self { service: None, backend: None, protocol: None, limit: 1000 }
    }
}

/// The response to [`FlowQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FlowList {
    /// The flows with the most recent packets, the latest first.
    pub flows: Vec<FlowRow>,
    /// The number of all flows that match, including those beyond the limit.
    pub total: usize,
}

/// An entry of the flow table, as `flow ls` shows it. It covers one direction of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FlowRow {
    /// The part of the data path that uses the entry.
    pub scope: FlowScope,
    /// The protocol.
    pub protocol: FlowProtocol,
    /// The name of the packets' network.
    pub network_name: Option<Name>,
    /// The packets' source. For ICMP echo, the port is the identifier.
    #[schemars(with = "SocketAddrText")]
    pub from: SocketAddr,
    /// The packets' destination.
    #[schemars(with = "SocketAddrText")]
    pub to: SocketAddr,
    /// The address that replaces the source or the destination, if the packets are translated.
    #[schemars(with = "Option<SocketAddrText>")]
    pub translated: Option<SocketAddr>,
    /// The name of the service.
    pub service: Option<String>,
    /// The name of the backend.
    pub backend: Option<String>,
    /// Whether the backend no longer exists.
    pub backend_gone: bool,
    /// The state of the connection.
    pub state: FlowState,
    /// The time since the last packet, in whole seconds.
    pub idle_seconds: u32,
}

/// Ends flows on this node. The request has either `all` or at least one filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FlowFlush {
    /// Ends all flows. No filter may be set.
    pub all: bool,
    /// Ends the flows of this service, given by name or id.
    pub service: Option<String>,
    /// Ends the flows of this backend, given as `service.endpoint`.
    pub backend: Option<String>,
}

/// The response to [`FlowFlush`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FlowsFlushed {
    /// The number of flows that were ended.
    pub flows: usize,
}

/// The part of the data path that uses a flow entry. In these descriptions, a local endpoint or backend is on the
/// entry's node, and an outside client is not in an overlay network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FlowScope {
    /// Packets from an outside client to a published port of this node, which is the ingress node.
    Ingress,
    /// Replies from a local backend to an outside client.
    Reply,
    /// Packets from a local endpoint to a service's virtual address.
    Vip,
    /// Replies from a backend to a local endpoint that used the virtual address, or whose port was changed.
    VipReply,
    /// Replies from a backend to this ingress node, which applied SNAT to a client's packets.
    SnatReply,
    /// Packets from an outside client to a local backend, or from a local endpoint to any backend. The backend sees
    /// another port of the client, because the client has another connection to it from the same port.
    SamePort,
}

/// The protocol of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FlowProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// The state of a connection, which determines the idle timeout of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FlowState {
    /// TCP: a SYN was sent, and there was no reply yet.
    Syn,
    /// TCP: the connection is established, or half-closed.
    Established,
    /// TCP: the connection is closing, or closed.
    Fin,
    /// TCP: one side has sent a RST.
    Rst,
    /// UDP: there was a single packet.
    New,
    /// UDP: there were several packets.
    Stream,
}
