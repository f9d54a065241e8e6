//! The cluster's certificate authority (CA), which signs the certificates of nodes.

use std::time::{Duration, SystemTime};

use overlay_api::hex;
use overlay_api::model::{NodeId, Seconds};
use overlay_core::cluster::intent::CaKeys;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::certificate::{node_name, node_of_name};
use super::token::sha256;
use super::{CaDigest, IdentityError, MANAGER_NAME, SERVER_NAME};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the CA's certificate is valid: ten years.
const CA_VALIDITY: Duration = DAY.saturating_mul(3652);
/// How far the clock of another node may be behind. Certificates are valid from this long before they are signed.
const CLOCK_SKEW: Duration = DAY;

/// The certificate and the private key of a CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authority(CaKeys);

impl From<CaKeys> for Authority {
    fn from(keys: CaKeys) -> Self {
        Self(keys)
    }
}

/// A certificate that the CA has signed for a node.
#[derive(Debug)]
pub struct SignedCertificate {
    /// The node's certificate, followed by the CA's (PEM).
    pub chain: String,
    /// The SHA-256 digest of the node's public key, hexadecimal.
    pub key: String,
}

impl Authority {
    /// Creates a CA for the cluster with the id `cluster`, with an ECDSA P-256 key.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn new(cluster: &str) -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = valid_for(CA_VALIDITY, &format!("Overlay cluster {cluster}"));
        // A path length of 0: the CA signs certificates of nodes only, not of other CAs (RFC 5280, section 4.2.1.9).
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key)?.pem();
        Ok(Self(CaKeys { cert, key: key.serialize_pem().into() }))
    }

    /// The CA's certificate (PEM).
    pub fn cert(&self) -> &str {
        &self.0.cert
    }

    /// The CA's certificate and private key. Managers keep them among their secrets.
    pub fn keys(&self) -> &CaKeys {
        &self.0
    }

    /// The digest by which join tokens identify the CA.
    ///
    /// # Errors
    /// The stored certificate is not valid PEM.
    pub fn digest(&self) -> Result<CaDigest, IdentityError> {
        Ok(CaDigest::of(&CertificateDer::from_pem_slice(self.0.cert.as_bytes())?))
    }

    /// Signs a node's request (PEM). `manager` says whether the certificate is a manager's, `lifetime` how long it is
    /// valid. From the request, only the public key goes into the certificate, and its name must be `node`'s. This
    /// method decides everything else.
    ///
    /// # Errors
    /// The request is malformed, is not signed with its own key, or names another node.
    pub fn sign(
        &self,
        csr: &str,
        node: NodeId,
        manager: bool,
        lifetime: Seconds,
    ) -> Result<SignedCertificate, IdentityError> {
        let request = CertificateSigningRequestParams::from_pem(csr)?;
        if requested_node(&request.params.distinguished_name) != Some(node) {
            return Err(IdentityError::NotTheNode { expected: node });
        }
        let name = node_name(node);
        let mut params = valid_for(Duration::from_secs(lifetime.0.into()), &name);
        let mut names = vec![name, SERVER_NAME.to_owned()];
        names.extend(manager.then(|| MANAGER_NAME.to_owned()));
        params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.0.cert, KeyPair::from_pem(&self.0.key.0)?)?;
        let certificate = params.signed_by(&request.public_key, &issuer)?;
        let key = hex::encode(&sha256(request.public_key.der_bytes()));
        Ok(SignedCertificate { chain: certificate.pem() + &self.0.cert, key })
    }
}

fn requested_node(subject: &DistinguishedName) -> Option<NodeId> {
    match subject.get(&DnType::CommonName)? {
        DnValue::Utf8String(name) => node_of_name(name),
        _ => None,
    }
}

fn valid_for(validity: Duration, common_name: &str) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    // A host without a battery for its clock boots in 1970, and TLS refuses a certificate with an earlier date.
    params.not_before = (now - CLOCK_SKEW).max(SystemTime::UNIX_EPOCH).into();
    params.not_after = (now + validity).into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}
