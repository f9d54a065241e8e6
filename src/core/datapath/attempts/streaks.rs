//! Tells the endpoints whose packets keep being dropped from those that have sent a few stray ones.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::EndpointId;

/// The reasons for broadcasts and multicasts, each with the number of readings that must have had it.
const OF_GROUPS: [(&str, u32); 4] =
    [("broadcast", 5), ("multicast", 5), ("multicast_rate", 2), ("too_many_receivers", 1)];
/// The time without drops that ends a streak of broadcasts or multicasts. Programs announce themselves rarely.
const PAUSE_OF_GROUPS: Duration = Duration::from_mins(1);
/// The number of readings for all other reasons.
const READINGS: u32 = 8;
/// The limits of the pause that ends any other streak, which is three times its usual pause.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The streak of each endpoint and reason.
#[derive(Debug, Default)]
pub struct Streaks(BTreeMap<(EndpointId, &'static str), Streak>);

/// The readings that have had drops.
#[derive(Debug)]
struct Streak {
    readings: u32,
    first: Duration,
    last: Duration,
}

impl Streaks {
    /// Takes the drops of one reading.
    pub(super) fn record(&mut self, drops: impl Iterator<Item = (EndpointId, &'static str)>, now: Duration) {
        self.0.retain(|(_, reason), streak| now < streak.last + streak.longest_pause(reason));
        for key in drops {
            let streak = self.0.entry(key).or_insert(Streak { readings: 0, first: now, last: now });
            streak.readings = streak.readings.saturating_add(1);
            streak.last = now;
        }
    }

    /// Ends the streaks of an endpoint, because their cause is gone.
    pub fn forget(&mut self, endpoint: EndpointId) {
        self.0.retain(|(id, _), _| *id != endpoint);
    }

    /// The endpoints with the reasons that last.
    pub fn lasting(&self) -> Vec<(EndpointId, &'static str)> {
        let lasting =
            self.0.iter().filter(|((_, reason), it)| it.readings >= of_groups(reason).unwrap_or(READINGS));
        lasting.map(|(key, _)| *key).collect()
    }
}

impl Streak {
    fn longest_pause(&self, reason: &str) -> Duration {
        if of_groups(reason).is_some() {
            return PAUSE_OF_GROUPS;
        }
        let usual = (self.last - self.first).checked_div(self.readings - 1);
        usual.map_or(MAX_PAUSE, |usual| (3 * usual).clamp(MIN_PAUSE, MAX_PAUSE))
    }
}

fn of_groups(reason: &str) -> Option<u32> {
    OF_GROUPS.iter().find(|(name, _)| *name == reason).map(|(_, readings)| *readings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_packets_are_no_streak_and_a_pause_ends_one() {
        let mut streaks = Streaks::default();
        let id = EndpointId::from_bytes([1; 16]);
        for second in 0..5 {
            assert_eq!(streaks.lasting(), []);
            streaks.record([(id, "multicast"), (id, "vlan")].into_iter(), Duration::from_secs(30 * second));
        }
        assert_eq!(streaks.lasting(), [(id, "multicast")]);
        streaks.record(std::iter::empty(), Duration::from_mins(3));
        assert_eq!(streaks.lasting(), []);
    }

    #[test]
    fn other_drops_last_from_eight_readings_on_and_end_soon_after_their_cause() {
        let lasts = |has_drop: fn(u64) -> bool| {
            let mut streaks = Streaks::default();
            let id = EndpointId::from_bytes([1; 16]);
            let seconds = Vec::from_iter((0..600).filter(|second| {
                streaks.record(
                    has_drop(*second).then_some((id, "vlan")).into_iter(),
                    Duration::from_secs(*second),
                );
                !streaks.lasting().is_empty()
            }));
            seconds.first().copied().zip(seconds.last().copied())
        };
        assert_eq!(lasts(|second| second <= 20), Some((7, 29)));
        assert_eq!(lasts(|second| second % 15 == 0), Some((105, 599)));
        assert_eq!(lasts(|second| second % 40 == 0), None);
        assert_eq!(lasts(|second| second % 25 < 5), None);
    }
}
