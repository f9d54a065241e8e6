//! Reports whether VXLAN packets reach the other nodes, from this node's own results and from those that other nodes
//! announce.

use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_api::{DataPortStatus, UnreachablePair};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::ReachabilityReport;

use super::join_names;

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

/// Describes what keeps the node with this host name from being ready. Failures between other nodes do not.
pub(super) fn waiting_for(status: &DataPortStatus, hostname: Option<&str>) -> Vec<String> {
    let port = status.port;
    let silent = status.unreached.iter().filter(|pair| Some(&*pair.from) == hostname);
    let silent = silent.map(|pair| &*pair.to);
    let silent = join_names(silent.collect()).map(|names| {
        format!(
            "the data port: {names} does not reply; check that firewalls and the cloud's security rules allow \
             UDP {port} in both directions"
        )
    });
    let unknown = join_names(status.unknown.iter().map(String::as_str).collect()).map(|names| {
        format!("the data port: it is not yet known whether UDP port {port} is reachable on {names}")
    });
    silent.into_iter().chain(unknown).collect()
}
