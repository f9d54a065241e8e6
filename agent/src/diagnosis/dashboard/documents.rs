//! The JSON that the page loads. It is no API: only the page of the same build reads it, as `page/types.js` describes it. Each
//! field is chosen here, so that labels and other secrets stay out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use overlay_api::model::NodeId;
use overlay_api::{
    ApiError, BackendRow, EncryptionState, EndpointRow, FloatingRow, NodeConnections, NodeRow,
};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Network, Service};
use overlay_core::datapath::traffic;
use overlay_core::diagnosis::dashboard::{Path, STEP, STEPS, Sums};
use overlay_core::{addresses, projects, spares};
use overlayd_cluster::version;
use overlayd_kernel::clock;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::reading::{self, subnets};
use super::sources::Sources;
use crate::diagnosis::{doctor, metrics};
use crate::error::internal;
use crate::node::member::description::hostname;

/// The most rows in each table of connections.
const MAX_ROWS: usize = 200;

/// A document that is made from the agent's state on request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Document {
    Metrics,
    /// Findings, nodes, networks and services.
    Overview,
    /// The matrix of paths.
    Paths,
    /// All endpoints, for the search.
    Endpoints,
    /// The findings and changes of the last day.
    Journal,
}

impl Document {
    pub(super) async fn make(self, sources: Arc<Sources>) -> Result<Vec<u8>, ApiError> {
        let made = match self {
            Self::Metrics => {
                let status = sources.views.status().await?;
                spawn_blocking(move || Ok(metrics::encode(&reading::take(&sources, &status)?)?.into_bytes()))
            }
            Self::Overview => {
                sources.ask_nodes().await;
                spawn_blocking(move || overview(&sources))
            }
            Self::Paths => spawn_blocking(move || paths(&sources)),
            Self::Endpoints => spawn_blocking(move || endpoints(&sources)),
            Self::Journal => spawn_blocking(move || Ok(serde_json::to_vec(&sources.journal.read())?)),
        };
        made.await.map_err(internal)?.map_err(internal)
    }
}

fn overview(sources: &Sources) -> Result<Vec<u8>> {
    let state = sources.state();
    let member = state.member.as_ref();
    let intent = member.map(|member| member.intent()).unwrap_or_default();
    let rows = member.map(|member| sources.views.endpoints(member)).unwrap_or_default();
    let nodes = member.map(|member| sources.views.nodes(member)).unwrap_or_default();
    let survey = sources.survey();
    let sums = survey.sums(clock::since_boot());
    let node = |row: &NodeRow| {
        json!({
            "id": row.id, "name": intent.unique_name(row.id), "address": row.addr, "version": row.version, "status": row.status,
            "availability": row.availability, "manager": row.manager.is_some(), "unknown": survey.current(row.id).err(),
            "nat": intent.nodes.get(&row.id).is_some_and(|node| node.nat().is_some()),
        })
    };
    let counted =
        nodes.iter().filter_map(|row| Some((row.id, &survey.current(row.id).ok()?.traffic.of_node)));
    let connections = connections(&intent, counted);
    let nodes: Vec<_> = nodes.iter().map(node).collect();
    drop(survey);
    let mut networks: Vec<_> = intent.networks.values().collect();
    networks.sort_by_key(|network| &network.name);
    let mut services: Vec<_> = intent.services.values().collect();
    services.sort_by_key(|service| &service.name);
    let snapshot = member.map(|member| member.snapshot()).unwrap_or_default();
    let outlooks = spares::outlooks(&intent, &snapshot.view);
    let wanted = projects::wanted_backends(&intent, clock::unix_seconds());
    let service = |service: &Service| {
        let backends = sources.views.backends(&intent, &snapshot.view, &rows, service);
        let backends: Vec<_> = backends.iter().map(|row| backend(service, row, &sums)).collect();
        let mut shown = self::service(&intent, service, &backends, &sums);
        shown["outlook"] = json!(outlooks.get(&service.name));
        shown["wanted"] = json!(wanted.get(&service.name));
        shown
    };
    Ok(serde_json::to_vec(&json!({
        "node": hostname(&sources.config),
        "version": version::current(),
        "encryption": EncryptionState::from(intent.encryption()),
        "findings": doctor::assess(&sources.config, &sources.store, &state).findings,
        "nodes": nodes,
        "networks": networks.into_iter().map(|it| network(&intent, &rows, it)).collect::<Vec<_>>(),
        "services": services.into_iter().map(service).collect::<Vec<_>>(),
        "connections": connections,
        "addresses": Vec::from_iter(intent.floating.values().map(|it| floating(&addresses::overview(it, &intent, &snapshot.view)))),
        "history": { "seconds": STEP.as_secs(), "steps": STEPS, "known": sums.steps },
    }))?)
}

fn floating(FloatingRow { address, nodes, reason, moved_at, .. }: &FloatingRow) -> Value {
    let moved = reason
        .zip(*moved_at)
        .map(|(reason, at)| json!({"reason": reason, "seconds": clock::unix_seconds().saturating_sub(at)}));
    json!({"name": address.name, "ips": address.ips, "announce": address.announce, "nodes": nodes, "move": moved})
}

/// The ways into and out of the nodes, and the endpoints with drops. Those with the most failures come first.
fn connections<'a>(intent: &Intent, nodes: impl Iterator<Item = (NodeId, &'a NodeConnections)>) -> Value {
    let mut ways = Vec::new();
    let mut drops = Vec::new();
    for (node, counted) in nodes {
        let ingress =
            counted.ingress.iter().filter_map(|(id, it)| Some((Some(&intent.services.get(id)?.name), it)));
        let all = ingress.chain([(None, &counted.outside)]).filter(|(_, outcomes)| outcomes.attempts > 0);
        ways.extend(all.map(|(service, outcomes)| (node, service, outcomes)));
        drops.extend(counted.drops.iter().map(|(endpoint, reasons)| (node, endpoint, reasons)));
    }
    ways.sort_by_key(|(.., it)| Reverse((it.unanswered.saturating_add(it.refused), it.attempts)));
    drops.sort_by_key(|(.., reasons)| Reverse(reasons.values().max()));
    let ways = ways.iter().take(MAX_ROWS).map(|(node, service, outcomes)| {
        json!({ "node": intent.unique_name(*node), "service": service, "outcomes": outcomes })
    });
    let drops = drops.iter().take(MAX_ROWS).map(|(node, endpoint, reasons)| {
        json!({ "node": intent.unique_name(*node), "endpoint": endpoint, "reasons": reasons })
    });
    json!({ "ways": ways.collect::<Vec<_>>(), "drops": drops.collect::<Vec<_>>() })
}

fn network(intent: &Intent, rows: &[EndpointRow], network: &Network) -> Value {
    let mut endpoints = BTreeMap::<_, usize>::new();
    for row in rows.iter().filter(|row| row.endpoint.network == network.id) {
        *endpoints.entry(row.node.to_string()).or_default() += 1;
    }
    let subnets =
        subnets(intent, rows, network).map(|it| json!({ "net": it.net, "used": it.used, "size": it.size }));
    json!({ "name": network.name, "subnets": subnets.collect::<Vec<_>>(), "endpoints": endpoints })
}

fn service(intent: &Intent, service: &Service, backends: &[Value], sums: &Sums) -> Value {
    let networks = service.networks.iter().filter_map(|id| Some(&intent.networks.get(id)?.name));
    let ports = service
        .publish
        .iter()
        .map(|port| format!("{}→{}/{}", port.published(), port.targets(), port.protocol()));
    json!({
        "name": service.name,
        "networks": networks.collect::<Vec<_>>(),
        "addresses": service.vips.iter().map(|vip| vip.address).collect::<Vec<_>>(),
        "ports": ports.collect::<Vec<_>>(),
        "backends": backends,
        "drops": sums.traffic.drops_of(service.id),
        "rates": sums.services.get(&service.id).map_or(&[][..], |rates| &rates[..sums.steps]),
    })
}

fn backend(service: &Service, row: &BackendRow, sums: &Sums) -> Value {
    let counts = traffic::sum(&sums.traffic.backends, service.id, row);
    let rate = traffic::sum(&sums.backends, service.id, row);
    let open = traffic::open(&sums.open, service.id, row);
    let addresses = row.addresses.iter().chain(row.other_endpoints.iter().flat_map(|other| &other.addresses));
    json!({
        "name": row.name, "node": row.hostname, "addresses": addresses.collect::<Vec<_>>(), "weight": row.weight,
        "state": row.state, "health": row.health, "standby": row.standby, "open": open, "rate": rate,
        "flows": counts.flows, "bytes": counts.bytes, "outcomes": traffic::sum(&sums.traffic.served, service.id, row),
    })
}

/// The paths from each node to each node, in the order of `nodes`.
#[derive(Serialize)]
struct Matrix {
    nodes: Vec<String>,
    /// A node that has not reported has no row.
    rows: Vec<Option<Vec<Option<Path>>>>,
}

fn paths(sources: &Sources) -> Result<Vec<u8>> {
    let intent = sources.member().map(|member| member.intent()).unwrap_or_default();
    let mut nodes: Vec<_> =
        intent.nodes.values().map(|node| (intent.unique_name(node.id), node.id)).collect();
    nodes.sort_unstable();
    let (nodes, ids): (_, Vec<NodeId>) = nodes.into_iter().unzip();
    let survey = sources.survey();
    let row = |from: &NodeId| {
        let report = survey.current(*from).ok()?;
        Some(ids.iter().map(|to| report.paths.get(to).copied()).collect())
    };
    let rows = ids.iter().map(row).collect();
    drop(survey);
    Ok(serde_json::to_vec(&Matrix { nodes, rows })?)
}

fn endpoints(sources: &Sources) -> Result<Vec<u8>> {
    let rows = sources.member().map(|member| sources.views.endpoints(&member)).unwrap_or_default();
    let endpoint = |EndpointRow { endpoint, network_name, hostname, .. }: &EndpointRow| {
        let aliases = endpoint.aliases.iter().map(|alias| alias.as_str()).chain(endpoint.dns_names());
        json!({
            "name": endpoint.name, "aliases": aliases.collect::<Vec<_>>(), "network": network_name, "node": hostname,
            "addresses": endpoint.addresses().collect::<Vec<_>>(), "mac": endpoint.mac,
        })
    };
    Ok(serde_json::to_vec(&rows.iter().map(endpoint).collect::<Vec<_>>())?)
}
