//! What the inquiry and the recall both ask of a node.

use std::net::SocketAddr;
use std::sync::Arc;

use overlay_api::model::NodeId;
use rustls::ClientConfig;

use crate::identity::server_name;
use crate::peers::Route;
use crate::peers::client::{ClientError, Connection};
use crate::peers::wire::ReplicaResponse;

/// Returns the node that answers at `addr`, and its replica.
pub(super) async fn ask(
    tls: &Arc<ClientConfig>,
    addr: SocketAddr,
    route: Route<(), ReplicaResponse>,
) -> Result<(NodeId, ReplicaResponse), ClientError> {
    let mut connection = Connection::open(addr, tls, server_name()).await?;
    let node = connection.node().ok_or_else(|| ClientError::NotSent("no node answers there".to_owned()))?;
    Ok((node, connection.post(route, &()).await?))
}
