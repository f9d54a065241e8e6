//! Signatures of facts. Every member can encrypt a datagram in any other member's name, and passes other owners' facts
//! on in exchanges. Signatures prevent that it invents or alters those facts.
//!
//! When an owner's facts change, the owner pushes the change and signs (Ed25519) two digests together: the digest of
//! the change, and the digest of *all* its facts after the change. This one signature serves in both ways that facts
//! travel:
//!
//! - A member that receives the push verifies the signature with the change itself. The push contains the second
//!   digest. The member stores the signature.
//! - A member that passes the owner's facts on in an exchange sends the stored signature along. The receiver computes
//!   which facts the owner has after the change, and accepts them only if their digest is the signed one. So nothing
//!   can be added, altered or left out.
//!
//! Only the second digest takes longer with more facts. An owner signs once for each push, and the receiver verifies one
//! signature for each push and for each owner in an exchange. The public keys are in the intent, where a node can
//! change only its own.

use std::fmt;

use overlay_core::cluster::facts::Delta;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use crate::identity::sha256;
use crate::store::{Key, Store, StoreError};

/// Every signed message starts with this text, so that no signature can be valid for anything but facts.
const CONTEXT: &[u8] = b"overlay facts, version 1";

/// As [`CONTEXT`], for datagrams.
const DATAGRAM_CONTEXT: &[u8] = b"overlay datagram, version 1";
/// The length of a signature, in bytes.
pub(super) const SIGNATURE: usize = 64;

/// A SHA-256 digest.
pub(super) type Sha256Digest = [u8; 32];

/// The public key that verifies a node's facts.
pub type FactsKey = [u8; 32];

/// Signs this node's facts.
pub struct Signer(Ed25519KeyPair);

impl Signer {
    /// Uses this secret key.
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(secret).expect("any 32 bytes are an Ed25519 seed"))
    }

    /// Uses the secret key in the store. If there is none yet, this generates one and stores it.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn load_or_create(store: &Store) -> Result<Self, StoreError> {
        store.write(|batch| {
            let secret = match batch.get::<[u8; 32]>(Key::FactsSecret)? {
                Some(secret) => secret,
                None => {
                    let secret = rand::random();
                    batch.put(Key::FactsSecret, &secret)?;
                    secret
                }
            };
            Ok(Self::new(&secret))
        })
    }

    /// The public key that verifies the signatures.
    pub fn public_key(&self) -> FactsKey {
        let mut key = FactsKey::default();
        key.copy_from_slice(self.0.public_key().as_ref());
        key
    }

    /// Signs the header and the payload of a datagram.
    pub(super) fn sign_datagram(&self, header: &[u8], payload: &[u8]) -> ring::signature::Signature {
        self.0.sign(&[DATAGRAM_CONTEXT, header, payload].concat())
    }

    /// Signs the digest of all facts of this node, together with the digest of the change that is being pushed.
    pub(super) fn sign(&self, all_facts: &Sha256Digest, pushed: Sha256Digest) -> FactsSignature {
        let signature = self.0.sign(&message(all_facts, &pushed));
        let mut halves = [Sha256Digest::default(); 2];
        halves.as_flattened_mut().copy_from_slice(signature.as_ref());
        FactsSignature { pushed, signature: halves }
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Signer").field(&overlay_api::hex::encode(&self.public_key())).finish()
    }
}

/// An owner's signature of all its facts. Whoever knows these facts can verify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FactsSignature {
    /// The digest of the change that was pushed with this signature.
    pushed: Sha256Digest,
    /// The Ed25519 signature, in two halves because serde supports arrays of up to 32 elements.
    signature: [Sha256Digest; 2],
}

impl FactsSignature {
    /// Whether the owner of the public key signed the facts with this digest.
    pub(super) fn is_valid_for(&self, all_facts: &Sha256Digest, key: &FactsKey) -> bool {
        let message = message(all_facts, &self.pushed);
        UnparsedPublicKey::new(&ED25519, key).verify(&message, self.signature.as_flattened()).is_ok()
    }
}

/// A change of an owner's facts, signed by the owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Push {
    pub(super) delta: Delta,
    /// The digest of all the owner's facts after the delta's last change.
    all_facts: Sha256Digest,
    signature: [Sha256Digest; 2],
}

impl Push {
    /// How much longer an encoded push is than its delta, in bytes.
    pub(super) const OVERHEAD: usize = 3 * size_of::<Sha256Digest>();

    pub(super) fn new(delta: Delta, all_facts: Sha256Digest, signer: &Signer) -> Self {
        let FactsSignature { signature, .. } = signer.sign(&all_facts, digest_of_delta(&delta));
        Self { delta, all_facts, signature }
    }

    /// Verifies that the owner of the public key signed this push, and returns its signature of all its facts.
    pub(super) fn verify(&self, key: &FactsKey) -> Option<FactsSignature> {
        let signature = FactsSignature { pushed: digest_of_delta(&self.delta), signature: self.signature };
        signature.is_valid_for(&self.all_facts, key).then_some(signature)
    }
}

/// Whether the owner of the public key has signed this datagram.
pub(super) fn is_datagram_of(key: &FactsKey, header: &[u8], payload: &[u8], signature: &[u8]) -> bool {
    let message = [DATAGRAM_CONTEXT, header, payload].concat();
    UnparsedPublicKey::new(&ED25519, key).verify(&message, signature).is_ok()
}

fn digest_of_delta(delta: &Delta) -> Sha256Digest {
    sha256(&postcard::to_stdvec(delta).expect("plain data with known lengths always encodes"))
}

fn message(all_facts: &Sha256Digest, pushed: &Sha256Digest) -> Vec<u8> {
    [CONTEXT, all_facts, pushed].concat()
}

#[cfg(test)]
mod tests {
    use overlay_api::model::NodeId;

    use super::*;

    const SECRET: [u8; 32] = [1; 32];

    fn push() -> Push {
        let owner = NodeId::from_bytes([1; 16]);
        let delta = Delta { owner, generation: 1, head: 2, floor: 0, from: 1, to: 2, records: vec![] };
        Push::new(delta, [7; 32], &Signer::new(&SECRET))
    }

    #[test]
    fn the_signature_of_a_push_is_valid_for_all_facts_of_its_owner() {
        let key = Signer::new(&SECRET).public_key();
        let signature = push().verify(&key).expect("the owner signed it");
        assert!(signature.is_valid_for(&[7; 32], &key));
        assert!(!signature.is_valid_for(&[8; 32], &key));
    }

    #[test]
    fn an_altered_push_or_another_key_is_refused() {
        let key = Signer::new(&SECRET).public_key();
        assert_eq!(push().verify(&Signer::new(&[2; 32]).public_key()), None);
        assert_eq!(Push { all_facts: [8; 32], ..push() }.verify(&key), None);
        let mut more = push();
        more.delta.head += 1;
        assert_eq!(more.verify(&key), None);
        let mut signature = push().signature;
        signature[1][31] ^= 1;
        assert_eq!(Push { signature, ..push() }.verify(&key), None);
    }

    #[test]
    fn the_overhead_of_a_push_is_as_declared() {
        let (delta, push) = (postcard::to_stdvec(&push().delta), postcard::to_stdvec(&push()));
        assert_eq!(push.unwrap().len(), delta.unwrap().len() + Push::OVERHEAD);
    }

    #[test]
    fn debug_output_contains_no_secret() {
        let signer = Signer::new(&SECRET);
        assert!(!format!("{signer:?}").contains("0101010101"));
    }
}
