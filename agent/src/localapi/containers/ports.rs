//! Checks whether the ports that a service publishes are free on the nodes.

use std::collections::BTreeSet;

use overlay_api::model::{NodeId, Publish, PublishMode};
use overlay_api::{ApiError, EndpointAttach, ErrorCode};
use overlay_core::cluster::awaited::by_cause;
use overlay_core::cluster::facts::Presence;
use overlay_core::cluster::model::Node;
use overlayd_cluster::peers::table::PORTS_IN_USE;
use overlayd_cluster::peers::{PortInUse, bound_ports, ports_in_use};

use crate::error::internal;
use crate::node::state::MemberHandle;

/// The programs of Podman. It keeps sockets on the ports of its containers, so that nobody else takes them.
const PODMAN: [&str; 3] = ["podman", "conmon", "netavark"];

/// The labels of endpoints that Podman attaches, by its own plugins or by those of CNI.
const OF_PODMAN: [&str; 2] = ["podman.container", "cni.container"];

/// Refuses ingress ports that a process or a NAT rule uses on a live node. Returns warnings for the nodes that could not be asked.
/// Ports in host mode are checked later, when a backend is attached.
pub(crate) async fn check_ingress_ports(
    member: &MemberHandle,
    publish: &[Publish],
) -> Result<Vec<String>, ApiError> {
    let ports = ports(publish, PublishMode::Ingress);
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    // A spare opens the ports of a lost node, which gossip may still take for alive. It must not wait for that node's answer.
    let snapshot = member.snapshot();
    let alive = snapshot.alive.iter().filter(|node| snapshot.view.presence(**node) != Presence::Lost);
    let alive: BTreeSet<NodeId> = alive.copied().collect();
    let (this_node, others): (Vec<Node>, Vec<Node>) =
        member.intent().nodes.values().cloned().partition(|node| node.id == member.node);
    let (asked, down): (Vec<Node>, Vec<Node>) = others.into_iter().partition(|node| alive.contains(&node.id));
    let (own, answers) =
        tokio::join!(used_on_this_node(ports.clone()), member.peers.ask_each(asked, PORTS_IN_USE, &ports));
    if let (Some(node), Some(held)) = (this_node.first(), own?.first()) {
        return Err(port_in_use(held, &node.hostname));
    }
    let mut warnings = Vec::new();
    for (node, answer) in answers {
        match answer {
            Ok(held) => {
                if let Some(held) = held.first() {
                    return Err(port_in_use(held, &node.hostname));
                }
            }
            Err(cause) => warnings.push(format!(
                "the node {} could not be asked whether the ports are free there: {cause}",
                node.hostname
            )),
        }
    }
    let down = by_cause(down.iter().map(|node| (node.hostname.as_str(), "is down")));
    for (nodes, state) in down {
        warnings.push(format!("{nodes} {state} and was not asked whether the ports are free there"));
    }
    Ok(warnings)
}

/// Refuses a backend on this node if a process already uses one of these ports that is published in host mode.
pub(crate) async fn check_host_ports(member: &MemberHandle, publish: &[Publish]) -> Result<(), ApiError> {
    let ports = ports(publish, PublishMode::Host);
    match used_on_this_node(ports).await?.first() {
        Some(held) => Err(port_in_use(held, &member.intent().hostname(member.node))),
        None => Ok(()),
    }
}

/// Refuses an endpoint if a process already uses one of the ports that shall lead to the endpoint.
pub(crate) async fn check_ports_of_endpoint(
    member: &MemberHandle,
    request: &EndpointAttach,
) -> Result<(), ApiError> {
    let by_podman = OF_PODMAN.iter().any(|label| request.labels.contains_key(*label));
    let is_kept = |held: &&PortInUse| {
        by_podman && held.program.as_deref().is_some_and(|program| PODMAN.contains(&program))
    };
    // NAT rules do not count: a runtime gives the same ports to each network of the container.
    let ports = request.publish.clone();
    let bound = tokio::task::spawn_blocking(move || bound_ports(&ports)).await.map_err(internal)?;
    match bound.iter().find(|held| !is_kept(held)) {
        Some(held) => Err(port_in_use(held, &member.intent().hostname(member.node))),
        None => Ok(()),
    }
}

fn ports(publish: &[Publish], mode: PublishMode) -> Vec<Publish> {
    publish.iter().copied().filter(|publish| publish.mode() == mode).collect()
}

async fn used_on_this_node(ports: Vec<Publish>) -> Result<Vec<PortInUse>, ApiError> {
    tokio::task::spawn_blocking(move || ports_in_use(&ports)).await.map_err(internal)
}

fn port_in_use(held: &PortInUse, hostname: &str) -> ApiError {
    let PortInUse { protocol, port, holder, .. } = held;
    let error = format!("{} port {port} is in use by {holder} on the node {hostname}", protocol.upper());
    ApiError::new(ErrorCode::Conflict, error).hint(
        "publish another port, or stop the process, the container, the hostPort or the NodePort that has it",
    )
}
