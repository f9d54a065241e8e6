//! Finds the paths that keep failing for seconds. A burst of echoes mostly falls between two such outages. All times count from
//! the host's boot.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use overlay_api::model::NodeId;

use crate::cluster::facts::Path;
use crate::cluster::reachability::ReachabilityReport;

/// The number of outages within the window from which a path counts as flapping.
const MIN_OUTAGES: usize = 3;
const WINDOW: Duration = Duration::from_mins(1);

/// The recent outages of the paths to other nodes.
#[derive(Debug, Default)]
pub struct Flaps {
    /// The start of each outage that lasts.
    ongoing: BTreeMap<NodeId, Duration>,
    /// Each peer's last outage that has ended, after those of the window before it.
    ended: BTreeMap<NodeId, Vec<Range<Duration>>>,
}

impl Flaps {
    /// Records the outages that have begun or ended since the last report.
    pub fn record(&mut self, report: &ReachabilityReport, now: Duration) {
        self.ended.retain(|_, outages| outages.last().is_some_and(|last| now < last.end + WINDOW));
        for (node, start) in self.ongoing.extract_if(.., |node, _| report.answers(*node) != Some(false)) {
            if report.answers(node) == Some(true) {
                let outages = self.ended.entry(node).or_default();
                outages.retain(|outage| now < outage.end + WINDOW);
                outages.push(start..now);
            }
        }
        self.ongoing.extend(&report.unreached);
    }

    /// Replaces what was just probed of the flapping paths, so that their finding is the same in an outage and between two.
    pub fn apply(&self, paths: &mut Vec<Path>, now: Duration) {
        for flapping in self.ended.keys().filter_map(|node| self.flapping_path(*node, now)) {
            paths.retain(|path| path.to != flapping.to);
            paths.push(flapping);
        }
    }

    fn flapping_path(&self, node: NodeId, now: Duration) -> Option<Path> {
        let outages = self.ended.get(&node).filter(|outages| outages.len() >= MIN_OUTAGES)?;
        let (first, last) = (outages.first()?, outages.last()?);
        let period = outages.windows(2).map(|pair| pair[1].end.saturating_sub(pair[0].end)).max()?;
        // Once the end of the next outage is overdue, the path is either sound or down for good.
        if now >= last.end + period * 3 / 2 {
            return None;
        }
        let downtime: Duration =
            outages[1..].iter().map(|outage| outage.end.saturating_sub(outage.start)).sum();
        let percent =
            (100 * downtime.as_millis()).checked_div(last.end.saturating_sub(first.end).as_millis())?;
        Some(Path {
            loss_percent: percent.clamp(1, 100).try_into().ok(),
            outages: outages.len().try_into().ok(),
            ..Path::new(node)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reachability::Liveness;
    use crate::fixtures::node_id;

    /// Returns the seconds in which a path with these outages flaps.
    fn flapping_seconds(outages: &[Range<u64>]) -> Vec<u64> {
        let mut flaps = Flaps::default();
        let is_flapping = |second: &u64| {
            let outage = outages.iter().find(|outage| outage.contains(second));
            let report = ReachabilityReport {
                liveness: [(node_id(2), outage.map_or(Liveness::Answers, |_| Liveness::Silent))].into(),
                unreached: outage
                    .iter()
                    .map(|outage| (node_id(2), Duration::from_secs(outage.start)))
                    .collect(),
                ..ReachabilityReport::default()
            };
            let mut paths = vec![Path { is_silent: outage.is_some(), ..Path::new(node_id(2)) }];
            flaps.record(&report, Duration::from_secs(*second));
            flaps.apply(&mut paths, Duration::from_secs(*second));
            matches!(paths[..], [Path { is_silent: false, loss_percent: Some(20), .. }])
        };
        (0..200).filter(is_flapping).collect()
    }

    #[test]
    fn a_path_flaps_from_its_third_outage_until_it_stays_up_or_down() {
        assert!(flapping_seconds(&[0..3, 15..18, 30..33, 45..48]).into_iter().eq(33..71));
        assert!(flapping_seconds(&[0..3, 15..18, 30..33, 45..200]).into_iter().eq(33..56));
        assert!(flapping_seconds(&[0..3, 15..18, 100..103]).is_empty());
    }
}
