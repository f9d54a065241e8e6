//! Facts: what each node announces about itself and its endpoints. This module defines the records, their encoding and
//! the merge rule. The agent's gossip carries them from node to node.
//!
//! This module reads no clock and uses no socket. Callers pass the time as an argument, and send and receive the
//! deltas.
//!
//! | module | contents |
//! |---|---|
//! | `node`, `endpoint`, `annex`, `restart`, `report`, `group`, `host`, `self_test`, `spare` | the record types and their encoding |
//! | `record`, `digest` | the messages between nodes |
//! | `store`, `generation` | the store of all records, and the merge rule |
//! | `view`, `node_view`, `shards` | the decoded facts |
//! | `granted`, `vteps` | the check of endpoints and VTEPs against the intent |
//! | `presence` | how far each node can be relied on |
//! | `reporters` | which nodes announce what they observe of a peer |
//!
//! # The algorithm
//!
//! Each record has one **owner**, and only the owner changes it. Every start of the owner's agent begins a new
//! **generation**. Within a generation, the owner numbers its changes 1, 2, 3…, and a record carries the number of its
//! last change, its **version**. A deletion is a change too. It leaves a record without a body, a **tombstone**. The
//! number of the owner's last change is the **head**.
//!
//! A [`Delta`] with the range `(from, to]` contains every record whose version is in that range. It also carries the
//! highest head that the sender knows. The **holder** of a copy merges these ranges. Its **watermark** is the end of
//! the merged range that starts at 0: it knows all changes up to there. If the watermark is below the head, the holder
//! has a **gap**, and can ask the owner for exactly that range ([`Pull`]). Records from beyond a gap are stored and
//! shown at once, because they are newer than the records that they replace. But a holder shows nothing of an owner until
//! it has once had all of the owner's records.
//!
//! These rules apply within a generation:
//!
//! 1. For each key, the record with the higher version wins.
//! 2. A holder without a gap drops tombstones after an hour. Its **floor** is the highest version of a dropped
//!    tombstone. It ignores received records up to its floor, because it already knew them or a newer version.
//! 3. A holder whose watermark is below the sender's floor gets the *full state*: a delta with `from` = 0 and a
//!    `floor`. It deletes all its records that are older than this floor and not in the delta, and adopts the floor.
//!
//! Across generations, the record of the higher generation wins for each key. Records of a lower generation stay
//! visible while the higher one has no record for their key. When the watermark reaches the head, or a full state
//! arrives, the higher generation is **complete**, and the lower ones are deleted.
//!
//! # Invariants
//!
//! - *Convergence*: holders that merged the same deltas of a generation show the same facts if they show any, whatever the
//!   order and the repetitions. One exchange of digests and deltas brings both sides to the higher watermark.
//! - *All or nothing*: a holder that shows any record of an owner shows each key that the owner has always had. So an agent
//!   that starts takes no endpoint for gone whose record is still on its way.
//! - *No flapping*: a key that is in the owner's old and new generation is visible all the time in between. Proof:
//!   assume that the watermark reached the head, and that a delta covered the key's version but did not contain the
//!   key. Then the delta was made after the key changed to a later version. The delta's `head` includes that version,
//!   so the watermark covers it too. The same argument applies to that version, and so on up to the key's last version.
//! - *No resurrection*: once a holder's watermark has passed the deletion of a key, the holder never shows the key
//!   again. Rule 1 ensures this while the tombstone exists, and the floor does afterwards.
//! - *No leftovers*: once a generation is complete, records of older generations are neither shown nor accepted.
//! - *A floor is reliable*: a holder with a floor has every live key up to it. So a key that is missing from a full
//!   state below its floor was deleted.

mod advertisement;
mod annex;
mod ban;
mod contact;
mod digest;
mod endpoint;
mod generation;
mod granted;
mod group;
mod host;
mod node;
mod node_view;
mod presence;
mod record;
mod report;
mod reporters;
mod restart;
mod self_test;
mod shards;
#[cfg(test)]
pub(crate) mod simulation;
mod spare;
mod store;
#[cfg(test)]
mod tests;
mod view;
mod vteps;

pub use advertisement::{Advertisement, Claim, Ineligibility};
pub use ban::MAX_LOCAL_BANS;
pub use contact::{AgentContact, Contact};
pub use digest::{BUCKET_COUNT, Version, differing_buckets, fnv1a};
pub use granted::{GrantedView, UngrantedEndpoints};
pub(crate) use node::{MAX_EJECTED, MAX_TROUBLES};
pub use node::{MAX_PRIVATE, MAX_UNREACHED, NodeFact, Trouble, Troubles};
pub use node_view::NodeView;
pub use presence::Presence;
pub use record::{Delta, Pull, Record, RecordKey};
pub use report::{Knock, MAX_ANNOUNCED, Path, Report, Symptom};
pub use reporters::{REPORTERS, Reporters, Suppression};
pub use self_test::{Ability, Card, HookReport, SelfTest};
pub use spare::{SpareFacts, SpareState};
pub use store::{FactStore, MergeOutcome, OwnEndpoints, RETENTION};
pub use view::View;
pub use vteps::CheckedVteps;

/// Encodes the body of a record. This can't fail, because the callers pass only plain data of this module.
fn encode(body: &impl serde::Serialize) -> Vec<u8> {
    crate::cluster::codec::encode(body).expect("plain data with known lengths always encodes")
}

/// Decodes the body of a record. Later versions may have more fields, which are skipped.
fn decode<T: serde::de::DeserializeOwned>(body: &[u8]) -> Option<T> {
    crate::cluster::codec::decode(body).ok()
}
