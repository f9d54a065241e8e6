//! The flow table: a hash table in two arrays, with open addressing.
//!
//! A flow has a *slot*, which is its index in FLOW_ENTRIES. Eight slots are the *ways* of a *bucket*, whose element in FLOW_BUCKETS has one
//! byte of each flow's hash. A flow's hash gives a sequence of buckets, its *probes*, and most flows are in the first one. So a
//! lookup reads one bucket, and then one entry or none.

use crate::services::{Flow, FlowKey, scope, state};

/// The slots of a bucket.
pub const WAYS: u32 = 8;
/// The buckets in which a flow may have its slot.
pub const PROBES: u32 = 16;

/// The size of FLOW_ENTRIES for a table of so many flows. With a fifth of the slots spare, one flow in a million finds none.
pub const fn entries_for(flows: u32) -> u32 {
    flows + flows / 4 + WAYS
}

/// The inverse of [`entries_for`].
pub const fn flows_in(entries: u32) -> u32 {
    let slots = entries.saturating_sub(WAYS);
    slots - slots / 5
}

/// The size of FLOW_BUCKETS for a table of so many flows.
pub const fn buckets_for(flows: u32) -> u32 {
    entries_for(flows) / WAYS
}

shared! {
    /// The size and state of the flow table. Lookups read its first cache line, and new flows write the second one.
    FlowTable: 88 {
        /// The key of the hash, so that no sender can choose a flow's buckets.
        secret: [u32; 12] = 0,
        /// The number of buckets; 0 until the agent has prepared the table.
        buckets: u32 = 48,
        /// How many flows it has room for.
        size: u32 = 52,
        /// An epoch lasts for 2 to the power of this many new flows.
        epoch_bits: u32 = 56,
        /// 1 once a connection of an endpoint has got another source port. Agents of other releases know the table by the names of
        /// its fields, so this one keeps its name.
        padding: u32 = 60,
        /// How many flows were stored so far.
        stored: u64 = 64,
        /// The number of endpoints with flows.
        endpoints: u64 = 72,
        /// While this is 0, programs store no new flows.
        admits: u64 = 80,
    }

    /// Eight slots. The tags and epochs only say which entries are worth reading.
    FlowBucket: 32 {
        /// For each slot, the [`tag`] of its flow, or 0 if it was never used.
        tags: [u8; 8] = 0,
        /// For each slot, the epoch in which its flow was stored, or was last found to be needed.
        epochs: [u8; 8] = 8,
        /// How many flows have passed this bucket, and have their slot in a later probe.
        overflow: u64 = 16,
        /// 1 while a program stores a flow whose first probe this is.
        lock: u64 = 24,
    }

    /// What one user has of the flow table.
    FlowShare: 16 {
        /// The number of its slots.
        slots: u64 = 0,
        /// How many of its flows were evicted while they were in use.
        evicted: u64 = 8,
    }
}

/// A slot. Agents of other versions read it, so the stamp, the key and the flow keep their offsets.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct FlowSlot {
    /// What changes with the flow's packets.
    pub stamp: Stamp,
    /// The flow's key. Its scope is 0 if the slot was never used.
    pub key: FlowKey,
    /// Which of the flow's probes this bucket is.
    pub probe: u32,
    /// The hash of the key.
    pub hash: u64,
    /// The flow as it was stored. See [`Stamp::apply`]. The stamp has its time, so [`Expected`] lies in the place of that field.
    pub flow: Flow,
}

const _: () =
    assert!(core::mem::offset_of!(FlowSlot, key) == 8 && core::mem::offset_of!(FlowSlot, flow) == 64);

/// The sequence numbers that a TCP connection's client and server are expected to send next, by the other end's latest acknowledgment.
/// Most packets that the cache serves do not change them, so they may lag. A flow of 0.3.0 has any numbers until its next packets.
#[repr(C, align(8))]
#[derive(Clone, Copy)]
pub struct Expected(pub [u32; 2]);

/// What the receiver of a reset does with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reset {
    /// It ends the connection.
    Accepted,
    /// The number is right if there was data that the flow has not seen acknowledged.
    Plausible,
    /// It goes on with the connection.
    Ignored,
}

impl Expected {
    /// The other end has acknowledged nothing.
    pub const NOTHING: u32 = 0;
    /// The flow was carried over from another table.
    pub const UNKNOWN: u32 = u32::MAX;
    /// By how many bytes a number may lag.
    const MAX_LAG: u32 = 1 << 24;

    /// Judges a reset by its sequence number, which must be exactly the expected one (RFC 5961, section 3.2). Linux also accepts the
    /// number of a FIN that it has acknowledged.
    #[inline(always)]
    pub const fn judge(expected: u32, sequence: u32) -> Reset {
        if expected == sequence || expected == Self::NOTHING {
            Reset::Accepted
        } else if expected == Self::UNKNOWN || sequence.wrapping_sub(expected).wrapping_add(1) < Self::MAX_LAG
        {
            Reset::Plausible
        } else {
            Reset::Ignored
        }
    }
}

/// The part of a flow that changes with its packets, and a sequence lock for the rest of its entry, in one word.
///
/// It changes only by compare-and-exchange, so no update reaches a flow that has taken the slot meanwhile. A reader copies the
/// entry between two reads of the stamp, and uses the copy only if [`Stamp::is_unchanged_in`] holds.
///
/// | bits | hold |
/// |---|---|
/// | 0 to 2 | [`Flow::state`] plus 1, or 0 if there is no flow |
/// | 3 and 4 | [`Flow::resets_to_hold`], which is at most 2, or [`state::REFINED`] |
/// | 5 to 27 | the version, which is odd while a program writes the entry |
/// | 28 to 63 | [`Flow::seen`], in steps of 17 ms, so that most packets of a busy flow write nothing |
#[repr(transparent)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp(pub u64);

impl Stamp {
    const STATE: u64 = 0b111;
    const RESETS_SHIFT: u32 = 3;
    const RESETS: u64 = 0b11;
    const WHOLE_STATE: u64 = Self::STATE | state::REFINED as u64;
    const SWEPT: u64 = (state::RST | state::REFINED) as u64 + 1;
    const BUSY: u64 = 1 << 5;
    const SEEN_SHIFT: u32 = 28;
    const VERSION: u64 = (1 << Self::SEEN_SHIFT) - Self::BUSY;
    const STEP_BITS: u32 = 24;

    /// A time as a stamp keeps it.
    #[inline(always)]
    pub const fn round(time: u64) -> u64 {
        time >> Self::STEP_BITS << Self::STEP_BITS
    }

    /// Whether the entry has a flow, which may have expired.
    #[inline(always)]
    pub const fn has_flow(self) -> bool {
        self.0 & Self::STATE != 0
    }

    /// Whether a program writes the entry.
    #[inline(always)]
    pub const fn is_busy(self) -> bool {
        self.0 & Self::BUSY != 0
    }

    /// Whether nobody has written the entry between this stamp and a later one.
    #[inline(always)]
    pub const fn is_unchanged_in(self, later: Self) -> bool {
        ((self.0 ^ later.0) & Self::VERSION | self.0 & Self::BUSY) == 0
    }

    /// Whether both say the same of a flow, apart from the time.
    #[inline(always)]
    pub const fn differs_only_in_time(self, other: Self) -> bool {
        (self.0 ^ other.0) << (u64::BITS - Self::SEEN_SHIFT) == 0
    }

    /// The version and the state.
    #[inline(always)]
    pub const fn without_time(self) -> u32 {
        self.0 as u32 & ((1 << Self::SEEN_SHIFT) - 1)
    }

    /// The flow's [`Flow::state`].
    #[inline(always)]
    pub const fn state(self) -> u8 {
        match ((self.0 & Self::WHOLE_STATE) as u8).wrapping_sub(1) {
            refined @ (state::CLIENT_CLOSED | state::SERVER_CLOSED) => refined,
            _ => self.plain_state(),
        }
    }

    /// The flow's state without the bit [`state::REFINED`].
    #[inline(always)]
    pub const fn plain_state(self) -> u8 {
        ((self.0 & Self::STATE) as u8).wrapping_sub(1)
    }

    /// The flow's [`Flow::seen`].
    #[inline(always)]
    pub const fn seen(self) -> u64 {
        (self.0.cast_signed() >> Self::SEEN_SHIFT << Self::STEP_BITS).cast_unsigned()
    }

    /// Brings a copy of the entry's flow up to date.
    #[inline(always)]
    pub const fn apply(self, flow: &mut Flow) {
        (flow.seen, flow.state) = (self.seen(), self.plain_state());
        flow.resets_to_hold = (self.0 >> Self::RESETS_SHIFT & Self::RESETS) as u8;
        if flow.resets_to_hold as u64 == Self::RESETS {
            (flow.state, flow.resets_to_hold) = (self.state(), 0);
        }
    }

    /// The stamp of this version for a flow.
    #[inline(always)]
    #[must_use]
    pub const fn with(self, flow: &Flow) -> Self {
        let state = (flow.state as u64 + 1) & Self::WHOLE_STATE;
        let resets = (flow.resets_to_hold as u64 & Self::RESETS) << Self::RESETS_SHIFT;
        Self(flow.seen >> Self::STEP_BITS << Self::SEEN_SHIFT | self.0 & Self::VERSION | resets | state)
    }

    /// The same stamp with another time.
    #[inline(always)]
    #[must_use]
    pub const fn seen_at(self, time: u64) -> Self {
        Self(time >> Self::STEP_BITS << Self::SEEN_SHIFT | self.without_time() as u64)
    }

    /// The stamp of a flow whose socket the sweep has missed. Its state is [`state::RST`], so any new flow may take its slot. Until
    /// then, a late packet of the other end still reaches the container, which answers with a reset.
    #[must_use]
    pub const fn swept(self) -> Self {
        Self(self.0 & !Self::WHOLE_STATE | Self::SWEPT)
    }

    /// Whether a TCP flow in this scope lives as long as an established one, although it looks ended. No node knows whether a doubted
    /// reset was accepted, and an ingress node may not know whether the server has closed, too.
    #[inline(always)]
    pub const fn lingers(self, scope: u8) -> bool {
        match self.state() {
            state::DOUBTED => true,
            state::FIN | state::RST => scope == scope::INGRESS || self.0 & Self::WHOLE_STATE == Self::SWEPT,
            _ => false,
        }
    }

    /// The stamp of this version after the flow was deleted.
    #[inline(always)]
    #[must_use]
    pub const fn without_flow(self) -> Self {
        Self(self.0 & Self::VERSION)
    }

    /// The stamp of the next version, without a flow. A writer takes this step before it writes, and again afterwards.
    #[inline(always)]
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.wrapping_add(Self::BUSY) & Self::VERSION)
    }
}

impl FlowTable {
    /// An empty table with room for `flows`.
    pub const fn new(flows: u32, secret: [u32; 12]) -> Self {
        let epoch_bits = ((flows / 16) | 1).ilog2();
        let buckets = buckets_for(flows);
        Self { secret, buckets, size: flows, epoch_bits, padding: 0, stored: 0, endpoints: 0, admits: 1 }
    }
}

/// The hash of a key, with the words of [`FlowTable::secret`]. It is NH, the universal hash of UMAC (RFC 4418, section 5.2.2).
#[inline(always)]
pub fn hash(key: &FlowKey, secret: &[u32; 12]) -> u64 {
    let word = |n: usize| u64::from(key.word(n).wrapping_add(secret[n]));
    let pair = |n: usize| word(n).wrapping_mul(word(n + 1));
    let sum = [pair(0), pair(2), pair(4), pair(6), pair(8), pair(10)].into_iter().fold(0, u64::wrapping_add);
    sum ^ sum >> 32
}

/// The index of the bucket that is a probe of a hash, among so many buckets.
#[inline(always)]
pub const fn bucket(hash: u64, probe: u32, buckets: u32) -> u32 {
    let mixed =
        (hash ^ (probe as u64).wrapping_mul(0xd6e8_feb8_6659_fd93)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (((mixed >> 32) * buckets as u64) >> 32) as u32
}

/// The way that a flow takes if it can. A lookup fetches that entry while it waits for the bucket.
#[inline(always)]
pub const fn preferred_way(hash: u64) -> u32 {
    (hash >> 8) as u32 % WAYS
}

/// The byte of a hash that its bucket has. It is never 0.
#[inline(always)]
pub const fn tag(hash: u64) -> u8 {
    let byte = hash as u8;
    if byte == 0 { 1 } else { byte }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_table_follows_from_its_entries() {
        assert!((1024..1100).chain([1 << 24]).all(|flows| flows_in(entries_for(flows)) == flows));
    }

    #[test]
    fn a_stamp_keeps_a_flow_through_all_versions() {
        let flow = Flow { seen: 400 << 40, state: state::RST, resets_to_hold: 2, ..Flow::default() };
        let last = Stamp(Stamp::VERSION - Stamp::BUSY).with(&flow);
        let (busy, first) = (last.next(), last.next().next().with(&flow));
        assert!(busy.is_busy() && !busy.has_flow() && !busy.is_unchanged_in(busy));
        assert!(!last.is_unchanged_in(first) && first.is_unchanged_in(first.without_flow()));
        for stamp in [last, first] {
            let mut copy = Flow::default();
            stamp.apply(&mut copy);
            assert_eq!(copy, flow);
        }
    }

    /// 0.2.0 reads the plain state, and leaves the held resets in the stamp of an established flow.
    #[test]
    fn a_stamp_means_the_same_to_the_former_release() {
        use state::{CLIENT_CLOSED, ESTABLISHED, FIN, SERVER_CLOSED};
        let states =
            [(ESTABLISHED, ESTABLISHED), (FIN, FIN), (CLIENT_CLOSED, ESTABLISHED), (SERVER_CLOSED, FIN)];
        for (state, plain) in states {
            for resets_to_hold in 0..=2 {
                let stamp = Stamp(0).with(&Flow { state, resets_to_hold, ..Flow::default() });
                let mut copy = Flow::default();
                stamp.apply(&mut copy);
                assert_eq!((copy.state, stamp.state(), stamp.plain_state()), (state, state, plain));
                assert_eq!(stamp.with(&copy), stamp);
            }
        }
    }
}
