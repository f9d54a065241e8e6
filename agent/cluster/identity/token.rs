//! The join token: `OVL1-<SHA-256 of the CA's certificate, hexadecimal>-<secret, hexadecimal>`.
//!
//! With the digest, the joining node authenticates the cluster. With the secret, the cluster authenticates the joining
//! node.

use std::fmt;
use std::str::FromStr;

use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode, hex};
use ring::digest::{SHA256, digest};
use ring::hmac;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

const PREFIX: &str = "OVL1";

/// The SHA-256 digest of a CA's certificate (DER).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaDigest([u8; 32]);

impl CaDigest {
    /// The digest of `certificate`.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        Self(sha256(certificate))
    }

    /// Reads a digest in hexadecimal.
    pub fn parse(text: &str) -> Option<Self> {
        hex::decode(text).map(Self)
    }

    /// Whether this is the digest of a certificate in PEM.
    pub fn is_of_pem(&self, pem: &str) -> bool {
        CertificateDer::from_pem_slice(pem.as_bytes())
            .is_ok_and(|certificate| Self::of(&certificate) == *self)
    }
}

impl fmt::Display for CaDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

/// The secret part of a join token: 128 random bits.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; 16]);

impl Secret {
    /// Generates a new secret.
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// The ticket with which an ephemeral worker returns after its removal. It admits no other node, and ends with this secret.
    #[must_use]
    pub fn ticket_for(&self, node: NodeId) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), node.as_bytes());
        Self(std::array::from_fn(|index| tag.as_ref()[index]))
    }

    /// Whether `text` is this secret in hexadecimal. The comparison takes the same time whichever byte differs, so that
    /// an attacker cannot guess the secret byte by byte.
    pub fn matches(&self, text: &str) -> bool {
        let own = self.to_string();
        own.len() == text.len()
            && own.bytes().zip(text.bytes()).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl FromStr for Secret {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        hex::decode(text).map(Self).ok_or(TokenError)
    }
}

/// A join token. Its `Display` output contains the secret, its `Debug` output does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The digest of the cluster's CA certificate.
    pub ca: CaDigest,
    /// The secret that allows a node to join.
    pub secret: Secret,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}-{}-{}", self.ca, self.secret)
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let (prefix, rest) = text.trim().split_once('-').ok_or(TokenError)?;
        if prefix != PREFIX {
            return Err(TokenError);
        }
        let (ca, secret) = rest.split_once('-').ok_or(TokenError)?;
        Ok(Self { ca: CaDigest::parse(ca).ok_or(TokenError)?, secret: secret.parse()? })
    }
}

/// The error for a text that does not have the form `OVL1-…-…`. The error never quotes the text, because it may contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token: a token is OVL1-, 64 hexadecimal digits, a hyphen and 32 more digits")]
pub struct TokenError;

impl From<TokenError> for ApiError {
    fn from(error: TokenError) -> Self {
        Self::new(ErrorCode::Invalid, error.to_string())
            .hint("copy the whole token that `overlayctl cluster join-token worker` prints on a manager")
    }
}

/// The SHA-256 digest of `bytes`.
pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut sum = [0; 32];
    sum.copy_from_slice(digest(&SHA256, bytes).as_ref());
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_can_be_printed_and_parsed() {
        let token = Token { ca: CaDigest([0xab; 32]), secret: Secret::random() };
        let text = token.to_string();
        assert!(text.starts_with("OVL1-abab"), "{text}");
        assert_eq!(text.len(), 4 + 1 + 64 + 1 + 32);
        assert_eq!(text.parse(), Ok(token.clone()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains(&token.secret.to_string()));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let good = Token { ca: CaDigest([1; 32]), secret: Secret([2; 16]) }.to_string();
        let signed = good.replacen("01", "+1", 1);
        for bad in ["", "OVL1", "OVL1--", &good[1..], &good[..101], &format!("{good}0"), &signed] {
            assert_eq!(bad.parse::<Token>(), Err(TokenError), "{bad}");
        }
    }

    #[test]
    fn a_secret_matches_only_itself() {
        let secret = Secret([2; 16]);
        assert!(secret.matches(&secret.to_string()));
        assert!(!secret.matches(&Secret([3; 16]).to_string()));
        assert!(!secret.matches(""));
    }
}
