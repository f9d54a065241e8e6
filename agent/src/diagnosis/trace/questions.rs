//! How a node answers what a trace asks of it, in the order in which the trace asks.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_abi::gateway_port;
use overlay_api::model::EndpointId;
use overlay_core::cluster::model::Attachment;
use overlay_core::diagnosis::doctor::DeadEnd;
use overlay_core::diagnosis::events::PacketEvent;
use overlay_core::diagnosis::trace::{
    FIRST_PROBE_PORT, Inspection, Lookup, Probe, ProbeSource, Sent, visible_to,
};
use overlayd_cluster::peers::Asker;
use overlayd_cluster::peers::wire::{LookUpRequest, SendProbeRequest};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{docker_dns, netns, ports};
use tokio::sync::Semaphore;

use super::probe;
use crate::datapath::events::Events;
use crate::node::state::{AgentState, STARTING};

/// The number of listeners in an answer.
const MAX_LISTENERS: usize = 65_536;

/// Each inspection takes a thread, and any member may ask for one.
static INSPECTIONS: Semaphore = Semaphore::const_new(8);

pub(crate) async fn inspect(state: &AgentState, endpoint: EndpointId) -> Result<Inspection> {
    let _permit = INSPECTIONS.acquire().await?;
    let namespace = &attachment(state, endpoint)?.netns;
    let sockets = netns::run_in(namespace, || Ok(ports::listeners()?)).await?.into_iter();
    let own = sockets.filter(|it| it.address != docker_dns::ADDRESS).take(MAX_LISTENERS);
    let listeners = own.map(|it| (it.protocol, SocketAddr::new(it.address, it.port))).collect();
    let mut inspection = Inspection { listeners, ..Inspection::default() };
    for (id, sibling) in state.attachments.iter() {
        if sibling.netns.id == namespace.id {
            let interface = Netlink::interface_of(sibling).await?;
            inspection.macs.extend(interface.as_ref().and_then(|it| Some((*id, it.mac?))));
            inspection.interfaces.insert(*id, interface.is_some_and(|it| it.up));
        }
    }
    Ok(inspection)
}

pub(crate) async fn look_up(state: &AgentState, request: LookUpRequest) -> Result<(Lookup, Duration)> {
    let Attachment { endpoint, netns: namespace, .. } = attachment(state, request.endpoint)?;
    let intent = state.member.as_ref().context(STARTING)?.intent();
    let subnet = intent.networks.get(&endpoint.network).and_then(|network| network.subnets.first());
    let gateway = subnet.context("the endpoint's network is gone")?.gateway;
    let resolver = match (namespace.is_of_docker(), endpoint.ip4) {
        (true, Some(_)) => SocketAddr::new(docker_dns::ADDRESS.into(), gateway_port::DNS),
        (true, None) => SocketAddr::new(gateway, gateway_port::DOCKER_DNS),
        (false, _) => SocketAddr::new(gateway, gateway_port::DNS),
    };
    netns::run_in(namespace, move || Ok(probe::look_up(resolver, &request.name))).await
}

pub(crate) fn watch(events: &Events, probe: Probe, asker: &Asker) -> Result<()> {
    ensure!(probe.port >= FIRST_PROBE_PORT, "{} is not a port of probes", probe.port);
    events.watch_probe(asker.node()?.id, probe)
}

pub(crate) async fn send(
    events: &Events,
    state: &AgentState,
    SendProbeRequest { source, probe }: SendProbeRequest,
    asker: &Asker,
) -> Result<Sent> {
    let asker = &asker.node()?.hostname;
    tracing::info!(%asker, ?source, to = %probe.to, "sending the packet of a trace");
    match source {
        ProbeSource::Endpoint(endpoint) => {
            netns::run_in(&attachment(state, endpoint)?.netns, move || probe::from_socket(probe)).await
        }
        ProbeSource::Host => tokio::task::spawn_blocking(move || probe::from_socket(probe)).await?,
        ProbeSource::Client(client) => probe::from_client(events, client, probe).await,
    }
}

/// Returns a probe's events. A worker learns only of packets that it has sent here.
pub(crate) fn collect(events: &Events, port: u16, asker: &Asker) -> Result<Vec<PacketEvent>> {
    let node = asker.node()?;
    let seen = events.collect_probe(node.id, port)?;
    Ok(if asker.is_trusted() { seen } else { visible_to(node.addr, &seen) })
}

pub(crate) async fn way_out(address: IpAddr) -> Result<Option<DeadEnd>> {
    let _permit = INSPECTIONS.acquire().await?;
    Ok(Netlink::open()?.dead_end(address, true).await)
}

/// Returns the address from which this host would answer a client.
pub(crate) async fn own_address(client: IpAddr) -> Result<IpAddr> {
    let _permit = INSPECTIONS.acquire().await?;
    Netlink::open()?.source_towards(Some(client)).await
}

fn attachment(state: &AgentState, endpoint: EndpointId) -> Result<&Attachment> {
    state.attachments.get(&endpoint).context("the endpoint is gone from its node")
}
