//! The reconciler's step that keeps clients' connections from hanging when their floating address moves or is removed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{Protocol, Vni};
use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::egress::{Probing, ROUND_INTERVAL};
use overlay_core::datapath::moves::{
    AddressChanges, Affected, BackendConnections, Ends, Introduction, MoveInput, Moves,
};
use overlay_core::datapath::reconcile::links::Underlay;
use overlayd_kernel::bpf::{EchoClient, Injector};
use overlayd_kernel::clock;
use overlayd_kernel::keepalive::Connections;
use overlayd_kernel::process::tasks;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::egress::{logged, probe};
use super::{Kernel, ReconcileInput};

/// How long keepalives wait after a move. By then, routers have learned it, and the introduced clients have their ports.
const KEEPALIVE_DELAY: Duration = Duration::from_millis(500);
/// How often an introduction is sent, and a reset to a client. Nothing shows whether one has arrived.
const ROUNDS: usize = 2;
/// So many introductions are sent between two pauses, so that they do not fill the card's queue.
const BURST: usize = 64;
const BURST_INTERVAL: Duration = Duration::from_millis(1);

/// A backend's endpoint, with its network and the host's end of its veth pair.
type Backend = (Attachment, Vni, String);

/// Sends introductions.
struct Introducer {
    client: EchoClient,
    injector: Injector,
    underlay: Underlay,
    data_port: u16,
    mark: u32,
}

/// Runs when the data path has the floating addresses of this pass. It has `served` these before.
pub(super) async fn follow_moves(
    moves: &mut Moves,
    kernel: &mut Kernel,
    input: &ReconcileInput<'_>,
    served: impl Iterator<Item = IpAddr>,
) -> Result<()> {
    let ReconcileInput { me, intent, view, floating, .. } = *input;
    let Some(underlay) = input.underlay else { return Ok(()) };
    let known = MoveInput { me, vtep: underlay.vtep, intent, view, floating, now: clock::since_boot() };
    let mut changes = if input.complete { moves.update(&known) } else { AddressChanges::default() };
    changes.add_removed(served, intent);
    if changes.is_empty() {
        return Ok(());
    }
    let inside = kernel.inside(intent).await?;
    let backends =
        Vec::from_iter(input.attachments.values().filter(|it| it.serves()).filter_map(|attachment| {
            let vni = intent.networks.get(&attachment.endpoint.network)?.vni;
            Some((attachment.clone(), vni, attachment.host_ifname(&kernel.config.veth_prefix)))
        }));
    let introducer = Introducer {
        client: kernel.data_path.echo_client()?,
        injector: kernel.data_path.injector()?,
        underlay: underlay.clone(),
        data_port: kernel.config.data_port,
        mark: kernel.mark,
    };
    let observer = kernel.data_path.observer();
    let idle = kernel.config.idle;
    let is_certain = changes.is_certain;
    let read = spawn_blocking(move || {
        let mut affected = Affected::default();
        observer.for_each_flow(|flow| {
            if flow.is_live(&idle) {
                changes.collect(&flow, &inside, &mut affected);
            }
        })?;
        anyhow::Ok(affected)
    });
    tasks::detach(async move {
        match read.await {
            Ok(Ok(affected)) => look_after(affected, &backends, &introducer, is_certain).await,
            Ok(Err(error)) => {
                warn!(%error, "cannot read the flows of a floating IP; idle clients may hang");
            }
            Err(_) => {}
        }
    });
    Ok(())
}

async fn look_after(affected: Affected, backends: &[Backend], introducer: &Introducer, is_certain: bool) {
    let mut tasks = JoinSet::new();
    for (attachment, vni, host_ifname) in backends {
        let select = |of_all: &BackendConnections| {
            let own = attachment.endpoint.addresses().filter_map(|ip| of_all.get(&(*vni, ip)));
            BTreeSet::from_iter(own.flatten().copied())
        };
        let connections = |selected: BTreeSet<Ends>| {
            let filter = Arc::new(move |protocol, own, other| selected.contains(&(protocol, own, other)));
            Connections::new(attachment, host_ifname.clone(), *vni, filter)
        };
        let moved = select(&affected.moved);
        if !moved.is_empty() {
            tasks.spawn(logged(keep(connections(moved), is_certain)));
        }
        let ended = select(&affected.ended);
        if !ended.is_empty() {
            let udp = ended.iter().filter(|it| it.0 == Protocol::Udp).map(|it| (it.1, it.2)).collect();
            tasks.spawn(logged(end(connections(ended), udp)));
        }
    }
    introducer.send(&affected.introductions).await;
    tasks.join_all().await;
}

async fn keep(connections: Connections, is_certain: bool) -> Result<()> {
    sleep(KEEPALIVE_DELAY).await;
    let moved_at = clock::since_boot();
    let sockets = connections.tcp().await?;
    probe(connections, Probing::of_clients(sockets.iter().map(|it| it.id), moved_at, is_certain)).await
}

/// The clients come first: only an open socket shows the sequence numbers that they accept.
async fn end(connections: Connections, udp: Vec<(SocketAddr, SocketAddr)>) -> Result<()> {
    connections.refuse_udp(udp).await?;
    for _ in 0..ROUNDS {
        connections.reset_others().await?;
        sleep(ROUND_INTERVAL).await;
    }
    let sockets = connections.tcp().await?;
    probe(connections, Probing::of_ended(sockets.iter().map(|it| it.id))).await
}

impl Introducer {
    fn send_one(&self, introduction: &Introduction) -> Result<()> {
        if introduction.to == self.underlay.vtep {
            return self.injector.introduce(introduction);
        }
        self.client.introduce(&self.underlay, self.data_port, self.mark, introduction)
    }

    async fn send(&self, introductions: &[Introduction]) {
        for _ in 0..ROUNDS {
            for burst in introductions.chunks(BURST) {
                if let Err(error) = burst.iter().try_for_each(|it| self.send_one(it)) {
                    debug!(error = format!("{error:#}"), "cannot introduce clients to their new node");
                }
                sleep(BURST_INTERVAL).await;
            }
            sleep(ROUND_INTERVAL).await;
        }
    }
}
