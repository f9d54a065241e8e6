//! Makes symptoms of the kernel's counters that keep growing. `table` says which counters matter, and one rule judges them all.
//! All times count from the host's boot.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::table::{AGENT_STALLED, UPTIME};
use self::table::{ROWS, Row, Scope};
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;

/// The shortest time between two readings.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The calm that ends a fault: the number of failures that were due in it, or else its length.
const MISSED_FAILURES: u32 = 6;
const MAX_CALM: Duration = Duration::from_secs(15);

/// Counters by their names, which are those of nstat(8) for a network namespace.
#[derive(Debug, Clone, Default)]
pub struct Counters(pub BTreeMap<String, u64>);

impl Counters {
    /// Returns the sum of the named counters, or `None` if the kernel has none of them.
    pub fn sum(&self, names: &[&str]) -> Option<u64> {
        names.iter().filter_map(|name| self.0.get(*name).copied()).reduce(u64::saturating_add)
    }
}

/// The recent readings of one network namespace or host, for each row of the table.
#[derive(Debug, Default)]
pub struct Trend([Vec<Sample>; ROWS.len()]);

/// A reading of a row, or the difference between two.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    time: Duration,
    failed: u64,
    all: u64,
}

impl Trend {
    /// Takes a reading.
    pub fn record(&mut self, counters: &Counters, now: Duration) {
        for (row, samples) in ROWS.iter().zip(&mut self.0) {
            if let Some((failed, all)) = counters.sum(row.failed).zip(counters.sum(row.all))
                && samples.last().is_none_or(|last| now >= last.time + MIN_INTERVAL)
            {
                // The reading before this one stays at any age, to show whether a closer look is worthwhile.
                let old = samples.len() - row.recent(samples, now).len();
                samples.drain(..old.min(samples.len().saturating_sub(1)));
                samples.push(Sample { time: now, failed, all });
            }
        }
    }

    /// When the last reading was taken.
    pub fn read_at(&self) -> Option<Duration> {
        self.0.iter().filter_map(|samples| Some(samples.last()?.time)).max()
    }

    /// Whether further readings may show a fault, or its end.
    pub fn is_suspect(&self, with_resets: bool, now: Duration) -> bool {
        let mut rows =
            ROWS.iter().zip(&self.0).filter(|(row, _)| with_resets || row.scope != Scope::Confirmed);
        rows.any(|(row, samples)| {
            let mut newest = samples.iter().rev().copied();
            let growth = newest.next().unwrap_or_default().since(newest.next().unwrap_or_default());
            // The fault may have begun just before the last reading.
            row.is_exceeded(Sample { all: growth.all / 10, ..growth }) || row.fault(samples, now).is_some()
        })
    }

    /// The symptoms of a host.
    pub fn of_host(&self, now: Duration) -> Vec<Symptom> {
        self.symptoms("the host", |scope| scope == Scope::Anywhere, now)
    }

    /// The symptoms of a container. `resets_clients` is what its sockets have shown.
    pub(super) fn of_container(&self, name: &str, resets_clients: bool, now: Duration) -> Vec<Symptom> {
        self.symptoms(name, |scope| resets_clients || scope != Scope::Confirmed, now)
    }

    fn symptoms(&self, place: &str, applies: impl Fn(Scope) -> bool, now: Duration) -> Vec<Symptom> {
        let rows = ROWS.iter().zip(&self.0).filter(|(row, _)| applies(row.scope));
        rows.filter_map(|(row, samples)| Some(row.symptom(place, row.fault(samples, now)?))).collect()
    }
}

impl Sample {
    const fn since(self, earlier: Self) -> Self {
        Self {
            time: self.time.saturating_sub(earlier.time),
            failed: self.failed.saturating_sub(earlier.failed),
            all: self.all.saturating_sub(earlier.all),
        }
    }

    fn percent(self) -> u64 {
        self.failed.saturating_mul(100) / self.all.max(self.failed).max(1)
    }
}

impl Row {
    fn recent<'a>(&self, samples: &'a [Sample], now: Duration) -> &'a [Sample] {
        &samples[samples.partition_point(|it| it.time + self.window < now)..]
    }

    fn is_exceeded(&self, growth: Sample) -> bool {
        growth.percent() >= self.min_percent
    }

    /// The growth since a fault has begun, if it lasts. What shows in only one interval is a burst, and no fault.
    fn fault(&self, samples: &[Sample], now: Duration) -> Option<Sample> {
        let latest = *samples.last()?;
        let intervals = self.recent(samples, now).windows(2);
        let bad = Vec::from_iter(intervals.filter(|it| self.is_exceeded(it[1].since(it[0]))));
        let [.., previous, last] = bad[..] else { return None };
        let worst = bad.iter().map(|it| it[1].since(it[0]).failed).max()?;
        let min_count = self.min_count.max(worst + self.min_count / 2);
        let mut spans = bad.iter().map(|interval| last[1].since(interval[0]));
        let growth = spans.find(|it| it.failed >= min_count && self.is_exceeded(*it))?;
        let calm = growth.time * MISSED_FAILURES / u32::try_from(growth.failed).unwrap_or(u32::MAX);
        // A fault that comes in waves lasts until the next one is overdue.
        let calm = calm.clamp(self.min_calm, MAX_CALM).max(last[0].since(previous[1]).time * 3 / 2);
        (latest.since(last[1]).time < calm).then_some(growth)
    }

    fn symptom(&self, place: &str, growth: Sample) -> Symptom {
        let Self { kind, unit, text, hint, .. } = *self;
        let percent = growth.percent();
        let amount = match self.all {
            [UPTIME] => format!("{percent} % of the time"),
            _ => format!("{} {unit} ({percent} %)", growth.failed),
        };
        let seconds = growth.time.as_secs();
        Symptom {
            severity: kind.severity_unless(self.is_mild),
            evidence: vec![format!("at {place}, {amount} in {seconds} s, by {}", self.failed.join(" + "))],
            ..symptom(kind, [text, "the programs there, and their clients", hint])
        }
    }
}
