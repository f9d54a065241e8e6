//! Rejects removed nodes during the TLS handshake, as clients and as servers, although their certificates are still
//! valid. A host that must not speak for its node rejects everybody.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_api::model::NodeId;
use parking_lot::RwLock;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};

use super::certificate::node_of;
use super::provider::verify_signatures;
use super::{ForeignCluster, NodeCertificate};

/// The nodes that were removed from the cluster, as far as this node knows, and whether this host must not speak for its own
/// node. Clones share both.
#[derive(Debug, Clone, Default)]
pub(super) struct RevokedNodes(Arc<RwLock<BTreeSet<NodeId>>>, Arc<RwLock<Option<Suspension>>>);

/// Why this host makes no connection in the name of its node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Suspension {
    /// The cause.
    pub cause: String,
    /// What the user can do.
    pub hint: String,
}

impl RevokedNodes {
    pub(super) fn set(&self, nodes: &BTreeSet<NodeId>) {
        let mut revoked = self.0.write();
        if *revoked != *nodes {
            revoked.clone_from(nodes);
        }
    }

    pub(super) fn suspend(&self, suspension: Option<Suspension>) {
        *self.1.write() = suspension;
    }

    pub(super) fn suspension(&self) -> Option<Suspension> {
        self.1.read().clone()
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        // A client checks its server before it shows its own certificate.
        if let Some(suspension) = self.suspension() {
            return Err(Error::General(suspension.cause));
        }
        let node = node_of(certificate).ok_or(CertificateError::ApplicationVerificationFailure)?;
        let revoked = self.0.read().contains(&node);
        if revoked { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }
}

/// Accepts the certificates that `inner` accepts, except those of removed nodes.
#[derive(Debug)]
pub(super) struct RevocationVerifier<V: ?Sized> {
    pub(super) revoked: RevokedNodes,
    /// This node's certificate.
    pub(super) own: CertificateDer<'static>,
    /// The servers whose certificates count whatever their dates are.
    pub(super) excused: BTreeSet<NodeId>,
    pub(super) inner: Arc<V>,
}

impl ServerCertVerifier for RevocationVerifier<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let excused = NodeCertificate::parse(end_entity).filter(|shown| self.excused.contains(&shown.node));
        let now = excused.map_or(now, |shown| shown.first_moment());
        let verified =
            self.inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let verified = verified.map_err(|error| ForeignCluster::refine(error, end_entity, &self.own))?;
        self.revoked.check(end_entity).map(|()| verified)
    }

    verify_signatures!();
}

impl ClientCertVerifier for RevocationVerifier<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now);
        let verified = verified.map_err(|error| ForeignCluster::refine(error, end_entity, &self.own))?;
        self.revoked.check(end_entity).map(|()| verified)
    }

    verify_signatures!();
}
