//! The crypto provider, `ring`, and how verifiers check a handshake's signature with it. All TLS settings get it
//! explicitly. Nothing installs or reads the process-wide default.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The methods that all verifiers of servers and of clients have alike. They check a handshake's signature as rustls's own do.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            super::provider::provider().signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = super::provider::provider().signature_verification_algorithms;
            rustls::crypto::$method(message, certificate, signature, &algorithms)
        }
    };
}
pub(super) use verify_signatures;
