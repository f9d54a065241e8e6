//! Adds up the counters of services from all live nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_abi::DropReason;
use overlay_api::model::Ban;
use overlay_api::text::list;
use overlay_api::{
    ApiError, BackendRow, BackendStats, ConnectionStats, DropCount, ServiceStats, Stats, UnconfirmedNode,
};
use overlay_core::bans::{BANNED, BanTables};
use overlay_core::cluster::model::{Node, Service};
use overlay_core::datapath::traffic::{self, Traffic};
use overlayd_cluster::peers::PeerError;
use overlayd_cluster::peers::table::TRAFFIC;

use super::flows;
use crate::localapi::containers::endpoints;
use crate::localapi::services::{backends, manage};
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

const MAX_NAMED_BANS: usize = 3;

pub(crate) async fn all(context: Context) -> Result<Stats, ApiError> {
    let member = context.member()?;
    let mut services: Vec<_> = member.intent().services.values().cloned().collect();
    services.sort_by(|one, other| one.name.cmp(&other.name));
    sum(&context, &member, &services).await
}

pub(crate) async fn one(context: Context, reference: String) -> Result<Stats, ApiError> {
    let member = context.member()?;
    let service =
        consistency::find_local_first(&member, |intent| intent.service(&reference).cloned()).await?;
    sum(&context, &member, &[service]).await
}

pub(crate) async fn connections(context: Context) -> Result<ConnectionStats, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let mut stats = ConnectionStats::default();
    let mut sum = Traffic::default();
    for (node, answer) in ask(&context, &member, manage::other_nodes(&member).alive).await? {
        let Ok(mut traffic) = answer else { continue };
        traffic.of_node.hostname = intent.unique_name(node.id);
        stats.nodes.push(std::mem::take(&mut traffic.of_node));
        sum.add(traffic);
    }
    stats.nodes.sort_by(|one, other| one.hostname.cmp(&other.hostname));
    let rows = endpoints::rows(&context, &member);
    for service in intent.services.values() {
        let backends = backends::rows(&intent, &member.snapshot().view, &rows, service).into_iter();
        stats.backends.extend(backends.map(|row| (row.id, traffic::sum(&sum.served, service.id, &row))));
    }
    Ok(stats)
}

/// The counters of this node and of `others`.
async fn ask(
    context: &Context,
    member: &MemberHandle,
    others: Vec<Node>,
) -> Result<Vec<(Node, Result<Traffic, PeerError>)>, ApiError> {
    let connections = Arc::clone(&context.connections);
    let (own, mut answers) = tokio::join!(
        flows::run_blocking(context, move |_| connections.traffic()),
        member.peers.ask_each(others, TRAFFIC, &())
    );
    let own = own?;
    answers.extend(member.intent().nodes.get(&member.node).map(|node| (node.clone(), Ok(own))));
    Ok(answers)
}

async fn sum(context: &Context, member: &MemberHandle, services: &[Service]) -> Result<Stats, ApiError> {
    let manage::OtherNodes { alive, down } = manage::other_nodes(member);
    let mut sum = Traffic::default();
    let mut missing = Vec::new();
    for (Node { hostname, .. }, answer) in ask(context, member, alive).await? {
        match answer {
            Ok(traffic) => sum.add(traffic),
            Err(error) => missing.push(UnconfirmedNode { hostname, cause: error.to_string() }),
        }
    }
    let intent = member.intent();
    let rows = endpoints::rows(context, member);
    let snapshot = member.snapshot();
    let backends = |service| backends::rows(&intent, &snapshot.view, &rows, service);
    let bans = Arc::clone(&context.state().local.bans);
    let services = services.iter().map(|service| stats(service, backends(service), &sum, &bans)).collect();
    Ok(Stats { services, missing, down })
}

fn stats(service: &Service, backends: Vec<BackendRow>, sum: &Traffic, bans: &BanTables) -> ServiceStats {
    let backends = backends.into_iter().map(|row| {
        let counts = traffic::sum(&sum.backends, service.id, &row);
        BackendStats { id: row.id, name: row.name, hostname: row.hostname, counts }
    });
    ServiceStats {
        id: service.id,
        name: service.name.clone(),
        backends: backends.collect(),
        drops: drops(service, sum).into_iter().chain(banned(&sum.bans_of(service.id, bans))).collect(),
    }
}

fn drops(service: &Service, sum: &Traffic) -> BTreeMap<String, DropCount> {
    let count = |(name, packets): (String, u64)| {
        let known = DropReason::ALL.iter().find(|reason| reason.name() == name);
        let meaning =
            known.map_or("Only agents of another version know this reason.", |reason| reason.meaning());
        (name, DropCount { packets, meaning: meaning.to_owned() })
    };
    sum.drops_of(service.id).into_iter().map(count).collect()
}

/// The drops of these bans as one reason. Its meaning names the bans with the most packets.
fn banned(bans: &[(&Ban, u64)]) -> Option<(String, DropCount)> {
    let named: Vec<_> = bans.iter().map(|(ban, packets)| format!("{ban} ({packets})")).collect();
    let meaning = format!("Dropped by {}; `overlayctl ban rm` ends a ban.", list(&named, MAX_NAMED_BANS));
    let packets = bans.iter().map(|(_, packets)| *packets).reduce(u64::saturating_add)?;
    Some((BANNED.to_owned(), DropCount { packets, meaning }))
}
