//! Gives a member a new certificate after its own has expired, or if a wrong clock has dated it in the future.
//!
//! Removed nodes are forgotten once their certificates have expired. So it is not enough that a node is not known as
//! removed: the latest intent must list it.

use std::time::Duration;

use axum::http::StatusCode;
use overlay_core::cluster::model::Node;
use tokio::time::timeout;

use super::admission::JoinContext;
use super::raft::RaftRequestError;
use crate::identity::{Authority, ProvenRequest, server_name};
use crate::limits::rates::RejectReason;
use crate::peers::{AnswerError, Asker, Connection};

/// How long a manager tries to reach the node at its listed address.
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(2);

impl JoinContext {
    /// Returns the new certificate and its CA's. The node's role comes from the intent, and not from the old certificate.
    pub(super) async fn renew_late(
        self,
        request: ProvenRequest,
        asker: Asker,
    ) -> Result<String, AnswerError> {
        let running = self.role.running()?;
        let reject = |reason, cause: String| asker.reject(&self.limits, reason, cause);
        let id = self.credentials.current().identity.verify(&request);
        let id = id.map_err(|error| reject(RejectReason::UntrustedCertificate, error.to_string()))?;
        // A manager that has been away for as long as the node may not know of the node's removal.
        let state = self.role.latest_state().await?;
        if self.role.behind().is_some() {
            return Err(anyhow::anyhow!("this manager lacks changes that other nodes have").into());
        }
        let Some(node) = state.intent.nodes.get(&id) else {
            let cause = format!("node {id} is not a member of this cluster");
            return Err(reject(RejectReason::NotMember, cause).into());
        };
        if self.has_valid_certificate(node).await {
            let cause = format!("{} answers with a valid certificate already", node.display_name());
            return Err(reject(RejectReason::ExpiredCertificate, cause).into());
        }
        let (ca, cluster) = state
            .secrets
            .ca
            .clone()
            .zip(state.intent.cluster.as_ref())
            .ok_or(RaftRequestError::NotManager)?;
        let manager = node.manager || running.is_in_raft_group(id);
        let signed = Authority::from(ca).sign(&request.csr, id, manager, cluster.cert_lifetime);
        let signed = signed.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
        tracing::info!(node = %id.short(), from = %asker.addr(), manager, "replaced a node's expired certificate");
        Ok(signed.chain)
    }

    /// Whether the node runs with a valid certificate. The request then comes from an old copy of its disk.
    async fn has_valid_certificate(&self, node: &Node) -> bool {
        let tls = self.credentials.client_config();
        let opened = timeout(CALL_BACK_TIMEOUT, Connection::open(node.api_addr(), &tls, server_name())).await;
        matches!(opened, Ok(Ok(connection)) if connection.node() == Some(node.id))
    }
}
