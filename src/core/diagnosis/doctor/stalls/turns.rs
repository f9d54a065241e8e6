//! Chooses the containers without a symptom whose sockets a routine examination lists. A listing walks the host's whole table of
//! connections, so the containers' counters decide first where one is worthwhile.

use std::time::Duration;

use crate::diagnosis::doctor::counters::Counters;

/// The maximum number of containers that get a turn in one examination.
const MAX_TURNS: usize = 4;

/// The shortest time between two turns of a container, and of one that receives and sends no data.
const INTERVAL: Duration = Duration::from_secs(40);
const MUTE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a container gets turns after its last TCP segment, because stalled connections fall silent.
const LINGER: Duration = Duration::from_mins(1);

/// What a container's counters say about its TCP traffic.
#[derive(Debug, Clone, Copy, Default)]
pub struct Activity {
    /// When all its sockets were last listed.
    pub listed_at: Option<Duration>,
    segments: u64,
    data_segments_sent: u64,
    /// The time of the last reading that showed new segments.
    active_at: Option<Duration>,
    /// Whether the container has sent no new data in these segments.
    is_mute: bool,
}

impl Activity {
    pub(super) fn record(&mut self, counters: &Counters, now: Duration) {
        let segments = counters.sum(&["TcpInSegs", "TcpOutSegs"]).unwrap_or_default();
        let data_segments_sent = counters.sum(&["TcpExtTCPOrigDataSent"]).unwrap_or_default();
        if segments != self.segments {
            let is_mute = data_segments_sent == self.data_segments_sent;
            *self = Self { segments, data_segments_sent, active_at: Some(now), is_mute, ..*self };
        }
    }

    fn is_due(&self, now: Duration) -> bool {
        let Some(active_at) = self.active_at else { return false };
        let interval = if self.is_mute { MUTE_INTERVAL } else { INTERVAL };
        self.listed_at.is_none_or(|listed_at| listed_at < active_at + LINGER && now >= listed_at + interval)
    }
}

/// Returns the containers whose turn it is. Mute ones get half of the turns, and those that have waited longest get the rest.
pub fn next_turns<T>(containers: impl Iterator<Item = (T, Activity)>, now: Duration) -> Vec<T> {
    let mut due: Vec<_> = containers.filter(|(_, activity)| activity.is_due(now)).collect();
    due.sort_unstable_by_key(|(_, activity)| activity.listed_at);
    let mute: Vec<_> = due.extract_if(.., |(_, activity)| activity.is_mute).take(MAX_TURNS / 2).collect();
    mute.into_iter().chain(due).take(MAX_TURNS).map(|(container, _)| container).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_containers_take_turns_a_mute_one_comes_first_and_an_idle_one_never() {
        let (idle, mute) = (0, 19);
        let mut all = [Activity::default(); 20];
        for round in 1..=6 {
            let now = Duration::from_secs(15 * round);
            for (index, activity) in all.iter_mut().enumerate().filter(|(index, _)| *index != idle) {
                let sent = if index == mute { 0 } else { round };
                let counters = [("TcpInSegs".to_owned(), round), ("TcpExtTCPOrigDataSent".to_owned(), sent)];
                activity.record(&Counters(counters.into()), now);
            }
            let turns = next_turns(all.into_iter().enumerate(), now);
            assert_eq!((turns.len(), turns[0]), (MAX_TURNS, mute));
            for index in turns {
                all[index].listed_at = Some(now);
            }
        }
        assert!(
            all.iter().enumerate().all(|(index, activity)| activity.listed_at.is_none() == (index == idle))
        );
    }
}
