//! Who talks to whom, as far as policies watch it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Peer, Ports, Selector, text_enum};

routes! {
    /// Lists the kinds of connections of the containers that policies select. A worker gets only those of its own containers.
    LIST_CONNECTIONS: POST "/v1/connections", takes Json<ConnectionQuery>, gives Json<Connections>;
}

/// Asks for connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct ConnectionQuery {
    /// Only those of these containers.
    pub selector: Selector,
}

/// Who has talked to whom.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Connections {
    /// The connections, by their clients and then by their servers.
    pub connections: Vec<Connection>,
    /// Why some may be missing, one line each.
    pub warnings: Vec<String>,
}

/// All connections from one client to one port of a server. Replicas count as one, and so do the clients outside with one verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Connection {
    /// The client, as a rule would name it.
    pub from: Peer,
    /// The server.
    pub to: Peer,
    /// The server's port. There is none if the client has only looked the name up.
    pub port: Option<Ports>,
    /// What has become of the latest one.
    pub verdict: Verdict,
    /// How many were opened with this verdict. Each packet that tries to open a denied one counts.
    pub count: u64,
    /// How many are opened in a minute at present.
    pub per_minute: f64,
    /// When the latest was opened, in seconds since the Unix epoch.
    pub last_seen: u64,
    /// The addresses of the clients, if `from` is `outside`. A last item `outside` stands for further ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<Peer>,
    /// Whether all of them were refused, or have got no answer that they needed.
    #[serde(default)]
    pub is_unanswered: bool,
}

impl Connection {
    /// Makes one that has not been counted yet.
    pub const fn new(from: Peer, to: Peer, port: Option<Ports>) -> Self {
        Self {
            from,
            to,
            port,
            verdict: Verdict::Allowed,
            count: 0,
            per_minute: 0.0,
            last_seen: 0,
            clients: Vec::new(),
            is_unanswered: false,
        }
    }
}

text_enum! {
    /// What policies do with a connection, from best to worst.
    "verdict of policies",
    pub enum Verdict {
        /// It passes.
        #[default]
        Allowed = "allowed",
        /// It passes, but would be dropped if the policies that audit were enforced.
        Audited = "would-deny",
        /// It is dropped.
        Denied = "denied",
    }
}
