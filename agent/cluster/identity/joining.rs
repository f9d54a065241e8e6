//! TLS settings of a node that is joining a cluster. It knows only the digest of the cluster's CA certificate, from the
//! join token.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, RootCertStore};

use super::provider::{provider, verify_signatures};
use super::tls::client_with;
use super::{CaDigest, Identity, IdentityError};

/// TLS settings for a client without a certificate. It accepts a server if the server's chain contains the CA
/// certificate with the digest `ca`, and if this CA signed the server's certificate. Otherwise the handshake fails with
/// [`CertificateError::UnknownIssuer`].
///
/// # Errors
/// None in practice, since the crypto provider supports TLS 1.3.
pub fn joining_client_config(ca: CaDigest) -> Result<Arc<ClientConfig>, IdentityError> {
    Ok(Arc::new(client_with(DigestVerifier(ca))?.with_no_client_auth()))
}

impl Identity {
    /// As [`joining_client_config`], but the client shows this node's certificate.
    ///
    /// # Errors
    /// The certificate and the private key do not match.
    pub fn client_config_trusting(&self, ca: CaDigest) -> Result<Arc<ClientConfig>, IdentityError> {
        let builder = client_with(DigestVerifier(ca))?;
        Ok(Arc::new(builder.with_client_auth_cert(self.decoded_chain()?, self.private_key()?)?))
    }
}

/// Accepts servers whose certificate was signed by the CA with a known digest.
#[derive(Debug)]
struct DigestVerifier(CaDigest);

impl ServerCertVerifier for DigestVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let ca = intermediates
            .iter()
            .find(|certificate| CaDigest::of(certificate) == self.0)
            .ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    verify_signatures!();
}
