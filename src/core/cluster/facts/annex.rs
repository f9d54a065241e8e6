//! Record type 4: a part of an endpoint's *annex*, which has the labels and the exposed ports of its container.
//!
//! A proxy's labels have several kB, and a record that exceeds a datagram travels only in an exchange, which takes 300 ms
//! longer and a connection from each node. So the annex is split into records that fit. It also stays as it is when the
//! endpoint's record changes, as it does with the container's health.
//!
//! The endpoint's record has the digest of its annex. A node uses an annex only when it has all parts, and then keeps it
//! until the endpoint's record changes.

use std::hash::Hasher as _;

use overlay_api::model::{ContainerInfo, EndpointId, ExposedPort, Labels};
use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use super::RecordKey;

pub(super) const KIND: u8 = 4;

/// The size of a part in bytes. With its envelope, it fits into a datagram of gossip.
const PART_SIZE: usize = 1000;

/// The hash of an encoded annex.
pub(super) type Digest = [u8; 16];

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Annex {
    exposed: Vec<ExposedPort>,
    labels: Labels,
}

/// Moves the annex out of `info` into `records`. Returns its digest, or `None` if it is empty.
pub(super) fn split_off(
    endpoint: EndpointId,
    info: &mut ContainerInfo,
    records: &mut Vec<(RecordKey, Vec<u8>)>,
) -> Option<Digest> {
    let annex =
        Annex { exposed: std::mem::take(&mut info.exposed), labels: std::mem::take(&mut info.labels) };
    if annex == Annex::default() {
        return None;
    }
    let bytes = super::encode(&annex);
    let digest = hash(&[&bytes]);
    records.extend(keys(endpoint, digest).zip(bytes.chunks(PART_SIZE).map(<[u8]>::to_vec)));
    Some(digest)
}

/// Puts the annex back into `info`, if `find` has all of its parts.
pub(super) fn restore<'a>(
    endpoint: EndpointId,
    digest: Digest,
    info: &mut ContainerInfo,
    find: impl Fn(&RecordKey) -> Option<&'a [u8]>,
) {
    let bytes = keys(endpoint, digest).map_while(|key| find(&key)).collect::<Vec<_>>().concat();
    if hash(&[&bytes]) == digest
        && let Some(Annex { exposed, labels }) = super::decode(&bytes)
    {
        (info.exposed, info.labels) = (exposed, labels);
    }
}

/// The keys of the parts in their order. They depend on the endpoint, so that a node cannot make the others decode one
/// large annex for thousands of endpoints.
fn keys(endpoint: EndpointId, digest: Digest) -> impl Iterator<Item = RecordKey> {
    (0..=u8::MAX)
        .map(move |number| RecordKey { kind: KIND, id: hash(&[endpoint.as_bytes(), &digest, &[number]]) })
}

fn hash(pieces: &[&[u8]]) -> [u8; 16] {
    let mut hasher = SipHasher13::new();
    pieces.iter().for_each(|piece| hasher.write(piece));
    hasher.finish128().as_bytes()
}
