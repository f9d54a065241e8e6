//! Reports the state and the counters of this node. What is wrong comes from [`doctor::assess`].

mod data_port;

use std::collections::BTreeMap;

use overlay_api::model::NodeId;
use overlay_api::{
    ApiError, DataPortStatus, DropCount, EvictedFlows, GossipStatus, Majority, ManagerStatus, MeshStatus,
    RoleStatus, Status, StatusReport, UnderlayStatus,
};
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::direct_routing;
use overlay_core::datapath::flows::FlowUser;
use overlay_core::datapath::reconcile::mesh::Mesh;
use overlay_core::diagnosis::doctor::{AgentObservation, FactsProgress, Progress};
use overlayd_cluster::follower::{self, ManagerLink};
use overlayd_cluster::gossip::Counters;
use overlayd_cluster::version;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{clock, firewall};
use tracing::debug;

use super::flows;
use crate::diagnosis::TOO_MANY_CONNECTIONS;
use crate::diagnosis::doctor::{self, Assessment};
use crate::error::internal;
use crate::eventloop::Request;
use crate::localapi::Context;
use crate::localapi::cluster::{encryption, first_join};
use crate::node::attachments::Endpoints;
use crate::node::member::description::hostname;
use crate::node::state::{LocalState, MemberHandle};

pub(crate) async fn report(context: Context) -> Result<StatusReport, ApiError> {
    let mut report = StatusReport::from(status(context.clone()).await?);
    if let Some(underlay) = &context.state().local.underlay {
        match async { Netlink::open()?.cards(underlay.devices_with_vxlan()).await }.await {
            Ok(cards) => report.cards = cards,
            Err(error) => debug!("cannot read the NICs: {error:#}"),
        }
        let is_in_user_space = underlay.is_vpn() && underlay.kind.as_deref() == Some("tun");
        report.user_space_vpn = is_in_user_space.then(|| underlay.device.clone());
    }
    if let Some(member) = context.state().member.as_ref().filter(|_| context.config.direct_routing) {
        let results = flows::run_blocking(&context, |observer| observer.probe_results()).await?;
        let view = &member.snapshot().view;
        report.ways = Some(direct_routing::ways(&member.intent(), view, member.node, &results));
    }
    Ok(report)
}

pub(crate) async fn status(context: Context) -> Result<Status, ApiError> {
    context.ask(Request::Refresh).await?;
    let state = context.state();
    let member = state.member.as_ref();
    let (intent, snapshot) = match member {
        Some(member) => (member.intent(), member.snapshot()),
        None => Default::default(),
    };
    let is_up = |node: &NodeId| intent.nodes.contains_key(node) && !snapshot.view.is_restarting(*node);
    let data_port = member.map_or_else(Default::default, |member| {
        let now = [clock::since_boot(), clock::since_epoch()];
        let port = context.config.data_port;
        let report = &state.local.reachability;
        data_port::data_port(port, member.node, report, &intent, &snapshot.view, now)
    });
    let Assessment { agent, announced, findings } = doctor::assess(&context.config, &context.store, &state);
    let waiting_for = match member {
        Some(member) => waiting_for(member, &state.local, &agent, &data_port),
        None => vec![first_join::waiting_for(&context)],
    };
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
        findings,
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
        failures: agent.failures,
        drops: drops(&state.local, too_many),
        refused: announced.refused,
        shared_names: announced.shared_names,
        ignored_labels: agent.ignored_labels,
        unrecovered: agent.unrecovered,
        omitted_labels: announced.omitted_labels,
        firewall: agent.firewall,
        evicted_flows: evicted_flows(evicted, &state.attachments, &intent),
        gossip: gossip(&snapshot.counters),
    })
}

fn waiting_for(
    member: &MemberHandle,
    local: &LocalState,
    agent: &AgentObservation,
    data_port: &DataPortStatus,
) -> Vec<String> {
    let address = member.address.borrow().clone();
    let snapshot = member.snapshot();
    let ManagerLink { addr, reachable, .. } = *member.manager.borrow();
    let progress = Progress {
        me: member.node,
        intent: &member.intent(),
        version: version::current(),
        advertised: address.addresses.advertised,
        refusal: address.refusal.as_deref(),
        facts: FactsProgress {
            missing: &snapshot.missing,
            alive: &snapshot.alive,
            is_synced: snapshot.synced,
            is_settled: snapshot.settled,
            followed: reachable.then_some(addr),
        },
        has_underlay: local.underlay.is_some(),
        shuts_down: local.shuts_down,
        lacks_a_list: local.bans.lacks_a_list,
        has_session: local.tunnel.as_ref().is_some_and(|tunnel| {
            tunnel.wireguard.peers.values().any(|peer| peer.has_session(clock::since_epoch()))
        }),
        data_port,
    };
    progress.waiting_for(agent)
}

/// The followed manager reports whether a majority of the managers answers. If it reported a lost majority before the connection
/// was lost, the result stays "lost".
fn majority(link: &ManagerLink, now: u64) -> Majority {
    match link.majority {
        follower::Majority::Lost { since, .. } => {
            Majority::Lost { seconds: now.saturating_sub(since).try_into().unwrap_or(u32::MAX) }
        }
        follower::Majority::Answers if link.reachable => Majority::Answers,
        follower::Majority::Answers | follower::Majority::Unknown => Majority::Unknown,
    }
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
    let (name, meaning) = TOO_MANY_CONNECTIONS;
    let too_many = DropCount { packets: too_many_connections, meaning: meaning.to_owned() };
    let too_many = (too_many_connections > 0).then(|| (name.to_owned(), too_many));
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
