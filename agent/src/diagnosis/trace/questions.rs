//! What a trace asks of each node, in the order in which it does.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_abi::gateway_port;
use overlay_api::model::{Attachment, EndpointId};
use overlay_core::diagnosis::doctor::DeadEnd;
use overlay_core::diagnosis::events::PacketEvent;
use overlay_core::diagnosis::trace::{
    FIRST_PROBE_PORT, Inspection, Lookup, Probe, ProbeSource, Sent, visible_to,
};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{docker_dns, netns, ports};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::probe;
use crate::datapath::events::Events;
use crate::datapath::events::question::{Asker, Question};
use crate::node::state::AgentState;

const SENDING: Option<&str> = Some("make other nodes or their containers send");
/// The time for a question whose answer waits for packets.
const SENDING_TIMEOUT: Duration = Duration::from_secs(9);
/// The number of listeners in an answer.
const MAX_LISTENERS: usize = 65_536;

/// Each inspection takes a thread, and any member may ask for one.
static INSPECTIONS: Semaphore = Semaphore::const_new(8);

/// What is in an endpoint's namespace? That is part of a node's health, and names no process.
#[derive(Serialize, Deserialize)]
pub(super) struct Inspect {
    pub(super) endpoint: EndpointId,
}

impl Question for Inspect {
    const PATH: &str = "/v1/trace/inspect";
    const PRIVILEGE: Option<&str> = None;
    type Answer = Inspection;

    async fn answer(self, events: &Arc<Events>, _: Asker) -> Result<Inspection> {
        let (state, _permit) = (events.state()?, INSPECTIONS.acquire().await?);
        let namespace = &attachment(&state, self.endpoint)?.netns;
        let sockets = netns::run_in(namespace, || Ok(ports::listeners())).await?.into_iter();
        let own = sockets.filter(|it| it.address != docker_dns::ADDRESS).take(MAX_LISTENERS);
        let listeners = own.map(|it| (it.protocol, SocketAddr::new(it.address, it.port))).collect();
        let mut inspection = Inspection { listeners, ..Inspection::default() };
        for (id, sibling) in state.attachments.iter() {
            if sibling.netns.id == namespace.id {
                inspection
                    .interfaces
                    .insert(*id, Netlink::interface_of(sibling).await?.is_some_and(|it| it.up));
            }
        }
        Ok(inspection)
    }
}

/// Look this name up from an endpoint's namespace.
#[derive(Serialize, Deserialize)]
pub(super) struct LookUp {
    pub(super) endpoint: EndpointId,
    pub(super) name: String,
}

impl Question for LookUp {
    const PATH: &str = "/v1/trace/look-up";
    const PRIVILEGE: Option<&str> = SENDING;
    const TIMEOUT: Duration = SENDING_TIMEOUT;
    type Answer = (Lookup, Duration);

    async fn answer(self, events: &Arc<Events>, _: Asker) -> Result<Self::Answer> {
        let state = events.state()?;
        let Attachment { endpoint, netns: namespace, .. } = attachment(&state, self.endpoint)?;
        let intent = state.member.as_ref().context("its agent is starting")?.intent();
        let subnet = intent.networks.get(&endpoint.network).and_then(|network| network.subnets.first());
        let gateway = subnet.context("the endpoint's network is gone")?.gateway;
        let resolver = match (namespace.is_of_docker(), endpoint.ip4) {
            (true, Some(_)) => SocketAddr::new(docker_dns::ADDRESS.into(), gateway_port::DNS),
            (true, None) => SocketAddr::new(gateway, gateway_port::DOCKER_DNS),
            (false, _) => SocketAddr::new(gateway, gateway_port::DNS),
        };
        netns::run_in(namespace, move || Ok(probe::look_up(resolver, &self.name))).await
    }
}

/// Keep the events of this probe.
#[derive(Serialize, Deserialize)]
pub(super) struct Watch {
    pub(super) probe: Probe,
}

impl Question for Watch {
    const PATH: &str = "/v1/trace/watch";
    const PRIVILEGE: Option<&str> = None;
    type Answer = ();

    async fn answer(self, events: &Arc<Events>, asker: Asker) -> Result<()> {
        ensure!(self.probe.port >= FIRST_PROBE_PORT, "{} is not a port of probes", self.probe.port);
        events.watch_probe(asker.node.id, self.probe)
    }
}

/// Send this probe, and wait for the reply.
#[derive(Serialize, Deserialize)]
pub(super) struct SendProbe {
    pub(super) source: ProbeSource,
    pub(super) probe: Probe,
}

impl Question for SendProbe {
    const PATH: &str = "/v1/trace/send";
    const PRIVILEGE: Option<&str> = SENDING;
    const TIMEOUT: Duration = SENDING_TIMEOUT;
    type Answer = Sent;

    async fn answer(self, events: &Arc<Events>, asker: Asker) -> Result<Sent> {
        let Self { source, probe } = self;
        tracing::info!(asker = %asker.node.hostname, ?source, to = %probe.to, "sending the packet of a trace");
        match source {
            ProbeSource::Endpoint(endpoint) => {
                let state = events.state()?;
                netns::run_in(&attachment(&state, endpoint)?.netns, move || probe::from_socket(probe)).await
            }
            ProbeSource::Host => tokio::task::spawn_blocking(move || probe::from_socket(probe)).await?,
            ProbeSource::Client(client) => probe::from_client(events, client, probe).await,
        }
    }
}

/// What has become of the probe from this port? A worker learns only of packets that it has sent here.
#[derive(Serialize, Deserialize)]
pub(super) struct Collect {
    pub(super) port: u16,
}

impl Question for Collect {
    const PATH: &str = "/v1/trace/collect";
    const PRIVILEGE: Option<&str> = None;
    type Answer = Vec<PacketEvent>;

    async fn answer(self, events: &Arc<Events>, asker: Asker) -> Result<Self::Answer> {
        let seen = events.collect_probe(asker.node.id, self.port)?;
        Ok(if asker.is_trusted { seen } else { visible_to(asker.node.addr, &seen) })
    }
}

/// Can the host send to this address outside?
#[derive(Serialize, Deserialize)]
pub(super) struct WayOut {
    pub(super) address: IpAddr,
}

impl Question for WayOut {
    const PATH: &str = "/v1/trace/way-out";
    const PRIVILEGE: Option<&str> = None;
    type Answer = Option<DeadEnd>;

    async fn answer(self, _: &Arc<Events>, _: Asker) -> Result<Self::Answer> {
        let _permit = INSPECTIONS.acquire().await?;
        Ok(Netlink::open()?.dead_end(self.address, true).await)
    }
}

fn attachment(state: &AgentState, endpoint: EndpointId) -> Result<&Attachment> {
    state.attachments.get(&endpoint).context("the endpoint is gone from its node")
}
