//! Record type 15: an address of the node's host, or the subnet of one of its bridges. No list of bans shuts these out.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::RecordKey;

pub(super) const KIND: u8 = 15;

/// How many of them a node announces at most.
const MAX_PREFIXES: usize = 128;

pub(super) fn encode(host: &BTreeSet<IpNet>) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
    let bodies = host.iter().take(MAX_PREFIXES).map(super::encode);
    bodies.map(|body| (RecordKey::hashed(KIND, &body), body))
}

/// Adds a record to `host`, within the limit.
pub(super) fn decode_into(host: &mut BTreeSet<IpNet>, body: &[u8]) {
    if host.len() < MAX_PREFIXES {
        host.extend(super::decode::<IpNet>(body));
    }
}
