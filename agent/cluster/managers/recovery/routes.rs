//! How every node answers a manager that recovers the cluster, or that has a new address. The node's intent may not know
//! that manager yet.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::{Intent, Leftovers, Revision};
use overlay_core::cluster::model::Node;
use tokio::time::timeout;

use crate::follower::IntentLog;
use crate::managers::ManagerRole;
use crate::peers::table::{MANAGERS, MEMBER_REPLICA, RECALL, REPLICA};
use crate::peers::wire::{RecallRequest, ReplicaResponse};
use crate::peers::{AnswerError, Answers, Asker};

/// How long a node waits for its managers, or for the intent of the one that has called.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Context {
    log: Arc<dyn IntentLog>,
    role: ManagerRole,
}

/// Adds the handlers of a recovery.
pub(in crate::managers) fn add_answers(answers: &mut Answers, log: Arc<dyn IntentLog>, role: ManagerRole) {
    let context = Context { log, role };
    answers.add(REPLICA, &context, replica);
    answers.add(MEMBER_REPLICA, &context, replica);
    answers.add(RECALL, &context, recall);
    answers.add(MANAGERS, &context, |Context { log, .. }, (), _| async move {
        let has_managers = log.status().borrow().brings_changes();
        Ok(if has_managers {
            log.watch().borrow().managers().map(Node::api_addr).collect()
        } else {
            Vec::new()
        })
    });
}

async fn replica(Context { log, role }: Context, (): (), _: Asker) -> Result<ReplicaResponse, AnswerError> {
    // The node may not have noticed yet that its manager went back.
    let (read, _) = tokio::join!(timeout(TIMEOUT, log.read()), timeout(TIMEOUT, log.descent()));
    let is_forked = log.fork().is_some();
    let has_managers = matches!(read, Ok(Ok(_))) && !is_forked && role.behind().is_none();
    let intent = Intent::clone(&log.watch().borrow());
    Ok(ReplicaResponse { intent, has_managers, is_forked })
}

async fn recall(
    Context { log, role }: Context,
    RecallRequest { manager, epoch, removed }: RecallRequest,
    asker: Asker,
) -> Result<Option<Leftovers>, AnswerError> {
    let caller = asker.id().unwrap_or_default();
    let mut intents = log.watch();
    let follows = |intent: &Arc<Intent>| {
        let own = Revision::of(intent).epoch;
        own > epoch
            || own == epoch && intent.nodes.get(&caller).is_some_and(|node| node.api_addr() == manager)
    };
    let (intent, link) = (Arc::clone(&intents.borrow()), log.status().borrow().clone());
    if !follows(&intent) {
        if intent.is_manager(caller) {
            role.note_address(caller, manager);
        }
        // A node that has managers does not leave them for a stranger.
        if intent.is_manager(caller) || !link.reachable || link.majority.is_lost() || role.behind().is_some()
        {
            log.recall(manager);
        }
    }
    if !matches!(timeout(TIMEOUT, intents.wait_for(follows)).await, Ok(Ok(_))) {
        return Ok(None);
    }
    log.give_up(removed).await;
    Ok(Some(Leftovers::clone(&log.leftovers())))
}
