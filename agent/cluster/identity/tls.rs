//! TLS settings of a member.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_api::model::NodeId;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WantsClientCert, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};

use super::provider::provider;
use super::revocation::{RevocationVerifier, RevokedNodes};
use super::{Identity, IdentityError, MANAGER_NAME, SERVER_NAME};

/// Whether a server accepts clients without a certificate. If a client shows a certificate, a CA of the cluster must
/// have signed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientCertificate {
    /// Only clients with a certificate are accepted. Gossip uses this.
    Required,
    /// Clients without a certificate are accepted, too. The manager API uses this, because nodes that join have no
    /// certificate yet. Its other requests must check the certificate themselves.
    Optional,
}

impl Identity {
    /// TLS settings for a client that shows this node's certificate. Connect with the name [`server_name`] or
    /// [`manager_name`]. They do not reject removed nodes; [`super::Credentials::client_config`] does.
    ///
    /// # Errors
    /// The certificate, the private key and the CAs do not match.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, IdentityError> {
        self.client_config_excusing(BTreeSet::new())
    }

    /// As [`Identity::client_config`], but ignores the dates in the certificates of the servers `members`. A manager would
    /// renew these certificates, so it may as well believe their nodes.
    ///
    /// # Errors
    /// The certificate, the private key and the CAs do not match.
    pub fn client_config_excusing(
        &self,
        members: BTreeSet<NodeId>,
    ) -> Result<Arc<ClientConfig>, IdentityError> {
        self.client(&RevokedNodes::default(), members)
    }

    pub(super) fn server(
        &self,
        clients: ClientCertificate,
        revoked: &RevokedNodes,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots()?, provider());
        let verifier = match clients {
            ClientCertificate::Required => verifier,
            ClientCertificate::Optional => verifier.allow_unauthenticated(),
        };
        let inner: Arc<dyn ClientCertVerifier> = verifier.build()?;
        let (revoked, own) = (revoked.clone(), self.leaf()?);
        let verifier = RevocationVerifier { revoked, own, excused: BTreeSet::new(), inner };
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(self.decoded_chain()?, self.private_key()?)?;
        // Sessions cannot be resumed: a resumed session skips the certificate check, and the client's certificate may
        // have expired or been revoked since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub(super) fn client(
        &self,
        revoked: &RevokedNodes,
        excused: BTreeSet<NodeId>,
    ) -> Result<Arc<ClientConfig>, IdentityError> {
        let builder = self.client_builder(revoked, excused)?;
        let mut config = builder.with_client_auth_cert(self.decoded_chain()?, self.private_key()?)?;
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    pub(super) fn client_builder(
        &self,
        revoked: &RevokedNodes,
        excused: BTreeSet<NodeId>,
    ) -> Result<ClientBuilder, IdentityError> {
        let inner: Arc<dyn ServerCertVerifier> =
            WebPkiServerVerifier::builder_with_provider(self.roots()?, provider()).build()?;
        client_with(RevocationVerifier { revoked: revoked.clone(), own: self.leaf()?, excused, inner })
    }

    pub(super) fn roots(&self) -> Result<Arc<RootCertStore>, IdentityError> {
        let mut roots = RootCertStore::empty();
        for ca in CertificateDer::pem_slice_iter(self.ca.as_bytes()) {
            roots.add(ca?)?;
        }
        Ok(Arc::new(roots))
    }
}

type ClientBuilder = ConfigBuilder<ClientConfig, WantsClientCert>;

pub(super) fn client_with(check: impl ServerCertVerifier + 'static) -> Result<ClientBuilder, IdentityError> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(check)))
}

/// The name that a client verifies when it connects to any node.
pub fn server_name() -> ServerName<'static> {
    constant(SERVER_NAME)
}

/// The name that a client verifies when it connects to a manager.
pub fn manager_name() -> ServerName<'static> {
    constant(MANAGER_NAME)
}

fn constant(name: &'static str) -> ServerName<'static> {
    #[allow(clippy::expect_used, reason = "the name is constant, and every test that connects uses it")]
    ServerName::try_from(name).expect("a DNS name")
}
