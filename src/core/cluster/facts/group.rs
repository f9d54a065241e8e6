//! Record type 7: a multicast group that a container of the node has joined. Each is a record of its own, so a join fits into a datagram
//! however many groups there are.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::NetworkId;

use super::RecordKey;

pub(super) const KIND: u8 = 7;

/// How many groups a node announces at most.
const MAX_GROUPS: usize = 4096;

pub(super) fn encode(groups: &BTreeSet<(NetworkId, IpAddr)>) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
    groups.iter().take(MAX_GROUPS).map(|(network, group)| {
        let body = super::encode(&(network.as_bytes(), group));
        (RecordKey::hashed(KIND, &body), body)
    })
}

/// Adds a record to `groups`, within the limit.
pub(super) fn decode_into(groups: &mut BTreeSet<(NetworkId, IpAddr)>, body: &[u8]) {
    let group = super::decode(body).filter(|_| groups.len() < MAX_GROUPS);
    groups.extend(group.map(|(network, group)| (NetworkId::from_bytes(network), group)));
}
