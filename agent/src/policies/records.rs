//! Collects what the nodes have recorded of the connections of their containers.

use overlay_api::Connections;
use overlay_api::model::Selector;
use overlay_api::text::list;
use overlay_core::cluster::model::Node;
use overlay_core::policies::{ConnectionReport, merge, odd_name_warnings};
use overlayd_cluster::peers::table::CONNECTION_RECORDS;
use overlayd_cluster::peers::wire::ConnectionRecordsRequest;
use overlayd_kernel::clock;

use crate::node::state::MemberHandle;

/// How many nodes a warning names.
const MAX_NAMED: usize = 5;

/// The connections of the containers that a selector matches.
pub(crate) async fn connections(member: &MemberHandle, selector: &Selector) -> Connections {
    let (reports, warnings) = reports(member, selector).await;
    let mut connections = Connections::default();
    connections.connections = merge(&reports, clock::unix_seconds());
    connections.warnings = warnings.into_iter().chain(odd_name_warnings(&reports)).collect();
    connections
}

/// The records of the nodes that this one may ask, and what they lack.
pub(crate) async fn reports(
    member: &MemberHandle,
    selector: &Selector,
) -> (Vec<ConnectionReport>, Vec<String>) {
    let intent = member.intent();
    let mut warnings = Vec::new();
    let mut nodes = Vec::from_iter(intent.nodes.values().filter(|_| !intent.policies.is_empty()).cloned());
    if !intent.is_manager(member.node) && nodes.len() > 1 {
        nodes.retain(|node| node.id == member.node);
        warnings.push(
            "these are only the connections of this node's containers; a manager has those of all nodes"
                .to_owned(),
        );
    }
    let answers = member
        .peers
        .ask_each(nodes, CONNECTION_RECORDS, &ConnectionRecordsRequest { selector: selector.clone() })
        .await;
    let mut reports = Vec::new();
    let mut silent = Vec::new();
    for (Node { hostname, .. }, answer) in answers {
        match answer {
            Ok(report) => reports.push(report),
            Err(cause) => silent.push(format!("{hostname} ({cause})")),
        }
    }
    if !silent.is_empty() {
        warnings.push(format!("the connections on {} are missing", list(&silent, MAX_NAMED)));
    }
    let lost = reports.iter().map(|report| report.lost).fold(0, u64::saturating_add);
    if lost > 0 {
        warnings.push(format!("{lost} connections are missing: there were too many kinds, or an end had gone before it was named"));
    }
    (reports, warnings)
}
