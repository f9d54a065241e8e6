//! Tells a manager which connections some of this node's containers have open.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use overlay_api::model::{Direction, Ports, Selector};
use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::reconcile::desired::container_id;
use overlay_core::diagnosis::events::Roster;
use overlay_core::diagnosis::sockets::OpenSocket;
use overlay_core::policies::{Identity, OpenReport, OtherEnd};
use overlayd_kernel::bpf::NamedAddresses;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::netns;
use overlayd_kernel::ports::{self, Connected};
use tokio::task::block_in_place;

use crate::node::state::{AgentState, STARTING};

/// After this time, no further container is read. The kernel walks the connections of all namespaces for each.
const READ_TIME: Duration = Duration::from_secs(2);
/// How many kinds of connections a report has at most.
const MAX_CONNECTIONS: usize = 20_000;

/// Reads the sockets of the containers that one of the selectors may match.
pub(crate) async fn report(
    state: &AgentState,
    named: &NamedAddresses,
    selectors: &[Selector],
) -> Result<OpenReport> {
    let deadline = Instant::now() + READ_TIME;
    let member = state.member.as_ref().context(STARTING)?;
    let intent = member.intent();
    let snapshot = member.snapshot();
    let roster = block_in_place(|| Roster::new(member.node, &intent, &snapshot.view, &state.attachments));
    let host = Netlink::open()?.local_addresses()?;
    let is_container = |it: &&Attachment| !it.endpoint.is_of_host() && !it.netns.is_reservation();
    let containers =
        Vec::from_iter(Identity::of_local(state.attachments.values().filter(is_container), &intent));
    let mut report = OpenReport::default();
    for (identity, attachments) in containers {
        if selectors.iter().all(|selector| identity.matches(selector) == Some(false)) {
            continue;
        }
        let netns = &attachments[0].netns;
        let has_room = Instant::now() < deadline && report.connections.len() < MAX_CONNECTIONS;
        let read =
            if has_room { netns::run_in(netns, || Ok(ports::connections()?)).await.ok() } else { None };
        let Some(connections) = read else {
            report.unread += 1;
            continue;
        };
        let sockets = connections.into_iter().map(|connection| socket(connection, &host)).collect();
        let outside = |&OpenSocket { direction, other, .. }: &OpenSocket| {
            let names =
                named.names(container_id(netns), other).filter(|it| it.opens && direction == Direction::Out);
            let latest = names.as_ref().and_then(|it| it.names.first());
            OtherEnd::Outside(Some(other), latest.map(String::as_str)).as_peer()
        };
        let endpoints = Vec::from_iter(attachments.iter().map(|it| &it.endpoint));
        report
            .connections
            .extend(block_in_place(|| roster.open_connections((&identity, &endpoints), &sockets, outside)));
    }
    Ok(report)
}

/// `host` has the addresses of this host.
fn socket(Connected { protocol, own, other, direction }: Connected, host: &BTreeSet<IpAddr>) -> OpenSocket {
    let server = if direction == Direction::In { own } else { other };
    let other = other.ip().to_canonical();
    OpenSocket {
        direction,
        port: Ports::one(protocol, server.port()),
        other,
        is_with_host: host.contains(&other),
    }
}
