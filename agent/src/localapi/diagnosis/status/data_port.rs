//! Reports whether VXLAN packets reach the other nodes, from this node's own results and from those that other nodes
//! announce.

use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_api::{DataPortStatus, UnreachablePair};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::ReachabilityReport;

/// Returns the data port's status. `now` has the current time since the host's boot, and that since the Unix epoch.
pub(super) fn data_port(
    port: u16,
    me: NodeId,
    report: &ReachabilityReport,
    intent: &Intent,
    view: &View,
    now: [Duration; 2],
) -> DataPortStatus {
    let [since_boot, since_epoch] = now;
    let pair = |from: NodeId, to: NodeId, time: Duration| UnreachablePair {
        from: intent.hostname(from),
        to: intent.hostname(to),
        seconds: u32::try_from(time.as_secs()).unwrap_or(u32::MAX),
    };
    let found = report.unreached.iter();
    let found = found.map(|(to, since)| pair(me, *to, since_boot.saturating_sub(*since)));
    let announced = view.nodes().filter(|(from, _)| *from != me).flat_map(|(from, fact)| {
        let unreached = fact.unreached.iter().filter(|(to, _)| intent.nodes.contains_key(to));
        unreached
            .map(move |(to, since)| pair(from, *to, since_epoch.saturating_sub(Duration::from_secs(*since))))
    });
    DataPortStatus {
        port,
        asked: report.reached + report.unknown.len() + report.unreached.len(),
        reached: report.reached,
        not_direct: report.not_direct,
        unknown: report.unknown.iter().map(|node| intent.hostname(*node)).collect(),
        unreached: found.chain(announced).collect(),
    }
}
