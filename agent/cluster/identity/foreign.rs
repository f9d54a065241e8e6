//! Recognises peers that belong to another cluster. They are rejected like every peer without a valid certificate, but
//! the user can only fix the mistake if the error names it.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error, OtherError};

use super::certificate::issuer_name;

/// The reason for rejecting a certificate that names the CA of another cluster as its issuer.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster")]
pub struct ForeignCluster;

impl ForeignCluster {
    /// Whether this node ended a handshake for this reason.
    pub fn is_cause_of(error: &Error) -> bool {
        matches!(error, Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) if cause.is::<Self>())
    }

    /// Whether the peer ended a handshake for this reason, or because it is joining another cluster.
    pub const fn was_reported_by_peer(error: &Error) -> bool {
        use AlertDescription::{CertificateUnknown, UnknownCA};
        matches!(error, Error::AlertReceived(CertificateUnknown | UnknownCA))
    }

    /// Returns the verifier's `error` about a peer's certificate, or this reason if it is the more precise one: if the
    /// issuer is unknown and has another name than the issuer of this node's `own` certificate.
    pub(super) fn refine(error: Error, shown: &CertificateDer<'_>, own: &CertificateDer<'_>) -> Error {
        let unknown = matches!(error, Error::InvalidCertificate(CertificateError::UnknownIssuer));
        match (issuer_name(shown), issuer_name(own)) {
            (Some(theirs), Some(ours)) if unknown && theirs != ours => {
                CertificateError::Other(OtherError(Arc::new(Self))).into()
            }
            _ => error,
        }
    }
}
