//! The reconciler's step that keeps connections to the outside from hanging when their way there changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use ipnet::IpNet;
use overlay_api::model::EndpointId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::egress::{
    self, EgressFilter, EgressPaths, Holdings, OutdatedEntries, PathChange, Probing, ROUND_INTERVAL,
};
use overlay_core::datapath::reconcile::scope::Changed;
use overlayd_kernel::keepalive::Connections;
use overlayd_kernel::process::tasks;
use overlayd_kernel::{clock, conntrack};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::host_stack::HostStack;
use super::{Kernel, ReconcileInput};

/// The time after a move in which packets may still come from the former holder.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// How many keepalives a UDP socket gets. Nothing shows whether the new holder was ready for one.
const UDP_ROUNDS: usize = 5;

/// What the step remembers.
#[derive(Default)]
pub(super) struct Egress {
    paths: EgressPaths,
    /// The keepalives of each endpoint. They end with its next change.
    keepalives: BTreeMap<EndpointId, JoinSet<()>>,
    holdings: Holdings,
}

impl Kernel {
    /// The subnets that endpoints reach without their egress IPs.
    pub(super) async fn inside(&mut self, intent: &Intent) -> Result<Arc<[IpNet]>> {
        let addresses = self.host_addresses().await?.into_keys().map(IpNet::from);
        Ok(egress::inside(intent, addresses.chain(self.interfaces().await?.bridge_subnets())))
    }
}

impl Egress {
    /// Runs when the data path has the new ways.
    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        host_stack: &HostStack,
    ) -> Result<()> {
        self.update_host_entries(input, host_stack);
        let ReconcileInput { me, intent, view, attachments, floating, .. } = *input;
        self.keepalives.retain(|id, _| attachments.contains_key(id));
        self.paths.forget_gone(changed.map(|it| &it.endpoints), attachments);
        // The egress IPs are only out of reach. If the node returns, its connections go on.
        if input.is_locked_out {
            return Ok(());
        }
        let attachments = changed.map_or(attachments, |it| &it.attachments);
        let changes = self.paths.update(attachments, intent, &floating.egress_ips, (me, view));
        if changes.is_empty() {
            return Ok(());
        }
        let inside = kernel.inside(intent).await?;
        let select = |attachment: &Attachment, own: Vec<IpAddr>| {
            let vni = intent.networks.get(&attachment.endpoint.network).filter(|_| !own.is_empty())?.vni;
            let filter = EgressFilter::new(attachment, own, Arc::clone(&inside), intent);
            Some(Connections::new(
                attachment,
                attachment.host_ifname(&kernel.config.veth_prefix),
                vni,
                Arc::new(move |protocol, own, other| filter.selects(protocol, own, other)),
            ))
        };
        let mut endings = Vec::new();
        for PathChange { attachment, ended, moved, is_certain } in changes {
            endings.extend(select(attachment, ended).map(end));
            let mut tasks = JoinSet::new();
            if let Some(connections) = select(attachment, moved) {
                tasks.spawn(tasks::finite(
                    "TCP keepalives",
                    logged(keep_tcp(connections.clone(), is_certain)),
                ));
                tasks.spawn(tasks::finite("UDP keepalives", logged(keep_udp(connections))));
            }
            self.keepalives.insert(attachment.endpoint.id, tasks);
        }
        join_all(endings.into_iter().map(logged)).await;
        Ok(())
    }

    /// Corrects the host's connection tracking for the floating IP addresses that it has lost or regained.
    fn update_host_entries(&mut self, input: &ReconcileInput<'_>, host_stack: &HostStack) {
        let outdated = input.underlay.and_then(|it| self.holdings.update(input.floating, it.vtep));
        let Some(OutdatedEntries { lost, regained }) = outdated else { return };
        let rules_written = host_stack.prepared();
        tasks::detach(async move {
            rules_written.await;
            let update = move || conntrack::forget(&lost).and(conntrack::ignore_windows(&regained));
            if let Ok(Err(error)) = spawn_blocking(update).await {
                warn!(%error, "cannot update the connections of a floating IP; they may hang when it is back");
            }
        });
    }
}

/// Lists the connections at once, so that none is hit which is opened after the pass, and resets them in the background.
async fn end(connections: Connections) -> Result<()> {
    let probing = Probing::of_ended(connections.tcp().await?.iter().map(|socket| socket.id));
    tasks::detach(logged(probe(connections, probing)));
    Ok(())
}

async fn keep_tcp(connections: Connections, is_certain: bool) -> Result<()> {
    sleep(SETTLE_TIME).await;
    let moved_at = clock::since_boot();
    let probing =
        Probing::of_moved(connections.tcp().await?.iter().map(|socket| socket.id), moved_at, is_certain);
    probe(connections, probing).await
}

pub(super) async fn probe(connections: Connections, mut probing: Probing) -> Result<()> {
    while probing.begin_round() && connections.probe_tcp(&mut probing).await? {
        sleep(ROUND_INTERVAL).await;
    }
    Ok(())
}

async fn keep_udp(connections: Connections) -> Result<()> {
    for _ in 0..UDP_ROUNDS {
        if !connections.probe_udp().await? {
            break;
        }
        sleep(ROUND_INTERVAL).await;
    }
    Ok(())
}

/// Such work mostly fails because the container has just stopped.
pub(super) async fn logged(work: impl Future<Output = Result<()>>) {
    if let Err(error) = work.await {
        debug!(error = format!("{error:#}"), "cannot look after a container's connections");
    }
}
