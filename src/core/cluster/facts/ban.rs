//! Record type 14: a ban that the node has made without the managers. Each is a record of its own, so a new one fits into a datagram.

use overlay_api::model::Ban;

use super::RecordKey;
use crate::cluster::intent::ban_key;

pub(super) const KIND: u8 = 14;

/// How many bans a node announces at most.
pub const MAX_LOCAL_BANS: usize = 1024;

pub(super) fn encode(bans: &[Ban]) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
    let key = |ban| RecordKey::hashed(KIND, ban_key(ban).as_bytes());
    bans.iter().take(MAX_LOCAL_BANS).map(move |ban| (key(ban), super::encode(ban)))
}

/// Adds a record to `bans`, within the limit.
pub(super) fn decode_into(bans: &mut Vec<Ban>, body: &[u8]) {
    if bans.len() < MAX_LOCAL_BANS {
        bans.extend(super::decode::<Ban>(body));
    }
}
