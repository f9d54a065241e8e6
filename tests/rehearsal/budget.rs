//! What a step may lose.

use std::time::Duration;

use crate::tally::Tally;

/// With fewer new connections a second, a step proves too little.
const MIN_RATE: u128 = 50;

/// No budget allows an answer from the wrong application, or the loss of an acknowledged row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) failed_requests: usize,
    pub(crate) cut_requests: usize,
    pub(crate) longest_wait: Duration,
    pub(crate) longest_wait_at_stop: Duration,
    pub(crate) outage: Duration,
    pub(crate) unanswered_datagrams: usize,
    pub(crate) broken_connections: usize,
    pub(crate) ended_connections: usize,
    pub(crate) failed_writes: usize,
    pub(crate) longest_write: Duration,
}

impl Budget {
    /// TCP repeats a lost SYN after one second (RFC 6298). A longer wait would let that hide an outage.
    pub(crate) const NOTHING: Self = Self {
        failed_requests: 0,
        cut_requests: 0,
        longest_wait: Duration::from_secs(1),
        longest_wait_at_stop: Duration::from_secs(1),
        outage: Duration::ZERO,
        unanswered_datagrams: 0,
        broken_connections: 0,
        ended_connections: 0,
        failed_writes: 0,
        longest_write: Duration::from_secs(1),
    };

    /// The former release's BPF maps have another layout. A node holds new flows back while it changes them, which costs one SYN.
    pub(crate) const OTHER_LAYOUT: Self = Self {
        longest_wait: Duration::from_millis(1500),
        longest_write: Duration::from_millis(1500),
        ..Self::NOTHING
    };

    /// What servers cost that stop. They reset the connections that wait in their queues, and close their long ones. A SYN that
    /// meets a closed socket is repeated up to twice: after one second and after three.
    pub(crate) const STOPS: Self = Self {
        cut_requests: 5,
        longest_wait_at_stop: Duration::from_millis(3500),
        ended_connections: usize::MAX,
        ..Self::NOTHING
    };

    /// Servers that are drained before they stop close only their long connections.
    pub(crate) const DRAINED: Self = Self { ended_connections: usize::MAX, ..Self::NOTHING };

    /// An upgrade and a drain in one step.
    pub(crate) const UPGRADED_AND_DRAINED: Self =
        Self { ended_connections: usize::MAX, ..Self::OTHER_LAYOUT };

    /// A drain runs out while nobody stops its server, so the nodes end the long connections.
    pub(crate) const DRAIN_RUNS_OUT: Self = Self { broken_connections: usize::MAX, ..Self::DRAINED };

    /// While a service with data is replaced, its clients wait. One that waits for 15 seconds must get its answer.
    pub(crate) const HELD: Self = Self { longest_write: Duration::from_secs(15), ..Self::NOTHING };

    /// While data is copied, the clients wait for as long as the hold lasts.
    pub(crate) const HELD_FOR_A_COPY: Self = Self { longest_write: Duration::MAX, ..Self::NOTHING };

    /// What a host costs that shuts down: its long connections, and the writes that need its database or its writer.
    pub(crate) const REBOOT: Self = Self {
        broken_connections: usize::MAX,
        failed_writes: usize::MAX,
        longest_write: Duration::MAX,
        ..Self::NOTHING
    };

    /// What a sudden failure costs besides: the requests that were under way, and repeated SYNs until the other nodes know.
    pub(crate) const FAILURE: Self = Self {
        failed_requests: 5,
        longest_wait: Duration::from_millis(5500),
        outage: Duration::from_millis(1500),
        ..Self::REBOOT
    };

    /// The reasons for which a step with this tally fails.
    pub(crate) fn exceeded_by(&self, tally: &Tally) -> Vec<String> {
        let mut faults = Vec::new();
        for (what, losses, allowed) in [
            ("failed requests", &tally.failed_requests, self.failed_requests),
            ("cut requests", &tally.cut_requests, self.cut_requests),
            ("unanswered datagrams", &tally.unanswered_datagrams, self.unanswered_datagrams),
            ("wrong answers", &tally.wrong_answers, 0),
            ("broken connections", &tally.broken_connections, self.broken_connections),
            ("ended connections", &tally.ended_connections, self.ended_connections),
            ("failed writes", &tally.failed_writes, self.failed_writes),
            ("lost rows", &tally.lost_rows, 0),
        ] {
            if losses.len() > allowed {
                faults.push(format!("{what}: {}, allowed {allowed}; the first: {}", losses.len(), losses[0]));
            }
        }
        for (what, wait, allowed) in [
            ("longest wait", tally.longest_wait, self.longest_wait),
            ("longest wait at a stop", tally.longest_wait_at_stop, self.longest_wait_at_stop),
            ("longest write", tally.longest_write, self.longest_write),
            ("outage", tally.outage.unwrap_or_default(), self.outage),
        ] {
            if wait > allowed {
                faults.push(format!("{what}: {wait:.2?}, allowed {allowed:?}"));
            }
        }
        if tally.rate() < MIN_RATE {
            let rate = tally.rate();
            faults.push(format!("connections a second: {rate}, needed {MIN_RATE}; this machine is too busy"));
        }
        if tally.requests == 0 || tally.rows == 0 {
            faults.push("a part of the load did not run".to_owned());
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(budget: Budget, change: impl FnOnce(&mut Tally)) -> Vec<String> {
        let duration = Duration::from_secs(10);
        let mut tally = Tally { duration, rounds: 500, requests: 1500, rows: 100, ..Tally::default() };
        change(&mut tally);
        budget.exceeded_by(&tally)
    }

    #[test]
    fn each_loss_fails_a_step_that_may_lose_nothing() {
        let faults = |change: fn(&mut Tally)| faults(Budget::NOTHING, change);
        assert!(faults(|tally| tally.longest_wait = Duration::from_millis(900)).is_empty());
        assert_eq!(
            faults(|tally| tally.failed_requests.push("refused".into())),
            ["failed requests: 1, allowed 0; the first: refused"]
        );
        assert_eq!(
            faults(|tally| tally.broken_connections.push("reset".into())),
            ["broken connections: 1, allowed 0; the first: reset"]
        );
        assert_eq!(
            faults(|tally| tally.lost_rows.push("7".into())),
            ["lost rows: 1, allowed 0; the first: 7"]
        );
    }

    #[test]
    fn only_a_host_that_goes_down_fails_writes_and_no_step_loses_a_row() {
        let refuse = |tally: &mut Tally| tally.failed_writes.push("refused".into());
        assert_eq!(
            faults(Budget::HELD_FOR_A_COPY, refuse),
            ["failed writes: 1, allowed 0; the first: refused"]
        );
        assert!(faults(Budget::FAILURE, refuse).is_empty());
        assert_eq!(faults(Budget::FAILURE, |tally| tally.lost_rows.push("7".into())).len(), 1);
    }

    #[test]
    fn a_repeated_syn_is_a_loss() {
        let faults = faults(Budget::NOTHING, |tally| tally.longest_wait = Duration::from_millis(1020));
        assert_eq!(faults, ["longest wait: 1.02s, allowed 1s"]);
    }

    #[test]
    fn a_stalled_look_up_is_a_loss() {
        let faults = faults(Budget::NOTHING, |tally| tally.longest_write = Duration::from_secs(5));
        assert_eq!(faults, ["longest write: 5.00s, allowed 1s"]);
    }

    #[test]
    fn a_step_that_stops_servers_may_lose_only_what_they_cost() {
        let stop = |tally: &mut Tally| {
            tally.cut_requests.push("reset".into());
            tally.ended_connections.push("closed".into());
            tally.longest_wait_at_stop = Duration::from_secs(2);
        };
        assert_eq!((faults(Budget::NOTHING, stop).len(), faults(Budget::STOPS, stop).len()), (3, 0));
        let others = |tally: &mut Tally| {
            tally.failed_requests.push("refused".into());
            tally.unanswered_datagrams.push("silence".into());
            tally.wrong_answers.push("chat".into());
            tally.broken_connections.push("silence".into());
            tally.longest_wait = Duration::from_secs(2);
        };
        assert_eq!(faults(Budget::STOPS, others).len(), 5);
    }

    #[test]
    fn a_step_may_use_its_whole_budget_and_no_more() {
        let budget = Budget { failed_requests: 2, ..Budget::NOTHING };
        let with = |count| faults(budget, |tally| tally.failed_requests = vec![String::new(); count]).len();
        assert_eq!((with(2), with(3)), (0, 1));
    }

    #[test]
    fn too_little_load_fails_a_step() {
        assert!(faults(Budget::NOTHING, |tally| tally.rounds = 499)[0].contains("49, needed 50"));
        assert_eq!(faults(Budget::NOTHING, |tally| tally.requests = 0).len(), 1);
        assert_eq!(faults(Budget::NOTHING, |tally| tally.rows = 0).len(), 1);
    }
}
