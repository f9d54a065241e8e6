//! Follows one container through time: until it serves, and afterwards until the deployment ends. All times count from the first
//! look at it.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::services::stand_in::Awaited;

use super::{Excuse, Goal, Observation, Progress, ReadinessCriteria, closed_ports};

/// How long a container must stay at a [`Goal`] short of serving. Most failed starts end sooner, and most health checks pass.
const GOAL_TIME: Duration = Duration::from_secs(2);

/// How long a container with an [`Excuse`] gets to open the missing ports after all.
const EXCUSE_TIME: Duration = Duration::from_secs(10);

/// How long a container must serve after it has exited and restarted.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

const EXITED: &str = "it has served, but then it has exited and restarted";

/// What the looks at a container have shown so far.
#[derive(Debug, Clone, Default)]
pub struct Wait {
    criteria: ReadinessCriteria,
    /// Docker's count of restarts at the first look, and at the latest one that has been tolerated.
    first_count: Option<u32>,
    count: u32,
    /// Since when it has been at its goal, has had an excuse, and has served, each without a break.
    reached: Option<Duration>,
    excused: Option<Duration>,
    served: Option<Duration>,
    /// When it has stopped serving, and whether it has exited since, unless it has recovered.
    trouble: Option<(Duration, bool)>,
}

impl Wait {
    /// Begins to follow a container.
    pub fn new(criteria: ReadinessCriteria) -> Self {
        Self { criteria, ..Self::default() }
    }

    /// Gives up the ports that a container has had an excuse for long enough not to open. Returns what it listens on instead,
    /// which its service must then await too.
    pub fn correct(&mut self, seen: &Observation<'_>, now: Duration) -> Option<Awaited> {
        let criteria = &mut self.criteria;
        let ports: BTreeSet<u16> = seen.sockets.tcp.range(..Awaited::FIRST_EPHEMERAL).copied().collect();
        let has_excuse = match (&criteria.excuse, seen.container.health()) {
            (Excuse::Never, _) | (Excuse::HealthCheck, None) => false,
            (Excuse::HealthCheck, Some(health)) => health == "healthy" && !ports.is_empty(),
            (Excuse::OtherPort(_), Some(health)) => health == "healthy",
            (Excuse::OtherPort(former), None) => !ports.is_subset(former),
        };
        let lacks_port = criteria.awaited.lack(seen.sockets, seen.age).is_some()
            || criteria.lack_of_udp(seen.sockets).is_some()
            || !closed_ports(seen.endpoints).is_empty();
        // A container that has run before the first look, as beside one that was awaited before it, has had its time.
        let has_had_time = self.first_count.is_none() && seen.age >= EXCUSE_TIME;
        let time = if has_had_time { Duration::ZERO } else { EXCUSE_TIME };
        if !has_lasted(&mut self.excused, has_excuse && lacks_port, now, time) {
            return None;
        }
        let awaited = Awaited::after(&ports, &[].into(), &seen.container.exposed());
        (criteria.awaited, criteria.udp_ports, criteria.excuse) =
            (Awaited::Ports(ports), [].into(), Excuse::Never);
        Some(awaited)
    }

    /// Judges a container that is starting.
    pub fn judge(&mut self, seen: &Observation<'_>, now: Duration) -> Progress {
        let count = seen.container.restart_count;
        let restarts = count.saturating_sub(*self.first_count.get_or_insert(count));
        let is_steady = std::mem::replace(&mut self.count, count) == count && seen.container.runs();
        let is_reached = match self.criteria.goal {
            Goal::Serving => false,
            Goal::Running => true,
            Goal::Healthy => seen.container.health().is_none_or(|health| health == "healthy"),
            Goal::Listening => !seen.sockets.tcp.is_empty(),
        };
        let progress = match has_lasted(&mut self.reached, is_steady && is_reached, now, GOAL_TIME) {
            true => Progress::Serves,
            false => self.criteria.judge(seen, now, restarts),
        };
        self.served = (progress == Progress::Serves).then_some(now);
        progress
    }

    /// Judges a container that has served, and must do so for `period`. With `is_strict`, its first exit is a failure. Otherwise
    /// it has the time of a start to recover.
    pub fn watch(
        &mut self,
        seen: &Observation<'_>,
        now: Duration,
        period: Duration,
        is_strict: bool,
    ) -> Progress {
        let criteria = &self.criteria;
        let has_exited =
            seen.container.restart_count != self.count || seen.container.status() == "restarting";
        let is_patient = criteria.may_write || criteria.may_recover || !is_strict;
        let lack = match criteria.state(seen) {
            Progress::Completed => return Progress::Completed,
            Progress::Failed(why) => return Progress::Failed(format!("it has served, but {why}")),
            _ if has_exited && is_strict => return Progress::Failed(EXITED.to_owned()),
            Progress::TimedOut(why) if !is_patient => {
                return Progress::Failed(format!("it has served, but {why}"));
            }
            _ if has_exited => Some(EXITED.to_owned()),
            Progress::Waiting(why) | Progress::TimedOut(why) => Some(why),
            Progress::Serves => None,
        };
        self.count = seen.container.restart_count;
        if let Some(why) = lack {
            self.served = None;
            let (since, had_exited) = self.trouble.get_or_insert((now, false));
            *had_exited |= has_exited;
            return match now.saturating_sub(*since) >= criteria.timeout.unwrap_or(ReadinessCriteria::TIMEOUT)
            {
                true if *had_exited => {
                    Progress::Failed("it keeps exiting after it has begun to serve".to_owned())
                }
                true => Progress::TimedOut(format!("it has served, but {why}")),
                false => Progress::Waiting(why),
            };
        }
        let period = if matches!(self.trouble, Some((_, true))) { period.max(RECOVERY_TIME) } else { period };
        if !has_lasted(&mut self.served, true, now, period) {
            return Progress::Waiting(format!("it must keep serving for {} s", period.as_secs()));
        }
        self.trouble = None;
        Progress::Serves
    }
}

/// Whether a condition has held for `time`. `since` keeps when it has begun to.
fn has_lasted(since: &mut Option<Duration>, holds: bool, now: Duration, time: Duration) -> bool {
    *since = holds.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now >= since.saturating_add(time))
}
