//! Tells the endpoints whose broadcasts and multicasts keep being dropped from those that have sent a few.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::EndpointId;

/// The drop reasons that count, each with the number of readings that must have had it.
const REASONS: [(&str, u32); 4] =
    [("broadcast", 5), ("multicast", 5), ("multicast_rate", 2), ("too_many_receivers", 1)];
/// A streak ends after so long without a drop.
const PAUSE: Duration = Duration::from_mins(1);

/// The readings in a row that have had drops for each endpoint and reason, with the time of the last one.
#[derive(Debug, Default)]
pub struct Streaks(BTreeMap<(EndpointId, &'static str), (u32, Duration)>);

impl Streaks {
    /// Takes the drops of one reading.
    pub(super) fn record(&mut self, drops: impl Iterator<Item = (EndpointId, &'static str)>, now: Duration) {
        self.0.retain(|_, (_, last)| now < *last + PAUSE);
        for key in drops.filter(|(_, reason)| REASONS.iter().any(|(name, _)| name == reason)) {
            let (readings, last) = self.0.entry(key).or_default();
            (*readings, *last) = (readings.saturating_add(1), now);
        }
    }

    /// The endpoints with the reasons that last.
    pub fn lasting(&self) -> Vec<(EndpointId, &'static str)> {
        let lasts = |reason: &str, readings: u32| {
            REASONS.iter().any(|(name, least)| *name == reason && readings >= *least)
        };
        self.0
            .iter()
            .filter(|((_, reason), (readings, _))| lasts(reason, *readings))
            .map(|(key, _)| *key)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_packets_are_no_streak_and_a_pause_ends_one() {
        let (mut streaks, id) = (Streaks::default(), EndpointId::from_bytes([1; 16]));
        for second in 0..5 {
            assert_eq!(streaks.lasting(), []);
            streaks.record([(id, "multicast"), (id, "vlan")].into_iter(), Duration::from_secs(30 * second));
        }
        assert_eq!(streaks.lasting(), [(id, "multicast")]);
        streaks.record(std::iter::empty(), Duration::from_mins(3));
        assert_eq!(streaks.lasting(), []);
    }
}
