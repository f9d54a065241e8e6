//! Records and the messages that carry them between nodes.
//!
//! These messages are encoded with postcard, without names of fields, because there are many and datagrams are small. What
//! changes from release to release is in the records' bodies, which [`crate::cluster::codec`] encodes.

use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize, Serializer};
use siphasher::sip128::SipHasher13;

/// The key of a record among its owner's records. Nodes store and forward records of unknown types too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordKey {
    /// The record type.
    pub kind: u8,
    /// The id within the type. It is zero for types that have only one record per owner.
    pub id: [u8; 16],
}

impl RecordKey {
    /// The key of a record whose id is the hash of `name`.
    pub(super) fn hashed(kind: u8, name: &[u8]) -> Self {
        Self { kind, id: SipHasher13::new().hash(name).as_bytes() }
    }
}

/// A record in the state of its last change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The record's key.
    pub key: RecordKey,
    /// The number of the record's last change.
    pub version: u64,
    /// The encoded fact, or `None` for a tombstone.
    #[serde(serialize_with = "serialize_body")]
    pub body: Option<Vec<u8>>,
}

/// Gives the same bytes as the derived code, which writes them one by one. An empty body is a list there.
fn serialize_body<S: Serializer>(body: &Option<Vec<u8>>, serializer: S) -> Result<S::Ok, S::Error> {
    struct Bytes<'a>(&'a [u8]);
    impl Serialize for Bytes<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            if self.0.is_empty() { self.0.serialize(serializer) } else { serializer.serialize_bytes(self.0) }
        }
    }
    body.as_deref().map(Bytes).serialize(serializer)
}

impl Record {
    /// An upper bound of the record's encoded size in bytes.
    pub(super) fn size_bound(&self) -> usize {
        // The kind, the id, the version as a varint, the tag of the option, and the body's length as a varint.
        1 + 16 + 10 + 1 + 3 + self.body.as_ref().map_or(0, Vec::len)
    }
}

/// All records of one owner and generation whose version is in the range `(from, to]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The owner of the records.
    #[serde(with = "raw_id")]
    pub owner: NodeId,
    /// The owner's generation.
    pub generation: u64,
    /// The owner's last change that the sender knows of. It can be higher than `to`.
    pub head: u64,
    /// If it is not zero, this delta is a full state: `from` is 0, and the tombstones up to this version are missing.
    pub floor: u64,
    /// The start of the range, exclusive.
    pub from: u64,
    /// The end of the range, inclusive. If it equals `from`, the delta has no records and only announces the head.
    pub to: u64,
    /// The records. A full state can also contain records from beyond `to`.
    pub records: Vec<Record>,
}

impl Delta {
    /// An upper bound of the encoded size without the records, in bytes.
    pub(super) const SIZE_BOUND: usize = 16 + 5 * 10 + 3;

    /// Whether the fields are consistent. A correct node never sends an inconsistent delta.
    pub(super) fn is_valid(&self) -> bool {
        self.from <= self.to
            && self.to <= self.head
            && (self.floor == 0 || self.from == 0)
            && self.floor <= self.to
            && self.records.iter().all(|record| record.version > self.from && record.version <= self.head)
            && (self.floor > 0 || self.records.iter().all(|record| record.version <= self.to))
    }
}

/// A request to an owner for its records whose version is in the range `(from, to]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    /// The owner of the records.
    #[serde(with = "raw_id")]
    pub owner: NodeId,
    /// The owner's generation.
    pub generation: u64,
    /// The start of the gap, exclusive: the sender's watermark.
    pub from: u64,
    /// The end of the gap, inclusive.
    pub to: u64,
}

/// Serializes a node id as its 16 bytes. The model's own serialization is text.
pub(super) mod raw_id {
    use overlay_api::model::NodeId;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(in crate::cluster::facts) fn serialize<S: Serializer>(
        id: &NodeId,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        id.as_bytes().serialize(serializer)
    }

    pub(in crate::cluster::facts) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<NodeId, D::Error> {
        <[u8; 16]>::deserialize(deserializer).map(NodeId::from_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let delta = Delta {
            owner: NodeId::from_bytes([0xaa; 16]),
            generation: 300,
            head: 4,
            floor: 0,
            from: 1,
            to: 3,
            records: vec![
                Record { key: RecordKey { kind: 2, id: [0xbb; 16] }, version: 2, body: Some(vec![1, 2, 3]) },
                Record { key: RecordKey { kind: 9, id: [0xcc; 16] }, version: 3, body: None },
            ],
        };
        let bytes = [
            &[0xaa; 16][..],
            &[0xac, 0x02, 4, 0, 1, 3], // generation, head, floor, from, to
            &[2],                      // records
            &[2],
            &[0xbb; 16],
            &[2, 1, 3, 1, 2, 3],
            &[9],
            &[0xcc; 16],
            &[3, 0],
        ]
        .concat();
        assert_eq!(postcard::to_stdvec(&delta).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<Delta>(&bytes).unwrap(), delta);

        let pull = Pull { owner: delta.owner, generation: 1, from: 2, to: 3 };
        assert_eq!(postcard::to_stdvec(&pull).unwrap(), [&[0xaa; 16][..], &[1, 2, 3]].concat());
    }

    #[test]
    fn size_bounds_are_upper_bounds() {
        let record = Record {
            key: RecordKey { kind: 255, id: [255; 16] },
            version: u64::MAX,
            body: Some(vec![0; 20_000]),
        };
        assert!(postcard::to_stdvec(&record).unwrap().len() <= record.size_bound());
        let delta = Delta {
            owner: NodeId::from_bytes([255; 16]),
            generation: u64::MAX,
            head: u64::MAX,
            floor: u64::MAX,
            from: u64::MAX,
            to: u64::MAX,
            records: vec![],
        };
        assert!(postcard::to_stdvec(&delta).unwrap().len() + 2 <= Delta::SIZE_BOUND);
    }
}
