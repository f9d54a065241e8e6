//! Tries whether the ports of a node lead to its agent, and tells the ways in which that fails apart.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_core::cluster::facts::Knock;
use overlay_core::cluster::model::Node;

use super::ask::Peers;
use super::client::{ClientError, Connection, connect};
use super::table::TIME;
use crate::identity::server_name;

impl Peers {
    /// Tries a node's manager API, and asks for its time since the Unix epoch.
    pub async fn knock_at_api(&self, node: &Node) -> (Knock, Option<Duration>) {
        let mut connection = match self.knock(node, node.api_addr()).await {
            Ok(connection) => connection,
            Err(knock) => return (knock, None),
        };
        match connection.post(TIME, &()).await {
            Err(ClientError::Excluded(_)) => (Knock::Untrusted, None),
            answer => (Knock::Open, answer.ok()),
        }
    }

    /// Tries a node's gossip port over TCP.
    pub async fn knock_at_gossip(&self, node: &Node) -> Knock {
        self.knock(node, SocketAddr::new(node.addr, node.gossip_port)).await.err().unwrap_or(Knock::Open)
    }

    async fn knock(&self, node: &Node, addr: SocketAddr) -> Result<Connection, Knock> {
        let stream = connect(addr).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => Knock::Refused,
            _ => Knock::Silent,
        })?;
        match Connection::over(stream, addr, &self.credentials.client_config(), server_name()).await {
            Ok(connection) if connection.node() == Some(node.id) => Ok(connection),
            // The host has joined again as another node, so this one's agent is gone.
            Ok(_) => Err(Knock::Refused),
            Err(ClientError::Untrusted(_)) => Err(Knock::Untrusted),
            Err(_) => Err(Knock::Stalls),
        }
    }
}
