//! Reads what the metrics show. It asks no other node, so a scrape of all nodes counts nothing twice.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use overlay_abi::DropReason;
use overlay_api::model::HealthState;
use overlay_api::{BackendRow, BackendState, EncryptionState, EndpointRow, Majority, Status};
use overlay_core::addresses::overview;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Network, Node, Service};
use overlay_core::datapath::flows::FlowCount;
use overlay_core::datapath::traffic::{self, Traffic};
use overlay_core::projects::wanted_backends;
use overlayd_cluster::identity;
use overlayd_kernel::{clock, repairs};

use super::sources::Sources;
use crate::containers::gateway::counters;
use crate::diagnosis::doctor;
use crate::diagnosis::metrics::{BackendReading, Managers, Reading, ServiceReading, SubnetReading};
use crate::node::state::MemberHandle;

pub(super) fn take(sources: &Sources, status: &Status) -> Result<Reading> {
    let Sources { config, connections, views, meter, .. } = sources;
    let observer = connections.observer();
    let state = sources.state();
    let flows = meter.flows()?;
    // A counter that appears with its first packet would hide that packet from `rate()`.
    let mut drops: std::collections::BTreeMap<_, _> =
        DropReason::ALL.iter().map(|reason| (reason.name().to_owned(), 0)).collect();
    drops.extend(status.drops.iter().map(|(reason, count)| (reason.clone(), count.packets)));
    let mut reading = Reading {
        node: status.hostname.clone(),
        version: status.version.clone(),
        ready: status.ready,
        is_encrypted: status.encryption == EncryptionState::On,
        nodes: status.nodes_total,
        nodes_alive: status.nodes_alive,
        endpoints: status.endpoints_local,
        findings: status.findings.clone(),
        paths: doctor::paths(&state).into_values().collect(),
        drops,
        dns: counters::read().collect(),
        maps: observer.usage(flows.live, config.max_flows)?,
        repairs: repairs::count(),
        evicted_flows: observer.evicted_total()?,
        removed_flows: observer.removed_flows()?,
        shortages: observer.shortages()?,
        cache: observer.cache_lookups()?,
        ..Reading::default()
    };
    let Some(member) = &state.member else { return Ok(reading) };
    let intent = member.intent();
    let rows = views.endpoints(member);
    let traffic = connections.traffic()?;
    reading.outside = traffic.of_node.outside;
    reading.endpoint_drops = traffic.of_node.drops.clone();
    for service in intent.services.values() {
        for (ban, packets) in traffic.bans_of(service.id, &state.local.bans) {
            reading
                .ban_drops
                .push(([service.name.to_string(), ban.target.to_string(), ban.author.clone()], packets));
        }
    }
    let view = Arc::clone(&member.snapshot().view);
    reading.floating = intent.floating.values().map(|it| overview(it, &intent, &view)).collect();
    let wanted = wanted_backends(&intent, clock::unix_seconds());
    reading.services = intent
        .services
        .values()
        .map(|it| {
            service(
                it,
                views.backends(&intent, &view, &rows, it),
                wanted.get(&it.name).copied(),
                &traffic,
                &flows,
            )
        })
        .collect();
    reading.subnets = intent.networks.values().flat_map(|network| subnets(&intent, &rows, network)).collect();
    if let Some(tunnel) = &state.local.tunnel {
        let handshake = |node: &Node| {
            let peer = tunnel.wireguard.peers.get(&node.tunnel.as_ref()?.key)?;
            Some((node.hostname.clone(), peer.handshake?.as_secs()))
        };
        reading.handshakes = intent.nodes.values().filter_map(handshake).collect();
    }
    reading.managers = Some(managers(member, status));
    let ca = intent.cluster.as_ref().and_then(|cluster| identity::end_of(&cluster.ca_cert));
    let ends = [("node", Some(member.peers.certificate_end())), ("ca", ca)].into_iter();
    reading.certificates =
        ends.filter_map(|(of, end)| Some((of, end?.duration_since(UNIX_EPOCH).ok()?.as_secs()))).collect();
    Ok(reading)
}

fn service(
    service: &Service,
    backends: Vec<BackendRow>,
    wanted: Option<usize>,
    traffic: &Traffic,
    flows: &FlowCount,
) -> ServiceReading {
    let backend = |row: BackendRow| BackendReading {
        counts: traffic::sum(&traffic.backends, service.id, &row),
        open: traffic::open(&flows.open, service.id, &row),
        outcomes: traffic::sum(&traffic.served, service.id, &row),
        is_ejected: row.is_ejected(),
        state: counted_state(&row),
        name: row.name.to_string(),
        node: row.hostname,
    };
    let is_idle = wanted == Some(0) && backends.iter().all(|row| row.state != BackendState::Active);
    let backends = backends.into_iter().map(backend).collect();
    let ingress = traffic.of_node.ingress.get(&service.id).copied();
    ServiceReading {
        name: service.name.to_string(),
        backends,
        is_idle,
        ingress,
        drops: traffic.drops_of(service.id),
    }
}

/// Returns a backend's state for the metrics. Alerts must see a backend that answers nobody, also while it is ejected, or gets
/// clients for lack of a better one.
fn counted_state(row: &BackendRow) -> BackendState {
    let fails_checks = row.health.as_ref().is_some_and(|health| health.state == HealthState::Unhealthy);
    match row.state {
        BackendState::Active if fails_checks || row.is_ejected() => BackendState::Unhealthy,
        state => state,
    }
}

/// How many addresses the endpoints and services have in each subnet of a network.
pub(super) fn subnets(
    intent: &Intent,
    rows: &[EndpointRow],
    network: &Network,
) -> impl Iterator<Item = SubnetReading> {
    network.subnets.iter().map(move |subnet| {
        let endpoints =
            rows.iter().map(|row| &row.endpoint).filter(|endpoint| endpoint.network == network.id);
        let vips = intent
            .services
            .values()
            .flat_map(|service| &service.vips)
            .filter(|vip| vip.network == network.id);
        let addresses =
            endpoints.flat_map(|endpoint| endpoint.addresses()).chain(vips.map(|vip| vip.address));
        // Nobody gets the first address, the gateway's, or IPv4's broadcast address.
        let reserved = if subnet.gateway.is_ipv4() { 3.0 } else { 2.0 };
        SubnetReading {
            network: network.name.to_string(),
            net: subnet.net,
            used: addresses.filter(|address| subnet.net.contains(address)).count(),
            size: f64::from(subnet.net.max_prefix_len() - subnet.net.prefix_len()).exp2() - reserved,
        }
    })
}

fn managers(member: &MemberHandle, status: &Status) -> Managers {
    let raft = member.role.status().borrow().clone();
    Managers {
        reachable: status.manager.as_ref().is_some_and(|manager| manager.reachable),
        majority: status.manager.as_ref().map_or(Majority::Unknown, |manager| manager.majority),
        intent_version: status.intent_version,
        raft: raft.running.then(|| (raft.leader == Some(member.node), raft.term, raft.voters.len())),
    }
}
