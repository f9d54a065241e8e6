//! The reconciler's step that resets the containers' connections to backends that are gone. A client that only listens would wait for good.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use overlay_api::model::{Attachment, Unavailable, Vni};
use overlay_api::{FlowScope, FlowState};
use overlay_core::datapath::egress::Probing;
use overlay_core::datapath::flows::removed_backends::{BackendRef, RemovedBackends};
use overlay_core::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use overlay_core::diagnosis::doctor::Phase;
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::keepalive::Connections;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::egress::{logged, probe};
use super::{Kernel, ReconcileInput};

/// The backends that may have left clients behind.
#[derive(Default)]
pub(super) struct Stranded {
    backends: RemovedBackends,
    /// The latest search of the flow table. Further backends wait for its end.
    search: Option<JoinHandle<()>>,
}

/// The ends of connections, by the network and the address of their client.
type ByClient = BTreeMap<(Vni, IpAddr), BTreeSet<(SocketAddr, SocketAddr)>>;

impl Stranded {
    /// Notes a step that has changed the service tables, which were `before`.
    pub(super) fn note_backend(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        action: &ServiceAction,
        before: &ServiceTables,
    ) {
        match *action {
            ServiceAction::PutBackend(_, backend) => self.backends.forget(backend.endpoint),
            ServiceAction::DeleteBackend(slot) if let Some(backend) = before.backends.get(&slot) => {
                let is_silent = before
                    .services
                    .get(&backend.service)
                    .is_some_and(|service| service.unavailable == Unavailable::Drop);
                let counters = kernel.data_path.observer().counters([slot]).unwrap_or_default();
                let is_unused = counters.get(&slot).is_some_and(|counter| counter.packets == 0);
                if !is_silent && !is_unused {
                    let in_flows = (slot, backend.generation);
                    self.backends.insert(
                        backend.endpoint,
                        in_flows,
                        backend.location,
                        input.intent,
                        input.view,
                    );
                }
            }
            _ => {}
        }
    }

    /// Starts to reset the connections to the removed backends that are known to be gone by now.
    pub(super) fn reset(&mut self, kernel: &Kernel, input: &ReconcileInput<'_>) {
        if !input.complete || self.search.as_ref().is_some_and(|search| !search.is_finished()) {
            return;
        }
        let gone =
            self.backends.take_gone(input.intent, input.view, |id| input.attachments.contains_key(&id));
        if gone.is_empty() {
            return;
        }
        let with_vni = |client: &Attachment| {
            Some((client.clone(), input.intent.networks.get(&client.endpoint.network)?.vni))
        };
        let clients: Vec<_> = input.attachments.values().filter_map(with_vni).collect();
        let (observer, veth_prefix) = (kernel.data_path.observer(), kernel.config.veth_prefix.clone());
        self.search = Some(spawn_blocking(move || {
            let mut found = connections_to(&gone, &observer).unwrap_or_else(|error| {
                warn!(%error, "cannot read the flows of removed backends; idle clients may hang");
                ByClient::new()
            });
            for (client, vni) in clients {
                let of_client =
                    client.endpoint.addresses().filter_map(|address| found.remove(&(vni, address)));
                let ends: BTreeSet<_> = of_client.flatten().collect();
                if !ends.is_empty() {
                    let filter = Arc::new(move |_, own, other| ends.contains(&(own, other)));
                    tokio::spawn(logged(reset(Connections::new(
                        &client,
                        client.host_ifname(&veth_prefix),
                        vni,
                        filter,
                    ))));
                }
            }
        }));
    }
}

/// The open TCP connections of containers to these backends.
fn connections_to(backends: &BTreeSet<BackendRef>, observer: &Observer) -> Result<ByClient> {
    let mut found = ByClient::new();
    observer.for_each_flow(|flow| {
        if (flow.scope, flow.state) == (FlowScope::Vip, FlowState::Established)
            && flow.backend.is_some_and(|backend| backends.contains(&backend))
            && let Some(vni) = flow.vni
        {
            found.entry((vni, flow.from.ip())).or_default().insert((flow.from, flow.to));
        }
    })?;
    Ok(found)
}

/// A socket that has the backend's FIN already knows, and keeps its orderly end.
async fn reset(connections: Connections) -> Result<()> {
    let sockets = connections.tcp().await?;
    let waiting = sockets.iter().filter(|socket| matches!(socket.phase, Phase::Open | Phase::OwnClosed));
    probe(connections, Probing::of_ended(waiting.map(|socket| socket.id))).await
}
