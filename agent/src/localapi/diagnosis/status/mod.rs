//! Reports the state of this node.

mod data_port;
mod managers;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use overlay_api::model::{Endpoint, Node, NodeId};
use overlay_api::text;
use overlay_api::{
    ApiError, DropCount, EvictedFlows, GossipStatus, ManagerStatus, MeshStatus, OmittedLabels,
    RefusedEndpoints, RoleStatus, SharedName, Status, UnderlayStatus,
};
use overlay_core::cluster::facts::UngrantedEndpoints;
use overlay_core::cluster::intent::{Claim, Intent};
use overlay_core::containers::names;
use overlay_core::datapath::flows::FlowUser;
use overlay_core::datapath::reconcile::mesh::Mesh;
use overlayd_cluster::follower::ManagerLink;
use overlayd_cluster::gossip::{Counters, Snapshot};
use overlayd_cluster::version;
use overlayd_kernel::{clock, firewall};

use self::managers::{majority, waiting_for_managers};
use super::flows;
use crate::diagnosis::doctor;
use crate::error::internal;
use crate::eventloop::Request;
use crate::localapi::Context;
use crate::localapi::cluster::{encryption, first_join};
use crate::node::attachments::Endpoints;
use crate::node::member::description::hostname;
use crate::node::state::{AgentState, LocalState, MemberHandle};

/// The maximum number of nodes or endpoints that one message names.
const MAX_NAMES: usize = 5;

pub(crate) async fn status(context: Context) -> Result<Status, ApiError> {
    context.ask(Request::Refresh).await?;
    let state = context.state();
    let member = state.member.as_ref();
    let (intent, snapshot) = match member {
        Some(member) => (member.intent(), member.snapshot()),
        None => Default::default(),
    };
    let is_up = |node: &NodeId| intent.nodes.contains_key(node) && !snapshot.view.is_restarting(*node);
    let mut waiting_for =
        member.map_or_else(|| vec![first_join::waiting_for(&context)], |it| waiting_for(it, &state));
    let data_port = member.map_or_else(Default::default, |member| {
        let now = [clock::since_boot(), clock::since_epoch()];
        let (port, report) = (context.config.data_port, &state.local.reachability);
        data_port::data_port(port, member.node, report, &intent, &snapshot.view, now)
    });
    let own_name = member.map(|member| intent.hostname(member.node));
    waiting_for.extend(data_port::waiting_for(&data_port, own_name.as_deref()));
    let evicted = flows::run_blocking(&context, |observer| observer.evicted_flows()).await?;
    let too_many = tokio::task::spawn_blocking(firewall::refused_connections).await.map_err(internal)?;
    let remote =
        snapshot.view.endpoints().filter(|(node, _)| Some(*node) != member.map(|member| member.node));
    Ok(Status {
        version: version::current().to_owned(),
        node: member.map(|member| member.node),
        hostname: hostname(&context.config),
        ready: waiting_for.is_empty(),
        waiting_for,
        findings: doctor::findings(&state),
        manager: member.map(|member| {
            let link = member.manager.borrow();
            let cause = link.last_error.clone();
            let majority = majority(&link, clock::unix_seconds());
            ManagerStatus { addr: link.addr, reachable: link.reachable, cause, majority }
        }),
        manager_role: member.and_then(|member| manager_role(member, &intent)),
        intent_version: intent.version,
        level: member.map(|_| intent.level()),
        nodes_alive: snapshot.alive.iter().filter(|node| is_up(node)).count(),
        nodes_total: intent.nodes.len(),
        worker_ports: intent.worker_ports().map(<[_]>::to_vec),
        networks: intent.networks.len(),
        endpoints_local: state.attachments.len(),
        endpoints_total: state.attachments.len() + remote.count(),
        underlay: state.local.underlay.as_ref().map(|underlay| UnderlayStatus {
            device: underlay.device.clone(),
            vtep: underlay.vtep,
            mtu: underlay.mtu,
        }),
        data_port,
        encryption: intent.encryption().into(),
        tunnel: member
            .zip(state.local.tunnel.as_ref())
            .map(|(member, tunnel)| encryption::status(&intent, member.node, tunnel)),
        mesh: mesh(&state.local.mesh),
        docker: overlayd_docker::status().await,
        failures: state.local.failures.clone(),
        drops: drops(&state.local, too_many),
        refused: member.map(|member| refused_endpoints(member, &intent, &snapshot)).unwrap_or_default(),
        shared_names: member
            .map(|member| shared_names(member, &state.attachments, &intent, &snapshot))
            .unwrap_or_default(),
        ignored_labels: state.ignored_labels(&intent),
        unrecovered: member.map(|member| managers::unrecovered(member, &context.store)).unwrap_or_default(),
        omitted_labels: omitted_labels(&intent, &snapshot),
        firewall: state.local.firewall.clone(),
        evicted_flows: evicted_flows(evicted, &state.attachments, &intent),
        gossip: gossip(&snapshot.counters),
    })
}

fn waiting_for(member: &MemberHandle, AgentState { local, .. }: &AgentState) -> Vec<String> {
    let address = member.address.borrow().clone();
    if let Some((cause, hint)) = address.problem() {
        // Everything else follows from it, and its hints would mislead.
        return vec![format!("the underlay: {cause}: {hint}")];
    }
    let mut waiting = Vec::new();
    if let Some(excluded) = member.manager.borrow().excluded {
        waiting.push(format!("a cluster: {excluded}: {}", excluded.hint()));
    }
    if let Some(cause) = &member.role.status().borrow().last_error {
        waiting.push(format!("this node's manager role, which is retried: {cause}"));
    }
    if let Some(cause) = &*member.certificate_error.borrow() {
        waiting.push(format!("this node's certificate, whose renewal is retried: {cause}"));
    }
    match member.intent().nodes.get(&member.node) {
        None => waiting.push("intent: no manager has been reached yet".to_owned()),
        Some(node) if node.version != version::current() => {
            waiting.push(format!("the managers: they still have this node at version {}", node.version));
        }
        Some(node) if node.addr != address.addresses.advertised => {
            let cause = address.refusal.map(|cause| format!(": {cause}")).unwrap_or_default();
            waiting.push(format!("the managers: they still have this node at {}{cause}", node.addr));
        }
        Some(_) => {}
    }
    waiting.extend(waiting_for_managers(&member.manager.borrow()));
    waiting.extend(waiting_for_facts(&member.intent(), &member.snapshot(), &member.manager.borrow()));
    if local.shuts_down {
        waiting.push("the host's shutdown; to call it off, restart the agent".to_owned());
    }
    if local.underlay.is_none() {
        let cause = local.underlay_error.as_deref().unwrap_or("the agent has not looked for it yet");
        waiting.push(format!("the underlay: {cause}"));
    }
    waiting.extend(
        local.failures.iter().map(|failure| format!("the kernel: {}: {}", failure.action, failure.cause)),
    );
    waiting
}

/// Describes the facts that this node needs before it is ready. The manager that this node follows must be alive, even
/// if gossip has not heard of it.
fn waiting_for_facts(intent: &Intent, snapshot: &Snapshot, link: &ManagerLink) -> Option<String> {
    let is_followed = |node: &Node| link.reachable && SocketAddr::new(node.addr, node.api_port) == link.addr;
    let is_needed = |node: &Node| {
        // After a while, gossip takes nodes that it has not heard of for dead, and their facts are no longer needed.
        !snapshot.synced && (!snapshot.settled || snapshot.alive.contains(&node.id)) || is_followed(node)
    };
    let missing = snapshot.missing.iter().filter_map(|node| intent.nodes.get(node));
    match join_names(missing.filter(|node| is_needed(node)).map(|node| &*node.hostname).collect()) {
        Some(names) => Some(format!(
            "facts: none have arrived from {names}; check that gossip can reach these nodes over UDP and TCP"
        )),
        None => (!snapshot.synced).then(|| "facts: no peer has sent its full state yet".to_owned()),
    }
}

/// Joins names for a message, or returns `None` if there are none.
fn join_names(mut names: Vec<&str>) -> Option<String> {
    names.sort_unstable();
    (!names.is_empty()).then(|| text::list(&names, MAX_NAMES))
}

/// Describes the names that two nodes have given away at the same moment.
fn shared_names(
    member: &MemberHandle,
    attachments: &Endpoints,
    intent: &Intent,
    snapshot: &Snapshot,
) -> Vec<SharedName> {
    let endpoints = snapshot.view.endpoints_with(member.node, attachments);
    let describe = |shared: names::SharedName| {
        let network = &intent.networks.get(&shared.network)?.name;
        let hostnames = shared.nodes.into_iter().map(|node| intent.hostname(node)).collect();
        Some(SharedName { name: format!("{network}/{}", shared.name), hostnames })
    };
    names::shared_names(endpoints).into_iter().filter_map(describe).collect()
}

fn omitted_labels(intent: &Intent, snapshot: &Snapshot) -> Vec<OmittedLabels> {
    let describe = |(node, endpoint): (NodeId, &Endpoint)| {
        let bytes = endpoint.container_info.as_ref()?.omitted_label_bytes?;
        let endpoint = format!("{}/{}", intent.networks.get(&endpoint.network)?.name, endpoint.name);
        Some(OmittedLabels { endpoint, hostname: intent.hostname(node), bytes })
    };
    snapshot.view.endpoints().filter_map(describe).collect()
}

/// Describes the nodes that announce endpoints with claims that they were not granted.
fn refused_endpoints(member: &MemberHandle, intent: &Intent, snapshot: &Snapshot) -> Vec<RefusedEndpoints> {
    let row = |(node, UngrantedEndpoints { endpoint, claim, endpoints }): (NodeId, UngrantedEndpoints)| {
        // An endpoint whose network was removed is about to be detached.
        let network = intent.networks.get(&endpoint.network)?;
        let mut others = snapshot.view.endpoints().filter(|(owner, _)| *owner != node);
        let holder = others.find(|(_, other)| claim.is_made_by(network.id, other));
        let granted_to = |address| Some(intent.hostname(intent.block_of(network.id, address)?.node));
        Some(RefusedEndpoints {
            hostname: intent.hostname(node),
            endpoints,
            endpoint: format!("{}/{}", network.name, endpoint.name),
            claim: claim.to_string(),
            holder: match (holder, claim) {
                (Some((owner, other)), _) => {
                    Some(format!("{}/{} on {}", network.name, other.name, intent.hostname(owner)))
                }
                (None, Claim::Address(address)) => granted_to(address),
                (None, Claim::Mac(mac)) => granted_to(mac.link_local().into()),
                (None, Claim::Id(_)) => None,
            },
        })
    };
    member.facts.ungranted_endpoints().into_iter().filter_map(row).collect()
}

/// Returns the state of the manager role, or `None` for a worker.
fn manager_role(member: &MemberHandle, intent: &Intent) -> Option<RoleStatus> {
    let status = member.role.status().borrow().clone();
    let is_manager = intent.is_manager(member.node);
    (is_manager || status.running || status.last_error.is_some()).then(|| RoleStatus {
        running: status.running,
        leader: status.leader.map(|leader| intent.hostname(leader)),
        error: status.last_error,
    })
}

fn mesh(mesh: &Mesh) -> Option<MeshStatus> {
    match mesh {
        Mesh::Idle => None,
        Mesh::Xdp { why } => Some(MeshStatus { hook: "xdp".to_owned(), why: why.clone() }),
        Mesh::Tc { why } => Some(MeshStatus { hook: "tc".to_owned(), why: why.clone() }),
    }
}

fn drops(local: &LocalState, too_many_connections: u64) -> BTreeMap<String, DropCount> {
    let meaning = "An endpoint opened so many connections to the host and the outside that it would fill the host's connection \
                   table; let its program keep connections open, or raise `nf_conntrack_max`.";
    let too_many = DropCount { packets: too_many_connections, meaning: meaning.to_owned() };
    let too_many = (too_many_connections > 0).then(|| ("too_many_connections".to_owned(), too_many));
    let count = |(reason, packets): (&overlay_abi::DropReason, &u64)| {
        (reason.name().to_owned(), DropCount { packets: *packets, meaning: reason.meaning().to_owned() })
    };
    local.drops.iter().map(count).chain(too_many).collect()
}

fn evicted_flows(
    evicted: BTreeMap<FlowUser, u64>,
    attachments: &Endpoints,
    intent: &Intent,
) -> Vec<EvictedFlows> {
    let name = |vni, mac| {
        let network = intent.networks.values().find(|network| network.vni == vni)?;
        let mut endpoints = attachments.values().map(|attachment| &attachment.endpoint);
        let endpoint = endpoints.find(|endpoint| endpoint.network == network.id && endpoint.mac == mac)?;
        Some(format!("{}/{}", network.name, endpoint.name))
    };
    let describe = |(user, flows)| {
        let user = match user {
            FlowUser::Anybody => "senders to published ports".to_owned(),
            FlowUser::Clients => "clients with a connection to a backend on this node".to_owned(),
            FlowUser::Endpoint(vni, mac) => name(vni, mac)?,
        };
        Some(EvictedFlows { user, flows })
    };
    evicted.into_iter().filter_map(describe).collect()
}

fn gossip(counters: &Counters) -> GossipStatus {
    let refused = counters.refused().into_iter().filter(|(_, packets, _)| *packets > 0);
    let count = |(reason, packets, meaning): (&str, u64, &str)| {
        (reason.to_owned(), DropCount { packets, meaning: meaning.to_owned() })
    };
    GossipStatus {
        refused: refused.map(count).collect(),
        pushes_sent: counters.pushes_sent,
        pushes_received: counters.pushes_received,
        pulls_sent: counters.pulls_sent,
        pulls_answered: counters.pulls_answered,
        syncs: counters.syncs,
        syncs_failed: counters.syncs_failed,
        syncs_served: counters.syncs_served,
    }
}

#[cfg(test)]
mod tests;
