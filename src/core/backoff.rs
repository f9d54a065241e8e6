//! Exponential backoff, for everything that tries again after a failure.

use std::time::Duration;

/// Pauses that double from the shortest to the longest.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The first pause.
    pub min: Duration,
    /// The longest pause.
    pub max: Duration,
}

impl Backoff {
    /// Returns the pause that follows so many earlier pauses.
    pub fn pause(self, earlier: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(earlier)).min(self.max)
    }

    /// Returns the pause that follows one of this length.
    pub fn after(self, pause: Duration) -> Duration {
        pause.saturating_mul(2).clamp(self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(9) };
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|earlier| backoff.pause(earlier).as_secs()), [2, 4, 8, 9, 9]);
        let after = |seconds| backoff.after(Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 2, 4, 8, u64::MAX].map(after), [2, 4, 8, 9, 9]);
    }
}
