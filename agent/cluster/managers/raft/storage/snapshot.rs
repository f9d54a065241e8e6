//! The binary format of a snapshot, on disk and on the way to a manager that is far behind.
//!
//! A snapshot consists of one byte for the format's version, the SHA-256 digest of the rest, and the rest: a
//! [`SnapshotContents`], encoded by [`overlay_core::cluster::codec`].

use openraft::{LogId, NodeId, SnapshotMeta, StoredMembership};
use overlay_api::hex;
use overlay_api::model::Level;
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::{State, Trail};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize};

/// The latest format that this build reads.
const FORMAT: u8 = Level::SUPPORTED.format();

/// The state, and the part of the log that it replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct SnapshotContents<N: NodeId> {
    /// The last log entry that was applied.
    pub(super) last_log_id: Option<LogId<N>>,
    /// The group's members after that entry.
    pub(super) membership: StoredMembership<N, openraft::EmptyNode>,
    /// The state after that entry.
    pub(super) state: State,
    /// The marks of the versions up to that state.
    #[serde(default, skip_serializing_if = "Trail::is_empty")]
    pub(super) trail: Trail,
}

/// Why a snapshot cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SnapshotError {
    /// The snapshot is shorter than its header.
    #[error("the snapshot ends early")]
    Truncated,
    /// The snapshot has another version of the format.
    #[error("the snapshot has format {0}, and this version of overlayd reads format {FORMAT}")]
    Format(u8),
    /// The snapshot's bytes have changed since it was written.
    #[error("the snapshot's checksum is wrong")]
    Checksum,
    /// The checksum is right, but the contents cannot be decoded or encoded.
    #[error("the snapshot is malformed: {0}")]
    Malformed(String),
}

impl<N: NodeId> SnapshotContents<N> {
    /// The library's description of this snapshot. Equal contents have the same id.
    pub(super) fn meta(&self, bytes: &[u8]) -> SnapshotMeta<N, openraft::EmptyNode> {
        let checksum = bytes.get(1..9).unwrap_or_default();
        SnapshotMeta {
            last_log_id: self.last_log_id.clone(),
            last_membership: self.membership.clone(),
            snapshot_id: hex::encode(checksum),
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, SnapshotError> {
        let contents = codec::encode(self).map_err(|error| SnapshotError::Malformed(error.to_string()))?;
        let mut bytes = Vec::with_capacity(1 + SHA256_OUTPUT_LEN + contents.len());
        bytes.push(self.state.intent.level().format());
        bytes.extend_from_slice(digest(&SHA256, &contents).as_ref());
        bytes.extend_from_slice(&contents);
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (format, rest) = bytes.split_first().ok_or(SnapshotError::Truncated)?;
        if !(Level::BASE.format()..=FORMAT).contains(format) {
            return Err(SnapshotError::Format(*format));
        }
        let (checksum, contents) =
            rest.split_at_checked(SHA256_OUTPUT_LEN).ok_or(SnapshotError::Truncated)?;
        if digest(&SHA256, contents).as_ref() != checksum {
            return Err(SnapshotError::Checksum);
        }
        codec::decode(contents).map_err(|error| SnapshotError::Malformed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> SnapshotContents<u64> {
        SnapshotContents {
            last_log_id: Some(LogId::new(openraft::CommittedLeaderId::new(3, 1), 7)),
            membership: StoredMembership::default(),
            state: State::default(),
            trail: Trail::default(),
        }
    }

    #[test]
    fn a_snapshot_survives_encoding_and_decoding() {
        let bytes = contents().encode().unwrap();
        assert_eq!(SnapshotContents::decode(&bytes), Ok(contents()));
    }

    #[test]
    fn any_changed_or_missing_byte_is_detected() {
        let bytes = contents().encode().unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(SnapshotContents::<u64>::decode(&changed).is_err(), "byte {at}");
            assert!(SnapshotContents::<u64>::decode(&bytes[..at]).is_err(), "{at} bytes");
        }
        let newer = [&[FORMAT + 1], &bytes[1..]].concat();
        assert_eq!(SnapshotContents::<u64>::decode(&newer), Err(SnapshotError::Format(FORMAT + 1)));
    }
}
