//! TLS settings of a node that is joining a cluster. It knows only the digest of the cluster's CA certificate, from the
//! join token.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

use super::{CaDigest, Identity, IdentityError, tls::provider};

/// TLS settings for a client without a certificate. It accepts a server if the server's chain contains the CA
/// certificate with the digest `ca`, and if this CA signed the server's certificate. Otherwise the handshake fails with
/// [`CertificateError::UnknownIssuer`].
///
/// # Errors
/// None in practice, since the crypto provider supports TLS 1.3.
pub fn joining_client_config(ca: CaDigest) -> Result<Arc<ClientConfig>, IdentityError> {
    Ok(Arc::new(trusting(ca)?.with_no_client_auth()))
}

impl Identity {
    /// As [`joining_client_config`], but the client shows this node's certificate.
    ///
    /// # Errors
    /// The certificate and the private key do not match.
    pub fn client_config_trusting(&self, ca: CaDigest) -> Result<Arc<ClientConfig>, IdentityError> {
        Ok(Arc::new(trusting(ca)?.with_client_auth_cert(self.decoded_chain()?, self.private_key()?)?))
    }
}

fn trusting(ca: CaDigest) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, IdentityError> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(DigestVerifier { ca, provider: provider() })))
}

/// Accepts servers whose certificate was signed by the CA with a known digest.
#[derive(Debug)]
struct DigestVerifier {
    ca: CaDigest,
    provider: Arc<CryptoProvider>,
}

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
            .find(|certificate| CaDigest::of(certificate) == self.ca)
            .ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
