//! Reads a node's certificate. Nothing here verifies who signed it, so use it only for certificates that TLS has
//! verified and for the node's own.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use overlay_api::model::NodeId;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::time::ASN1Time;

use super::{MANAGER_NAME, SERVER_NAME};

/// The content of a node's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCertificate {
    /// The node that the certificate identifies.
    pub node: NodeId,
    /// Whether the node was a manager when the certificate was signed.
    pub manager: bool,
    /// The start of the certificate's validity.
    pub starts_at: SystemTime,
    /// The end of the certificate's validity.
    pub expires_at: SystemTime,
    /// The key of the CA that signed the certificate.
    issuer: KeyIdentifier,
}

impl NodeCertificate {
    /// Parses a certificate. `None` if it does not identify a node of a cluster.
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let names = dns_names(&certificate);
        let issuer =
            certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref(),
                _ => None,
            });
        Some(Self {
            node: names.iter().find_map(|name| node_of_name(name))?,
            manager: names.contains(&MANAGER_NAME),
            starts_at: system_time(certificate.validity().not_before),
            expires_at: system_time(certificate.validity().not_after),
            issuer: KeyIdentifier(issuer?.0.to_vec()),
        })
    }

    /// Whether `now` is within the certificate's validity.
    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        (self.starts_at..=self.expires_at).contains(&now)
    }

    /// A time at which the certificate is valid, for a verifier that has to ignore its dates.
    pub(super) fn first_moment(&self) -> UnixTime {
        UnixTime::since_unix_epoch(self.starts_at.duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    /// Finds the CA that signed this certificate among the given CA certificates (PEM).
    pub fn find_issuer<'a>(&self, mut authorities: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        authorities.find(|authority| KeyIdentifier::of(authority).as_ref() == Some(&self.issuer))
    }
}

/// The identifier of a CA's key. The CA's own certificate contains it, and so does every certificate that the CA signed
/// (RFC 5280, sections 4.2.1.1 and 4.2.1.2).
#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyIdentifier(Vec<u8>);

impl KeyIdentifier {
    fn of(authority: &str) -> Option<Self> {
        let certificate = CertificateDer::from_pem_slice(authority.as_bytes()).ok()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&certificate).ok()?;
        certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(Self(id.0.to_vec())),
            _ => None,
        })
    }
}

/// The end of the first certificate in a PEM text.
pub fn end_of(pem: &str) -> Option<SystemTime> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    Some(system_time(x509_parser::parse_x509_certificate(&certificate).ok()?.1.validity().not_after))
}

fn system_time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or_default())
}

/// The node that a certificate identifies.
pub(super) fn node_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    NodeCertificate::parse(certificate).map(|certificate| certificate.node)
}

/// The node at the other end of a TLS connection, from the certificate chain that it showed.
pub fn peer_node(chain: Option<&[CertificateDer<'_>]>) -> Option<NodeId> {
    chain.and_then(|chain| chain.first()).and_then(node_of)
}

/// The name of the CA that signed a certificate. All CAs of one cluster have the same name, and each cluster has its
/// own.
pub(super) fn issuer_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(certificate.issuer().to_string())
}

fn dns_names<'a>(certificate: &'a X509Certificate<'_>) -> Vec<&'a str> {
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let dns = |name: &'a GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    };
    names.value.general_names.iter().filter_map(dns).collect()
}

/// The DNS name that identifies a node in its certificate and in its signing request: `<node id>.node.overlay`.
pub(super) fn node_name(node: NodeId) -> String {
    format!("{node}.{SERVER_NAME}")
}

/// The node that a DNS name from [`node_name`] identifies.
pub(super) fn node_of_name(name: &str) -> Option<NodeId> {
    name.strip_suffix(SERVER_NAME)?.strip_suffix('.')?.parse().ok()
}
