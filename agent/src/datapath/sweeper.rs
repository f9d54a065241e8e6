//! Runs a [sweep](overlay_core::datapath::flows::sweep) now and then, which frees the slots of dead connections.

use std::sync::Arc;

use overlay_api::model::Attachment;
use overlay_core::datapath::flows::sweep::{Holder, INTERVAL, MIN_IDLE, Sockets};
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::netns;
use overlayd_kernel::sock_diag::census;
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
        if observer.flow_table().is_ok_and(|table| table.stored > 0) {
            let (observer, state) = (Arc::clone(&observer), Arc::clone(&states.borrow()));
            let sweep = move || observer.sweep(|holder| Handle::current().block_on(sockets(&state, holder)));
            match spawn_blocking(sweep).await {
                Ok(Ok(0)) | Err(_) => {}
                Ok(Ok(flows)) => {
                    debug!(flows, "deleted the flows of connections that have no socket any more");
                }
                Ok(Err(error)) => {
                    warn!(error = format!("{error:#}"), "cannot look for the flows of dead connections");
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

/// The sockets of a container, if they are known. One that is gone has none.
async fn sockets(state: &AgentState, (vni, address): Holder) -> Option<Sockets> {
    let intent = state.member.as_ref()?.intent();
    let may_have_it = |Attachment { endpoint, .. }: &&Attachment| {
        intent.networks.get(&endpoint.network).is_none_or(|network| network.vni == vni)
            && endpoint.addresses().any(|own| own == address)
    };
    match Vec::from_iter(state.attachments.values().chain(state.missing.values()).filter(may_have_it))[..] {
        [] => Some(Sockets::default()),
        [attachment] if !attachment.endpoint.forward => {
            let listed = netns::run_in(&attachment.netns, || Ok(census::connections()?)).await;
            let endpoint = &attachment.endpoint.name;
            listed.inspect_err(|error| debug!(%endpoint, "cannot list the sockets: {error:#}")).ok()?
        }
        _ => None,
    }
}
