//! Runs a [sweep](overlay_core::datapath::flows::sweep) now and then, which frees the slots of dead connections.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::flows::sweep::{Holder, MIN_IDLE, Sockets, pause_after};
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::sock_diag::census;
use overlayd_kernel::{clock, netns};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::node::state::AgentState;

/// Returns when the event loop has ended. The first sweep comes soon, because dead connections have gathered while the agent was away.
pub async fn keep_sweeping(observer: Arc<Observer>, states: watch::Receiver<Arc<AgentState>>) {
    sleep(MIN_IDLE).await;
    while states.has_changed().is_ok() {
        let mut cpu_time = Duration::ZERO;
        if observer.flow_table().is_ok_and(|table| table.stored > 0) {
            let (observer, state) = (Arc::clone(&observer), Arc::clone(&states.borrow()));
            cpu_time = spawn_blocking(move || sweep(&observer, &state)).await.unwrap_or_default();
        }
        sleep(pause_after(cpu_time)).await;
    }
}

/// Runs one sweep, and returns its CPU time on all threads.
fn sweep(observer: &Observer, state: &AgentState) -> Duration {
    let mut of_listings = Duration::ZERO;
    let list = |holder| Handle::current().block_on(sockets(state, holder, &mut of_listings));
    let (swept, own) = clock::with_cpu_time(|| observer.sweep(list));
    match swept {
        Ok(0) => {}
        Ok(flows) => debug!(flows, "ended the flows of connections that have no socket any more"),
        Err(error) => warn!(error = format!("{error:#}"), "cannot look for the flows of dead connections"),
    }
    own + of_listings
}

/// The sockets of a container, if they are known. One that is gone has none. The listing's cost is added to `cpu_time`.
async fn sockets(state: &AgentState, (vni, address): Holder, cpu_time: &mut Duration) -> Option<Sockets> {
    let intent = state.member.as_ref()?.intent();
    let may_have_it = |Attachment { endpoint, .. }: &&Attachment| {
        intent.networks.get(&endpoint.network).is_none_or(|network| network.vni == vni)
            && endpoint.addresses().any(|own| own == address)
    };
    match Vec::from_iter(state.attachments.values().chain(state.missing.values()).filter(may_have_it))[..] {
        [] => Some(Sockets::default()),
        [attachment] if !attachment.endpoint.forward => {
            let listed =
                netns::run_in(&attachment.netns, || Ok(clock::with_cpu_time(census::connections))).await;
            let listed = listed.and_then(|(sockets, cost)| {
                *cpu_time += cost;
                Ok(sockets?)
            });
            let endpoint = &attachment.endpoint.name;
            listed.inspect_err(|error| debug!(%endpoint, "cannot list the sockets: {error:#}")).ok()?
        }
        _ => None,
    }
}
