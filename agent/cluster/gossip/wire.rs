//! The payload of a datagram, before encryption.

use overlay_core::cluster::facts::Pull;
use serde::{Deserialize, Serialize};

use super::seal::MAX_PAYLOAD;
use super::signing::Push;

/// The largest SWIM packet, in bytes. The payload also contains a tag (1 byte) and the packet's length (2 bytes).
pub(super) const MAX_SWIM: usize = MAX_PAYLOAD - 3;
/// The largest encoded delta that fits into a datagram, in bytes.
pub(super) const MAX_DELTA: usize = MAX_PAYLOAD - 1 - Push::OVERHEAD;

/// A datagram's payload, encoded with postcard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Payload<'a> {
    /// A packet of the SWIM library.
    Swim(&'a [u8]),
    /// A change of the sender's facts.
    Push(Push),
    /// A request for changes of the receiver's facts that the sender lacks.
    Pull(Pull),
}

impl<'a> Payload<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("plain data with known lengths always encodes")
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::NodeId;
    use overlay_core::cluster::facts::Delta;

    use super::*;
    use crate::gossip::signing::Signer;

    #[test]
    fn payloads_are_encoded_as_these_bytes() {
        assert_eq!(Payload::Swim(&[5, 6]).encode(), [0, 2, 5, 6]);
        let owner = NodeId::from_bytes([9; 16]);
        let pull = Payload::Pull(Pull { owner, generation: 1, from: 2, to: 3 });
        assert_eq!(pull.encode(), [&[2][..], &[9; 16], &[1, 2, 3]].concat());
        assert_eq!(Payload::decode(&pull.encode()), Some(pull));
        let delta = Delta { owner, generation: 1, head: 4, floor: 0, from: 3, to: 3, records: vec![] };
        let push = Payload::Push(Push::new(delta, [5; 32], &Signer::new(&[1; 32]))).encode();
        assert_eq!(push[..55], [&[1][..], &[9; 16], &[1, 4, 0, 3, 3, 0], &[5; 32]].concat());
        assert_eq!(push.len(), 55 + 64, "a signature has 64 bytes");
        assert_eq!(Payload::decode(&[7]), None);
        assert!(Payload::Swim(&[0; MAX_SWIM]).encode().len() <= MAX_PAYLOAD);
    }
}
