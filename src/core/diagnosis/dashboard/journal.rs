//! The findings, repairs and changes of the last day, as one node has seen them.

use std::collections::VecDeque;

use overlay_api::{Finding, Severity};
use serde::{Deserialize, Serialize};

/// How long an entry is kept after its end, in seconds.
const KEPT: u64 = 24 * 3600;
/// The most findings and the most other entries. Each kind has its own room, so that a large deployment displaces no finding.
const CAPACITY: usize = 500;
/// The seconds within which a finding that comes back counts as not having ended.
const PAUSE: u64 = 60;

/// The entries, the oldest first. Times are in seconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    findings: VecDeque<Episode>,
    changes: VecDeque<(u64, String)>,
}

/// The time of one finding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Episode {
    kind: String,
    severity: Severity,
    summary: String,
    evidence: Option<String>,
    began: u64,
    ended: Option<u64>,
}

impl Journal {
    /// Takes the findings of this moment.
    pub fn record(&mut self, findings: &[Finding], now: u64) {
        let is_same = |episode: &Episode, finding: &Finding| episode.summary == finding.summary;
        for episode in &mut self.findings {
            if !findings.iter().any(|finding| is_same(episode, finding)) {
                episode.ended.get_or_insert(now);
            }
        }
        for finding in findings {
            let goes_on =
                |it: &&mut Episode| is_same(it, finding) && it.ended.is_none_or(|end| now < end + PAUSE);
            match self.findings.iter_mut().find(goes_on) {
                Some(episode) => episode.ended = None,
                None => self.findings.push_back(Episode {
                    kind: finding.kind.clone(),
                    severity: finding.severity,
                    summary: finding.summary.clone(),
                    evidence: finding.evidence.first().cloned(),
                    began: now.saturating_sub(finding.seconds.unwrap_or(0).into()),
                    ended: None,
                }),
            }
        }
        self.findings.retain(|it| it.ended.is_none_or(|end| now < end + KEPT));
        self.findings.drain(..self.findings.len().saturating_sub(CAPACITY));
        self.changes.retain(|(time, _)| now < time + KEPT);
    }

    /// Adds a change of the cluster, or a repair.
    pub fn add_change(&mut self, time: u64, message: String) {
        self.changes.push_back((time, message));
        self.changes.drain(..self.changes.len().saturating_sub(CAPACITY));
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::Place;

    use super::*;
    use crate::diagnosis::doctor::FindingKind;

    #[test]
    fn a_finding_has_one_entry_for_each_time_and_is_forgotten_after_a_day() {
        let (mut journal, down) = (Journal::default(), [FindingKind::NodeDown.finding(Place::default())]);
        for (findings, now) in
            [(&down[..], 100), (&[], 110), (&down, 120), (&[], 130), (&down, 200), (&[], 210)]
        {
            journal.record(findings, now);
        }
        let times =
            |journal: &Journal| Vec::from_iter(journal.findings.iter().map(|it| (it.began, it.ended)));
        assert_eq!(times(&journal), [(100, Some(130)), (200, Some(210))]);
        (0..1000).for_each(|_| journal.add_change(130, String::new()));
        assert_eq!(journal.changes.len(), CAPACITY);
        journal.record(&[], 130 + KEPT);
        assert_eq!((times(&journal), journal.changes.len()), (vec![(200, Some(210))], 0));
    }
}
