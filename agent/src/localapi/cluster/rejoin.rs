//! Lets an ephemeral worker join again after the managers have removed it for its silence. It keeps its id and its containers.
//!
//! While it is a member, it fetches a ticket that is derived from the workers' join token. So a rotation of that token locks out
//! the workers that are gone, and no others. A permanent worker does the same, because it may be made ephemeral while it is cut off.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_core::cluster::intent::{EncryptionError, IntentError, labels_with_fields};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::upgrade::nodes::gives_ticket;
use overlayd_cluster::peers::Exclusion;
use overlayd_cluster::peers::table::{RETURN, TICKET};
use overlayd_cluster::peers::wire::RejoinRequest;
use overlayd_cluster::store::Key;
use overlayd_cluster::version;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::first_join::read_token;
use crate::datapath::encryption::first_tunnel;
use crate::localapi::Context;
use crate::node::state::{AgentState, MemberHandle};

/// The pause between two looks at the link to the managers.
const INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two requests for a ticket. Any change of the intent may have been a rotation of the token.
const TICKET_INTERVAL: Duration = Duration::from_secs(30);

/// Runs as long as the agent.
pub(crate) async fn run(context: Context) {
    let mut states = context.state.clone();
    // For which node and version of the intent the ticket was fetched, and when.
    let mut fetched = None;
    let mut last_error = None;
    while states.wait_for(|state| as_worker(state).is_some()).await.is_ok() {
        let Some((member, own)) = as_worker(&context.state()) else { continue };
        let link = member.manager.borrow().clone();
        let version = member.intent().version;
        let is_fresh = |(node, known, at): (_, _, Instant)| {
            node == own.id && (known == version || at.elapsed() < TICKET_INTERVAL)
        };
        if link.excluded == Some(Exclusion::Unknown) {
            let error = rejoin(&context, &member, own).await.err().map(|error| format!("{error:#}"));
            if error.is_some() && error != last_error {
                warn!(error, "this worker cannot join again yet");
            }
            last_error = error;
        } else if link.excluded.is_none() && !fetched.is_some_and(is_fresh) {
            match fetch_ticket(&context, &member, &own).await {
                Ok(()) => fetched = Some((own.id, version, Instant::now())),
                Err(error) => debug!(error = format!("{error:#}"), "cannot fetch a ticket yet"),
            }
        }
        drop(member);
        sleep(INTERVAL).await;
    }
}

/// The membership and this node's entry, if it is a worker.
fn as_worker(state: &AgentState) -> Option<(MemberHandle, Node)> {
    let member = state.member.as_ref()?;
    let intent = member.intent();
    let own = intent.nodes.get(&member.node).filter(|own| !own.manager)?;
    Some((member.clone(), own.clone()))
}

async fn fetch_ticket(context: &Context, member: &MemberHandle, own: &Node) -> Result<()> {
    let followed = member.manager.borrow().addr;
    let intent = member.intent();
    let managers = intent.managers().filter(|manager| gives_ticket(manager, own));
    let manager = managers.max_by_key(|node| node.api_addr() == followed).context("no manager gives one")?;
    let ticket = member.peers.ask(manager, TICKET, &()).await?.context("the manager is behind")?;
    if context.store.get::<String>(Key::Ticket)?.as_ref() != Some(&ticket) {
        let store = context.store.clone();
        tokio::task::spawn_blocking(move || store.put(Key::Ticket, &ticket)).await??;
        info!("stored the ticket with which this worker can join again");
    }
    Ok(())
}

/// Shows each manager the stored ticket, and then the one that follows from the token in `join_token_file`.
async fn rejoin(context: &Context, member: &MemberHandle, own: Node) -> Result<()> {
    let token = read_token(&context.config.join_token_file).ok();
    let of_token = token.map(|token| token.secret.ticket_for(own.id).to_string());
    // The host may have got another address or another release while it was away.
    let addr = member.address.borrow().addresses.advertised;
    let node = Node { addr, version: version::current().to_owned(), labels: labels_with_fields(&own), ..own };
    let intent = member.intent();
    let mut causes = Vec::new();
    for ticket in context.store.get(Key::Ticket)?.into_iter().chain(of_token) {
        let mut request = RejoinRequest { ticket, node: node.clone() };
        for manager in intent.managers() {
            let Err(error) = ask(context, member, manager, &mut request).await else {
                info!("this ephemeral worker had been removed, and has joined again");
                member.log.recall(manager.api_addr());
                return Ok(());
            };
            causes.push(format!("{}: {error:#}", manager.hostname));
        }
    }
    causes
        .push(format!("a current token in {} replaces its ticket", context.config.join_token_file.display()));
    bail!(causes.join("; "))
}

async fn ask(
    context: &Context,
    member: &MemberHandle,
    manager: &Node,
    request: &mut RejoinRequest,
) -> Result<()> {
    match member.peers.ask(manager, RETURN, request).await? {
        // The cluster has begun to encrypt meanwhile.
        Err(IntentError::Encryption(EncryptionError::NoTunnel { .. })) => {
            request.node.tunnel = Some(first_tunnel(&context.config, &context.store).await?);
            Ok(member.peers.ask(manager, RETURN, request).await??)
        }
        outcome => Ok(outcome?),
    }
}
