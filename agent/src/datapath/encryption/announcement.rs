//! Tells the managers this node's public key and port, and behind NAT its private address, whenever they have others.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::ApiError;
use overlay_core::cluster::intent::{Command, SetTunnel};
use overlayd_cluster::store::Store;
use overlayd_kernel::netlink::Netlink;
use tokio::sync::watch;
use tracing::warn;

use super::keys;
use crate::node::state::{AgentState, MemberHandle};

/// The least time between two looks.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(port: u16, store: Store, mut state: watch::Receiver<Arc<AgentState>>) {
    let mut last_error = None;
    while state.changed().await.is_ok() {
        let member = state.borrow_and_update().member.clone();
        let Some(member) =
            member.filter(|it| it.intent().encryption().needs_tunnel() && it.speaks_for_node())
        else {
            continue;
        };
        let error = announce(port, &store, &member).await.err().map(|error| error.error);
        drop(member);
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            warn!(error, "the managers do not have this node's end of the tunnel yet");
        }
        tokio::time::sleep(if error.is_some() { RETRY_INTERVAL } else { PAUSE }).await;
        last_error = error;
    }
}

/// Makes a new key, and tells the managers. The device gets it when the intent has it.
///
/// # Errors
/// The store cannot be written, or the managers have not taken the key yet. Then the agent goes on telling them.
pub async fn replace_key(port: u16, store: &Store, member: &MemberHandle) -> Result<(), ApiError> {
    let known = member.intent().nodes.get(&member.node).and_then(|own| Some(own.tunnel.as_ref()?.key));
    keys::create(store, known)?;
    announce(port, store, member).await
}

async fn announce(port: u16, store: &Store, member: &MemberHandle) -> Result<(), ApiError> {
    if let Some(request) = request(port, store, member).await? {
        member.log.propose(Command::SetTunnel(request)).await?;
    }
    Ok(())
}

/// What the managers should be told, unless they know it.
async fn request(port: u16, store: &Store, member: &MemberHandle) -> Result<Option<SetTunnel>, ApiError> {
    let intent = member.intent();
    let Some(own) = intent.nodes.get(&member.node) else { return Ok(None) };
    let key = keys::newest(store, own.tunnel.as_ref().map(|tunnel| tunnel.key))?;
    let known_private = own.nat().and_then(|nat| nat.private);
    let private = match own.nat() {
        Some(_) => {
            let manager = intent.managers().next().map(|manager| manager.addr);
            let source = async { Netlink::open()?.source_towards(manager).await };
            source.await.ok().or(known_private)
        }
        None => None,
    };
    let is_known =
        own.tunnel.as_ref().is_some_and(|it| (it.key, it.port, known_private) == (key, port, private));
    Ok((!is_known).then_some(SetTunnel { node: own.id, key, port, private }))
}
