//! The identity of nodes: the cluster's CA, the nodes' certificates, the join token, and the TLS settings made from
//! them.
//!
//! TLS connections use version 1.3 only. Private keys and secrets never appear in a `Debug` output, an error or a log.
//!
//! | module | is |
//! |---|---|
//! | `authority` | the CA: signs the certificates of nodes |
//! | `certificate` | reads a node's certificate |
//! | `credentials` | this node's current certificate and trusted CAs, which change while the agent runs |
//! | `foreign` | recognises peers of other clusters |
//! | `joining` | TLS settings of a node that has no certificate yet |
//! | `proof` | shows that a node has the key of a certificate that has expired |
//! | `provider` | the crypto provider, and the check of a handshake's signature |
//! | `revocation` | rejects removed nodes during the handshake |
//! | `tls` | TLS settings of a member |
//! | `token` | the join token |

mod authority;
mod certificate;
mod credentials;
mod foreign;
mod joining;
mod proof;
mod provider;
mod revocation;
mod tls;
mod token;

use std::fmt;

use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode};
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

pub use authority::{Authority, SignedCertificate};
use certificate::node_name;
pub use certificate::{NodeCertificate, end_of, peer_node};
pub use credentials::{Credentials, CredentialsSnapshot};
pub use foreign::ForeignCluster;
pub use joining::joining_client_config;
pub use proof::ProvenRequest;
pub use revocation::Suspension;
pub use tls::{ClientCertificate, manager_name, server_name};
pub(crate) use token::sha256;
pub use token::{CaDigest, Secret, Token, TokenError};

/// The DNS name in every node's certificate. A client that connects to a node verifies this name instead of the node's
/// address, because addresses change. [`peer_node`] tells which node has answered.
pub const SERVER_NAME: &str = "node.overlay";

/// A second DNS name, which only managers' certificates contain. A client that needs a manager verifies this name.
pub const MANAGER_NAME: &str = "manager.overlay";

/// Why a certificate, a key or TLS settings could not be made.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A certificate, a signing request or a key could not be made or read.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A stored or received text is not valid PEM.
    #[error("PEM: {0}")]
    Pem(#[from] pem::Error),
    /// The TLS library does not accept the certificate or the key.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The TLS library does not accept the CA's certificate as a root.
    #[error("the CA's certificate: {0}")]
    Root(#[from] rustls::server::VerifierBuilderError),
    /// The certificate or signing request names another node than expected, or none.
    #[error("the certificate or request is not node {expected}'s")]
    NotTheNode {
        /// The node that it should name.
        expected: NodeId,
    },
}

impl From<IdentityError> for ApiError {
    fn from(error: IdentityError) -> Self {
        Self::new(ErrorCode::Internal, error.to_string())
    }
}

/// A node's own certificate and private key, and the CAs that it trusts. The serialized form, which the store keeps,
/// contains the private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// The node's certificate, followed by the certificate of the CA that signed it (PEM).
    pub chain: String,
    /// The node's private key (PEM, PKCS #8).
    pub key: String,
    /// The certificates of all CAs that the node trusts, concatenated (PEM).
    pub ca: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Identity {
    /// Puts the parts together and checks that they match.
    ///
    /// # Errors
    /// The certificate is not `node`'s, or it does not match the private key or a CA.
    pub fn new(node: NodeId, chain: String, key: String, ca: String) -> Result<Self, IdentityError> {
        let identity = Self { node, chain, key, ca };
        identity.certificate()?;
        identity.client_config()?;
        Ok(identity)
    }

    /// Reads the node's certificate.
    ///
    /// # Errors
    /// The certificate names another node.
    pub fn certificate(&self) -> Result<NodeCertificate, IdentityError> {
        let certificate = NodeCertificate::parse(&self.leaf()?).filter(|found| found.node == self.node);
        certificate.ok_or(IdentityError::NotTheNode { expected: self.node })
    }

    /// Whether the CA at the end of the chain is among the trusted ones.
    fn trusts_own_issuer(&self) -> bool {
        let issuer = self.decoded_chain().ok().and_then(|mut chain| chain.pop());
        CertificateDer::pem_slice_iter(self.ca.as_bytes()).flatten().any(|ca| Some(ca) == issuer)
    }

    fn leaf(&self) -> Result<CertificateDer<'static>, IdentityError> {
        Ok(CertificateDer::from_pem_slice(self.chain.as_bytes())?)
    }

    fn decoded_chain(&self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        Ok(CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect::<Result<_, _>>()?)
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        Ok(PrivateKeyDer::from_pem_slice(self.key.as_bytes())?)
    }
}

/// A new key pair and the request for a CA to sign it. The private key never leaves the node.
pub struct CertificateRequest {
    node: NodeId,
    key: KeyPair,
    csr: String,
}

impl CertificateRequest {
    /// Generates a key pair for a node, and the request that names it.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn new(node: NodeId) -> Result<Self, IdentityError> {
        Self::with_key(node, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
    }

    /// As [`Self::new`], for a node that joins. Its id is the start of its public key's SHA-256 digest, so it cannot
    /// choose one.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn of_new_node() -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let digest = sha256(key.public_key_raw());
        Self::with_key(NodeId::from_bytes(std::array::from_fn(|at| digest[at])), key)
    }

    fn with_key(node: NodeId, key: KeyPair) -> Result<Self, IdentityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, node_name(node));
        let csr = params.serialize_request(&key)?.pem()?;
        Ok(Self { node, key, csr })
    }

    /// The node that the request names.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// The signing request (PEM, PKCS #10).
    pub fn csr(&self) -> &str {
        &self.csr
    }

    /// Makes the node's identity from its private key, the chain that the CA returned, and the trusted CAs.
    ///
    /// # Errors
    /// The same as [`Identity::new`].
    pub fn complete(self, chain: String, ca: String) -> Result<Identity, IdentityError> {
        Identity::new(self.node, chain, self.key.serialize_pem(), ca)
    }
}

#[cfg(test)]
mod tests;
