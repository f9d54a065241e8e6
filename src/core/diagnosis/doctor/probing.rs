//! Which paths a node probes, and what the measurements mean. Its work is bounded, whatever the size of the cluster.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use overlay_api::model::NodeId;

use crate::cluster::reachability::WATCHED_PEERS;

/// How many peers a node probes at a time.
pub(super) const MAX_PROBED: usize = 32;

/// How many echoes measure the loss of a path.
pub const BURST: u32 = 200;

/// How many echoes each peer gets whose loss is not measured.
pub const SAMPLE: u32 = 2;

/// The loss in percent from which a path is faulty. A burst misses a loss of 10 % once in 25,000 times.
const MIN_LOSS_PERCENT: u32 = 3;

/// The maximum difference between clocks that is no fault.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// How closely a node examines itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// It looks at what is cheap to see, and at what is suspect.
    Routine,
    /// It looks at everything.
    Thorough,
}

/// The peers whose ports the node `me` probes. `peers` are all other members in the order of their ids, and `round` counts its
/// examinations.
///
/// The suspects come first. A routine adds one of the nodes that follow this one, so few nodes complain of the same peer.
pub fn peers_to_probe(
    me: NodeId,
    peers: &[NodeId],
    suspects: &BTreeSet<NodeId>,
    depth: Depth,
    round: usize,
) -> BTreeSet<NodeId> {
    let (before, after) = peers.split_at(peers.partition_point(|peer| *peer < me));
    let ring: Vec<NodeId> = after.iter().chain(before).copied().collect();
    let (near, far) = ring.split_at(ring.len().min(WATCHED_PEERS));
    let further = match depth {
        Depth::Routine => near.iter().cycle().skip(round % near.len().max(1)).take(1).collect::<Vec<_>>(),
        Depth::Thorough => {
            let skipped = round * (MAX_PROBED - WATCHED_PEERS) % far.len().max(1);
            near.iter().chain(far.iter().cycle().skip(skipped).take(far.len())).collect()
        }
    };
    let mut chosen = BTreeSet::new();
    for peer in ring.iter().filter(|peer| suspects.contains(peer)).chain(further) {
        if chosen.len() < MAX_PROBED {
            chosen.insert(*peer);
        }
    }
    chosen
}

/// The loss of a burst, if it is a fault. A path without any reply is blocked, not lossy.
pub fn loss_percent(sent: u32, received: u32) -> Option<u8> {
    let percent = (sent.saturating_sub(received) * 100).checked_div(sent)?;
    u8::try_from(percent).ok().filter(|_| sent >= BURST && received > 0 && percent >= MIN_LOSS_PERCENT)
}

/// By how many seconds a peer's clock is ahead, if the clocks disagree. It showed `theirs` at some moment while this node's
/// clock went through `ours`.
pub fn clock_ahead(ours: RangeInclusive<Duration>, theirs: Duration) -> Option<i64> {
    let nearest = theirs.min(*ours.end()).max(*ours.start());
    let seconds = i64::try_from(theirs.abs_diff(nearest).as_secs()).unwrap_or(i64::MAX);
    (theirs.abs_diff(nearest) > CLOCK_TOLERANCE).then_some(if theirs > nearest { seconds } else { -seconds })
}
