//! Replaces this node's key when the core's [`Lockout`] says that the other nodes ignore its handshakes.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::datapath::tunnel::{Access, Contacts, Lockout};
use overlayd_cluster::store::Store;
use overlayd_kernel::clock;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::announcement::replace_key;
use crate::node::state::AgentState;

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(port: u16, store: Store, mut states: watch::Receiver<Arc<AgentState>>) {
    let mut lockout = Lockout::default();
    while states.changed().await.is_ok() {
        let state = Arc::clone(&states.borrow_and_update());
        if lockout.needs_new_key(access(&state).await, clock::since_boot())
            && let Some(member) = &state.member
        {
            warn!(
                "the managers answer only outside of the tunnel; replacing its key, in case the clock was set back"
            );
            if let Err(error) = replace_key(port, &store, member).await {
                warn!(error = error.error, "cannot replace the tunnel's key");
            }
        }
        drop(state);
        sleep(INTERVAL).await;
    }
}

async fn access(state: &AgentState) -> Access {
    let member = state.member.as_ref().filter(|it| it.speaks_for_node() && state.local.underlay.is_some());
    let Some(member) = member else { return Access::Unknown };
    let Some(tunnel) = &state.local.tunnel else { return Access::Unknown };
    let intent = member.intent();
    let snapshot = member.snapshot();
    let view = &snapshot.view;
    let alive = &snapshot.alive;
    let found = &tunnel.found;
    let access = Contacts { me: member.node, intent: &intent, view, alive, found }.access();
    // Only a majority of the managers can answer a read, and it does not take the tunnel.
    if access == Access::LockedOut && member.log.read().await.is_err() { Access::Unknown } else { access }
}
