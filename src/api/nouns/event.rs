//! Events: what happens to packets and in the cluster, as `overlayctl monitor` shows it.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Name, text_enum};
use crate::schema::SocketAddrText;

routes! {
    /// Streams drops, new flows, DNS queries and changes of the cluster, one on each line.
    EVENTS: POST "/v1/events", takes Json<EventQuery>, gives JsonLines<Event>;
}

/// Asks for events. An event must match every filter that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EventQuery {
    /// Only events of these kinds. The default is all. [`EventKind::Lost`] and [`EventKind::Notice`] always come.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<EventKind>,
    /// Only events of this endpoint: its name, `network/name` or id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Only events of this service and its backends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Only events in this network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Only events on this node. Only a manager gets the packets of other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Starts with the changes of so many past seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_seconds: Option<u64>,
    /// Whether the response goes on with what happens from now on, until the client closes the connection.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
}

text_enum! {
    /// The kinds of events.
    "kind of event",
    pub enum EventKind {
        /// The data path has dropped a packet.
        Drop = "drop",
        /// The data path has seen the first packet of a flow.
        Flow = "flow",
        /// An endpoint has asked for a name.
        Dns = "dns",
        /// A node, a network, a service or an endpoint has changed.
        Change = "change",
        /// Events were lost, because they came faster than they were read.
        Lost = "lost",
        /// Something that the reader should know about the events themselves.
        #[default]
        Notice = "notice",
    }
}

/// Something that has happened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// When it happened, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Its kind.
    pub kind: EventKind,
    /// The host name of the node where it happened, unless it concerns the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// What happened, for people.
    pub message: String,
    /// The networks that it concerns.
    #[serde(default)]
    pub networks: Vec<Name>,
    /// The services that it concerns.
    #[serde(default)]
    pub services: Vec<Name>,
    /// The endpoints that it concerns.
    #[serde(default)]
    pub endpoints: Vec<Name>,
    /// The packet's protocol: `tcp`, `udp`, `icmp`, or its number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The packet's source. The port is 0 if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<SocketAddrText>")]
    pub source: Option<SocketAddr>,
    /// The packet's destination, before any translation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<SocketAddrText>")]
    pub destination: Option<SocketAddr>,
    /// The reason of a drop, as `status` names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What that reason means, and what to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meaning: Option<String>,
    /// The number of lost events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

impl Event {
    /// An event without details.
    pub fn new(time_ms: u64, kind: EventKind, message: impl Into<String>) -> Self {
        Self { time_ms, kind, message: message.into(), ..Self::default() }
    }
}
