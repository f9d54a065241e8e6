//! Finds the largest packets that reach a peer and come back, as RFC 8899 describes it. This needs no ICMP errors, which
//! many networks filter and anybody can forge. Where they arrive, they make the search faster and its result exact.

use std::collections::BTreeSet;
use std::time::Duration;

/// The MTUs that are tried where large packets are lost: those of common links and tunnels, and steps between them.
const MTUS: [u16; 32] = [
    576, 1000, 1200, 1280, 1320, 1340, 1360, 1380, 1390, 1400, 1410, 1420, 1430, 1440, 1450, 1454, 1460,
    1472, 1476, 1480, 1492, 1500, 2000, 3000, 4000, 4470, 6000, 8000, 8500, 8896, 8951, 9000,
];

/// Where the MTU is smaller than that of the nodes' devices, larger packets are tried again after this time.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// The number of consecutive rounds in which large packets are lost, until smaller MTUs are tried.
const MAX_LOST: u8 = 2;

/// The search for the MTU of the path to one peer. In each round, packets of several sizes are sent, in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct PathMtu {
    /// The smaller MTU of the two nodes' devices.
    limit: u16,
    /// The largest packets that are known to arrive.
    known: Option<u16>,
    /// Whether all MTUs are being tried, and not only the expected one.
    is_search: bool,
    /// The time from which on replies count.
    since: Duration,
    /// The largest packet with a reply since then, or 0.
    arrived: u16,
    /// The number of consecutive rounds in which only smaller packets than expected arrived.
    lost: u8,
    /// The time of the latest search.
    searched: Duration,
    /// The MTU that a router has reported last. Searches try it, too.
    reported: Option<u16>,
    /// Whether a router has reported a smaller MTU than the known one since the latest round.
    is_in_doubt: bool,
}

impl PathMtu {
    pub(super) fn new(limit: u16) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Sets the smaller MTU of the two nodes' devices. The search starts again if it has changed.
    pub(super) fn set_limit(&mut self, limit: u16) {
        if limit != self.limit {
            *self = Self::new(limit);
        }
    }

    /// The path's MTU, or nothing if it is not known yet.
    pub(super) const fn known(&self) -> Option<u16> {
        self.known
    }

    /// Whether the largest packet of the latest round has arrived.
    pub(super) fn is_settled(&self) -> bool {
        self.arrived >= self.largest()
    }

    /// Whether the next round should not wait, because a router has reported a smaller MTU than the known one.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Records the MTU that a router has reported.
    pub(super) fn too_big(&mut self, mtu: u16) {
        if (MTUS[0]..self.limit).contains(&mtu) {
            self.reported = Some(mtu);
            self.is_in_doubt |= self.known.is_some_and(|known| mtu < known);
        }
    }

    /// The largest packet of a round.
    fn largest(&self) -> u16 {
        if self.is_search { self.limit } else { self.known.unwrap_or(self.limit) }
    }

    /// Returns the sizes of the packets of the next round.
    pub(super) fn next_round(&mut self, now: Duration) -> Vec<u16> {
        let is_settled = self.is_settled();
        self.lost = if is_settled || self.arrived == 0 || self.is_search { 0 } else { self.lost + 1 };
        if self.is_search && self.arrived > 0 {
            (self.known, self.is_search) = (Some(self.arrived), false);
            self.since = now;
        }
        let may_be_larger = self.known.is_some_and(|known| known < self.limit);
        if self.lost >= MAX_LOST || may_be_larger && now.saturating_sub(self.searched) >= SEARCH_INTERVAL {
            (self.is_search, self.searched, self.since, self.lost) = (true, now, now, 0);
        } else if is_settled {
            self.since = now;
        }
        (self.arrived, self.is_in_doubt) = (0, false);
        let largest = self.largest();
        let mut sizes = BTreeSet::from([MTUS[0], largest]);
        if self.is_search {
            // Each search keeps an uncommon MTU that it has found, whatever is reported meanwhile.
            sizes.extend(MTUS.into_iter().chain(self.reported).chain(self.known));
        }
        sizes.range(..=largest).copied().collect()
    }

    /// Records that a packet of this size has arrived.
    pub(super) fn replied(&mut self, sent_at: Duration, size: u16) {
        if sent_at < self.since {
            return;
        }
        self.arrived = self.arrived.max(size);
        if self.is_settled() {
            (self.known, self.is_search) = (Some(self.arrived), false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds at these times over a path that drops larger packets than `mtu`. Returns the number of packets.
    fn rounds(path: &mut PathMtu, mtu: u16, seconds: impl Iterator<Item = u64>) -> usize {
        let mut count = 0;
        for now in seconds.map(Duration::from_secs) {
            let sizes = path.next_round(now);
            count += sizes.len();
            assert!(sizes.is_sorted() && sizes.last() <= Some(&path.limit), "{sizes:?}");
            if let Some(size) = sizes.into_iter().rfind(|size| *size <= mtu) {
                path.replied(now, size);
            }
        }
        count
    }

    #[test]
    fn the_mtu_of_the_devices_is_confirmed_with_few_packets() {
        let mut path = PathMtu::new(1500);
        assert_eq!(path.known(), None);
        assert_eq!(rounds(&mut path, 1500, 0..100), 200);
        assert_eq!(path.known(), Some(1500));
    }

    #[test]
    fn a_smaller_mtu_is_found_and_followed() {
        for limit in [1500, 9000] {
            let mut path = PathMtu::new(limit);
            for mtu in [1420, 1280, 1492, 1400] {
                // A larger one is found by the next search.
                rounds(&mut path, mtu, 0..5);
                rounds(&mut path, mtu, 100..105);
                assert_eq!(path.known(), Some(mtu));
                rounds(&mut path, limit, 200..205);
                assert_eq!(path.known(), Some(limit));
                path.searched = Duration::ZERO;
            }
        }
    }

    #[test]
    fn a_single_lost_packet_changes_nothing() {
        let mut path = PathMtu::new(1500);
        for second in (0..100).step_by(2) {
            rounds(&mut path, 1500, second..second + 1);
            rounds(&mut path, 1400, second + 1..second + 2);
            assert_eq!(path.known(), Some(1500));
        }
    }

    #[test]
    fn late_replies_count() {
        let mut path = PathMtu::new(1500);
        let at = Duration::from_millis;
        for round in 0..10 {
            path.next_round(at(round * 200));
            // The reply takes three rounds.
            if let Some(sent) = round.checked_sub(3) {
                path.replied(at(sent * 200), 1500);
            }
        }
        assert_eq!(path.known(), Some(1500));
    }

    #[test]
    fn a_silent_peer_has_no_smaller_mtu() {
        let mut path = PathMtu::new(1500);
        rounds(&mut path, 1500, 0..3);
        rounds(&mut path, 0, 3..300);
        assert_eq!(path.known(), Some(1500));
    }
}
