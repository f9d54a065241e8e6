//! Digests for anti-entropy. Two nodes first compare 64 hashes, and then the versions in the buckets that differ. Only
//! then do they exchange records.

use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

use super::record::raw_id;

/// The number of buckets. The low bits of an owner's id, which is random, choose its bucket.
pub const BUCKET_COUNT: usize = 64;

/// The newest version of an owner's facts that a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The owner.
    #[serde(with = "raw_id")]
    pub owner: NodeId,
    /// The owner's highest generation that the node knows.
    pub generation: u64,
    /// The watermark in that generation: the node knows all changes up to this one.
    pub watermark: u64,
}

/// The buckets in which two digests differ, as a bit mask. A malformed digest differs in all buckets.
pub fn differing_buckets(mine: &[u64], theirs: &[u64]) -> u64 {
    if mine.len() != BUCKET_COUNT || theirs.len() != BUCKET_COUNT {
        return u64::MAX;
    }
    mine.iter().zip(theirs).enumerate().fold(0, |mask, (bucket, (a, b))| mask | u64::from(a != b) << bucket)
}

pub(super) fn bucket_of(owner: NodeId) -> usize {
    usize::from(owner.as_bytes()[15]) % BUCKET_COUNT
}

/// Computes the hash of each bucket. `versions` must be sorted by owner.
pub(super) fn bucket_hashes(versions: impl Iterator<Item = Version>) -> Vec<u64> {
    let mut hashes = vec![FNV_OFFSET; BUCKET_COUNT];
    for version in versions {
        let hash = &mut hashes[bucket_of(version.owner)];
        let numbers = [version.generation.to_be_bytes(), version.watermark.to_be_bytes()];
        *hash = fnv1a_extend(fnv1a_extend(*hash, version.owner.as_bytes()), numbers.as_flattened());
    }
    hashes
}

/// The 64-bit FNV-1a hash. All platforms and all versions of Overlay compute the same value. It detects accidental
/// differences, but an attacker can create collisions.
pub fn fnv1a(bytes: &[u8]) -> u64 {
    fnv1a_extend(FNV_OFFSET, bytes)
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

fn fnv1a_extend(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_stable_and_show_differing_buckets() {
        let one = Version { owner: NodeId::from_bytes([1; 16]), generation: 1, watermark: 2 };
        let two = Version { watermark: 3, ..one };
        let hashes = bucket_hashes([one].into_iter());
        assert_eq!(hashes[0], FNV_OFFSET, "an empty bucket");
        assert_eq!(hashes[1], 0x4eb7_92c4_735e_9c3c);
        assert_eq!(differing_buckets(&hashes, &bucket_hashes([one].into_iter())), 0);
        assert_eq!(differing_buckets(&hashes, &bucket_hashes([two].into_iter())), 1 << 1);
        assert_eq!(differing_buckets(&hashes, &[]), u64::MAX);
    }
}
