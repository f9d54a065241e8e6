//! The replay window: remembers which of a sender's last datagrams were received (as in RFC 4303, section 3.4.3).

/// How far a datagram's counter may be behind the highest one.
const SIZE: u64 = 1024;
const WORDS: usize = (SIZE / 64) as usize;

/// The highest counter received, and a bit for each of the last [`SIZE`] counters.
#[derive(Debug, Default)]
pub(super) struct ReplayWindow {
    highest: u64,
    seen: [u64; WORDS],
}

impl ReplayWindow {
    /// Whether a datagram with this counter is new. If the counter is too old to tell, it is not. Counters start at 1.
    pub(super) fn is_fresh(&self, counter: u64) -> bool {
        counter > self.highest || (counter > 0 && self.highest - counter < SIZE && !self.bit(counter))
    }

    /// Marks a counter as received.
    pub(super) fn mark(&mut self, counter: u64) {
        if counter > self.highest {
            // The bits up to the new counter still stand for old counters, which have now left the window.
            let advanced = (counter - self.highest).min(SIZE);
            for entered in counter - advanced + 1..=counter {
                self.seen[word(entered)] &= !mask(entered);
            }
            self.highest = counter;
        }
        self.seen[word(counter)] |= mask(counter);
    }

    fn bit(&self, counter: u64) -> bool {
        self.seen[word(counter)] & mask(counter) != 0
    }
}

fn word(counter: u64) -> usize {
    (counter % SIZE / 64) as usize
}

fn mask(counter: u64) -> u64 {
    1 << (counter % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_window_agrees_with_a_set_of_counters(counters in prop::collection::vec(1u64..5000, 1..400)) {
            let (mut window, mut seen, mut highest) = (ReplayWindow::default(), BTreeSet::new(), 0);
            for counter in counters {
                let fresh = !seen.contains(&counter) && counter + SIZE > highest;
                prop_assert_eq!(window.is_fresh(counter), fresh, "{} after {}", counter, highest);
                if fresh {
                    window.mark(counter);
                    seen.insert(counter);
                    highest = highest.max(counter);
                }
            }
        }
    }

    #[test]
    fn the_smallest_and_largest_counters_work() {
        let mut window = ReplayWindow::default();
        assert!(!window.is_fresh(0));
        window.mark(u64::MAX);
        assert!(!window.is_fresh(u64::MAX));
        assert!(window.is_fresh(u64::MAX - 1));
        assert!(!window.is_fresh(u64::MAX - SIZE));
    }
}
