//! The reconciler's step that resets the containers' connections to backends that are gone. A client that only listens would wait for good.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use overlay_api::model::Unavailable;
use overlay_api::{FlowScope, FlowState};
use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::egress::Probing;
use overlay_core::datapath::flows::FlowEntry;
use overlay_core::datapath::flows::removed_backends::RemovedBackends;
use overlay_core::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use overlay_core::diagnosis::doctor::Phase;
use overlay_packet::nat64;
use overlayd_kernel::keepalive::Connections;
use overlayd_kernel::process::tasks;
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
        let clients = input.attachments.values().map(|client| (client, ())).collect();
        self.search = Some(reset_connections(kernel, input, clients, move |flow, ()| {
            (flow.scope, flow.state) == (FlowScope::Vip, FlowState::Established)
                && flow.backend.is_some_and(|backend| gone.contains(&backend))
        }));
    }
}

/// Searches the flow table for what these endpoints send, and resets the TCP connections whose flows are selected. `is_selected` also
/// gets the value beside the flow's endpoint.
pub(super) fn reset_connections<T: Send + 'static>(
    kernel: &Kernel,
    input: &ReconcileInput<'_>,
    endpoints: Vec<(&Attachment, T)>,
    is_selected: impl Fn(&FlowEntry, &T) -> bool + Send + 'static,
) -> JoinHandle<()> {
    let with_vni = |(attachment, value): (&Attachment, T)| {
        Some((attachment.clone(), input.intent.networks.get(&attachment.endpoint.network)?.vni, value))
    };
    let endpoints: Vec<_> = endpoints.into_iter().filter_map(with_vni).collect();
    let (observer, veth_prefix) = (kernel.data_path.observer(), kernel.config.veth_prefix.clone());
    spawn_blocking(move || {
        let mut indexes = BTreeMap::new();
        for (index, (attachment, vni, _)) in endpoints.iter().enumerate() {
            indexes.extend(attachment.endpoint.addresses().map(|address| ((Some(*vni), address), index)));
        }
        let mut found = BTreeMap::<usize, BTreeSet<_>>::new();
        let searched = observer.for_each_flow(|flow| {
            if let Some(index) = indexes.get(&(flow.vni, flow.from.ip()))
                && is_selected(&flow, &endpoints[*index].2)
            {
                let translated = as_translated(&endpoints[*index].0, &flow);
                found.entry(*index).or_default().extend([(flow.from, flow.to)].into_iter().chain(translated));
            }
        });
        if let Err(error) = searched {
            warn!(%error, "cannot read the flows; idle connections that cannot go on may hang");
        }
        for (index, ends) in found {
            let (attachment, vni, _) = &endpoints[index];
            let filter = Arc::new(move |_, own, other| ends.contains(&(own, other)));
            tasks::detach(logged(reset(Connections::new(
                attachment,
                attachment.host_ifname(&veth_prefix),
                *vni,
                filter,
            ))));
        }
    })
}

/// The ends of a reply to an IPv6 client, as a backend has them that listens only on IPv4.
fn as_translated(backend: &Attachment, flow: &FlowEntry) -> Option<(SocketAddr, SocketAddr)> {
    let own = backend.endpoint.addresses().find(|own| own.is_ipv4() && flow.to.is_ipv6())?;
    let alias = nat64::alias(&flow.to.ip().into());
    Some((SocketAddr::new(own, flow.from.port()), SocketAddr::new(alias.into(), flow.to.port())))
}

/// A socket that has the other end's FIN already knows, and keeps its orderly end.
async fn reset(connections: Connections) -> Result<()> {
    let sockets = connections.tcp().await?;
    let waiting = sockets.iter().filter(|socket| matches!(socket.phase, Phase::Open | Phase::OwnClosed));
    probe(connections, Probing::of_ended(waiting.map(|socket| socket.id))).await
}
