//! Finds the watched peers that lose far more echoes than the others do.
//!
//! A run of lost requests counts once, as a *gap*, so a short outage is no loss. If most peers have gaps, the fault is at this
//! node or everywhere, and no peer is blamed.

use std::time::Duration;

/// How many of the latest replies count. A watched peer sends them in ten seconds.
const WINDOW: u32 = 48;
/// A peer is lossy if so many of them have followed a gap, and sound with at most so many.
const LOSSY_GAPS: u32 = 10;
const SOUND_GAPS: u32 = 1;

/// How long a lossy peer must have been sound before it counts as such. The time doubles with each relapse, up to 16 minutes.
const HOLD_DOWN: Duration = Duration::from_secs(15);
const MAX_DOUBLINGS: u32 = 6;
/// Relapses are forgotten so long after the last loss.
const MEMORY: Duration = Duration::from_secs(3600);

/// The loss on the path to one peer.
#[derive(Debug, Clone, Default)]
pub(super) struct Loss {
    /// One bit for each of the latest replies.
    gaps: u64,
    is_lossy: bool,
    /// When the peer has last lost echoes while it counted as lossy.
    last_loss: Option<Duration>,
    relapses: u32,
}

impl Loss {
    pub(super) fn replied(&mut self, follows_gap: bool) {
        self.gaps = (self.gaps << 1 | u64::from(follows_gap)) & ((1 << WINDOW) - 1);
    }

    /// Forgets the measurement, but not the relapses.
    pub(super) const fn restart(&mut self) {
        (self.gaps, self.is_lossy) = (0, false);
    }

    pub(super) const fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    const fn is_sound(&self) -> bool {
        self.gaps.count_ones() <= SOUND_GAPS
    }

    fn judge(&mut self, are_others_sound: bool, now: Duration) {
        let is_within = |time| self.last_loss.is_some_and(|at| now < at + time);
        if self.is_lossy {
            self.is_lossy = is_within(HOLD_DOWN * (1 << self.relapses));
        } else if are_others_sound && self.gaps.count_ones() >= LOSSY_GAPS {
            self.relapses = if is_within(MEMORY) { MAX_DOUBLINGS.min(self.relapses + 1) } else { 0 };
            self.is_lossy = true;
        }
        if self.is_lossy && are_others_sound && self.gaps.count_ones() >= LOSSY_GAPS / 2 {
            self.last_loss = Some(now);
        }
    }
}

/// Updates the verdicts on the watched peers that are not lost.
pub(super) fn judge(mut peers: Vec<&mut Loss>, now: Duration) {
    let are_others_sound = 2 * peers.iter().filter(|peer| peer.is_sound()).count() >= peers.len();
    peers.iter_mut().for_each(|peer| peer.judge(are_others_sound, now));
}
