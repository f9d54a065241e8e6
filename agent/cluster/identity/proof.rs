//! Proves that a node has the key of a certificate that TLS refuses for its dates.
//!
//! The proof is a signature over a signing request. Whoever replays it only gets a certificate for the key in that
//! request, so it needs no nonce.

use overlay_api::model::NodeId;
use rcgen::{KeyPair, SigningKey as _};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::server::WebPkiClientVerifier;
use serde::{Deserialize, Serialize};

use super::provider::provider;
use super::{Identity, IdentityError, NodeCertificate};

/// The start of the signed text. Nothing that TLS signs with the same key starts like this.
const CONTEXT: &str = "Overlay: late renewal\n";

/// A signing request that the key of an earlier certificate has signed.
#[derive(Serialize, Deserialize)]
pub struct ProvenRequest {
    /// The signing request for the new key (PEM).
    pub csr: String,
    /// The earlier certificate (PEM).
    chain: String,
    signature: Vec<u8>,
}

impl Identity {
    /// Signs a signing request with this identity's key.
    ///
    /// # Errors
    /// The stored key is not usable.
    pub fn prove(&self, csr: &str) -> Result<ProvenRequest, IdentityError> {
        let signature = KeyPair::from_pem(&self.key)?.sign([CONTEXT, csr].concat().as_bytes())?;
        Ok(ProvenRequest { csr: csr.to_owned(), chain: self.chain.clone(), signature })
    }

    /// Returns the node that has signed the request. It ignores the dates of the node's certificate, and does not tell
    /// whether the node is still a member.
    ///
    /// # Errors
    /// No CA that this identity trusts has signed the certificate, or the certificate's key has not signed the request.
    pub fn verify(&self, request: &ProvenRequest) -> Result<NodeId, IdentityError> {
        let malformed = || rustls::Error::from(CertificateError::BadEncoding);
        let leaf = CertificateDer::from_pem_slice(request.chain.as_bytes())?;
        let certificate = NodeCertificate::parse(&leaf).ok_or_else(malformed)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots()?, provider()).build()?;
        verifier.verify_client_cert(&leaf, &[], certificate.first_moment())?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).map_err(|_| malformed())?;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.public_key().subject_public_key.data)
            .verify([CONTEXT, &request.csr].concat().as_bytes(), &request.signature)
            .map_err(|_| rustls::Error::from(CertificateError::BadSignature))?;
        Ok(certificate.node)
    }
}
