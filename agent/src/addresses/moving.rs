//! Moves a floating address for a user. No manager takes part: the node that is to have the address claims it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use overlay_api::model::FloatingAddress;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::addresses::Overview;
use overlay_core::cluster::model::Node;
use overlayd_cluster::peers::table::MOVE_ADDRESS;
use overlayd_cluster::peers::wire::MoveRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node::state::{AgentState, MemberHandle, STARTING};

/// How long a move may take. Clients of the local API wait for a minute.
const MOVE_TIMEOUT: Duration = Duration::from_secs(50);

/// Asks for the move, and waits until `node` announces the address. Each change of the facts changes `state`.
pub(crate) async fn move_to(
    member: &MemberHandle,
    mut state: watch::Receiver<Arc<AgentState>>,
    address: &FloatingAddress,
    node: &Node,
) -> Result<(), ApiError> {
    let FloatingAddress { name, .. } = address;
    let unavailable = |cause: String, hint: String| {
        ApiError::new(ErrorCode::Unavailable, format!("{name} has not moved to {}: {cause}", node.hostname))
            .hint(hint)
    };
    if look(member, address, |overview| overview.is_on(node.id)) {
        return Ok(());
    }
    look(member, address, |overview| overview.check_move(node.id))?;
    let failures = look(member, address, |overview| overview.hook_failures(node.id));
    let request = MoveRequest { address: name.clone(), node: node.id };
    member.peers.ask(node, MOVE_ADDRESS, &request).await.map_err(|error| {
        let hint = "`overlayctl doctor` shows whether the nodes reach each other; try again".to_owned();
        unavailable(format!("asking {}: {error}", node.hostname), hint)
    })?;

    let outcome = |overview: &Overview<'_>| {
        if overview.is_on(node.id) {
            Some(Ok(()))
        } else if overview.hook_failures(node.id) > failures {
            let hint = format!("the log of overlayd on {} has the hook's error", node.hostname);
            Some(Err(unavailable("its address_hook has failed".to_owned(), hint)))
        } else {
            overview.check_move(node.id).err().map(Err)
        }
    };
    drop(timeout(MOVE_TIMEOUT, state.wait_for(|_| look(member, address, outcome).is_some())).await);
    look(member, address, outcome).unwrap_or_else(|| {
        let hint = "it may still move; `overlayctl address ls --watch` shows that".to_owned();
        Err(unavailable(format!("{} s have passed", MOVE_TIMEOUT.as_secs()), hint))
    })
}

/// Takes the request of a node on which a user has asked for a move.
pub(crate) fn accept(state: &AgentState, MoveRequest { address, node }: MoveRequest) -> Result<()> {
    let member = state.member.as_ref().context(STARTING)?;
    let intent = member.intent();
    let found = intent.floating_address(address.as_str())?;
    look(member, found, |overview| overview.check_move(node)).map_err(|refusal| anyhow!(refusal.error))?;
    state.local.address_moves.request(address, node);
    Ok(())
}

/// Reads what the latest facts say about an address.
pub(crate) fn look<T>(
    member: &MemberHandle,
    address: &FloatingAddress,
    read: impl FnOnce(&Overview<'_>) -> T,
) -> T {
    read(&Overview::of(address, &member.intent(), &member.snapshot().view))
}
