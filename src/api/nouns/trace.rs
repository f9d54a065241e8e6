//! The way of one packet, as `overlayctl trace` shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::EgressAddress;
use crate::http::routes;
use crate::model::text_enum;

routes! {
    /// Sends one packet, and returns its way. A packet that does not arrive is no error.
    TRACE: POST "/v1/trace", takes Json<TraceQuery>, gives Json<Trace, TraceReport>;
}

/// Sends one packet, and follows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceQuery {
    /// The sender: an endpoint's name, `network/name`, id or address, a node, or the address of a client outside.
    pub from: String,
    /// The destination: `HOST`, `HOST:PORT` or `:PORT`, where `/udp` may follow the port. `HOST` is a name, an address or a node.
    pub to: String,
}

text_enum! {
    /// How a trace, or one of its steps, has ended.
    "verdict",
    pub enum TraceVerdict {
        /// It works.
        Ok = "ok",
        /// It does not work.
        Failed = "failed",
        /// The evidence is missing.
        #[default]
        Unknown = "unknown",
    }
}

text_enum! {
    /// What a step is about.
    "stage",
    pub enum TraceStage {
        /// The sender looks the name up.
        Name = "name",
        /// The packet leaves the sender.
        #[default]
        Send = "send",
        /// The packet is for a virtual address or a published port.
        Service = "service",
        /// A backend is selected, or is not fit to be.
        Backend = "backend",
        /// A node sends the packet on, receives it or drops it.
        Node = "node",
        /// The packet enters its destination.
        Delivery = "delivery",
        /// Who listens there.
        Listener = "listener",
        /// The way back.
        Reply = "reply",
    }
}

/// What became of a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Trace {
    /// Whether the sender reaches the destination.
    pub verdict: TraceVerdict,
    /// The verdict and its reason, for people.
    pub summary: String,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The evidence, in the order of the packet's way.
    pub steps: Vec<TraceStep>,
}

/// What became of a packet, and from which address it was to leave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TraceReport {
    /// The verdict and the steps.
    #[serde(flatten)]
    pub trace: Trace,
    /// The sender's egress address, if the packet needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<EgressAddress>,
}

impl From<Trace> for TraceReport {
    fn from(trace: Trace) -> Self {
        Self { trace, egress: None }
    }
}

/// One step of a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceStep {
    /// What it is about.
    pub stage: TraceStage,
    /// Whether it works.
    pub verdict: TraceVerdict,
    /// The host name of its node.
    pub hostname: String,
    /// What happened, for people.
    pub message: String,
    /// The time since the packet was sent, in microseconds; for a name, the time of the lookup. On another node than the sender's,
    /// it assumes that both directions take equally long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub micros: Option<u64>,
}
