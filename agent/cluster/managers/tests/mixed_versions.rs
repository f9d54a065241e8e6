//! Nodes beside others of a later version.

use overlay_api::model::Level;
use overlay_core::cluster::intent::IntentError;
use serde_json::json;

use super::*;
use crate::follower::replica;
use crate::peers::client::post;
use crate::peers::table::{PROPOSE, RAFT_APPEND, RAFT_PROPOSE};
use crate::peers::wire::ProposeResponse;

const NEXT: Level = Level(Level::SUPPORTED.0 + 1);

/// Makes the intent say that the manager supports the next level.
async fn claim_next_level(manager: &Manager) {
    let known = manager.log.watch().borrow().nodes[&manager.cluster.identity.node].clone();
    let upgraded = Node { version: format!("9.0.0+1a2b3c4.level{NEXT}"), ..known };
    manager.log.propose(Command::PutNode(upgraded)).await.unwrap();
}

#[tokio::test]
async fn the_leader_and_the_proposer_each_name_the_nodes_to_upgrade() {
    let manager = Manager::start().await;
    let older = node();
    manager.join(older.clone()).await.unwrap();
    claim_next_level(&manager).await;
    let expected = IntentError::NodesNeedUpgrade { level: NEXT, hostnames: vec![older.hostname] };
    let command = Command::RaiseLevel(NEXT);
    assert_eq!(manager.role.propose(&command).await.unwrap().outcome, Err(expected.clone()));
    let proposer = Arc::clone(&manager.log);
    let _stopped = manager.stop().await;
    assert!(
        matches!(proposer.propose(command).await, Err(ProposeError::Refused(error)) if error == expected)
    );
}

#[tokio::test]
async fn a_manager_stops_at_a_level_that_it_does_not_support() {
    let manager = Manager::start().await;
    claim_next_level(&manager).await;
    manager.log.propose(Command::RaiseLevel(NEXT)).await.unwrap_err();
    let cause =
        wait_until(manager.role.status(), |status| status.last_error.is_some()).await.last_error.unwrap();
    assert!(cause.contains(&format!("the cluster has level {NEXT}")), "{cause}");
}

#[tokio::test]
async fn a_manager_refuses_a_command_with_a_field_that_it_does_not_know() {
    let manager = Manager::start().await;
    let mut command = serde_json::to_value(network("net")).unwrap();
    command["CreateNetwork"]["options"]["multicast"] = json!(true);
    let leader_id = json!({ "term": 0, "node_id": manager.cluster.identity.node });
    let entry = json!({ "log_id": { "leader_id": leader_id, "index": 9 }, "payload": { "Normal": command } });
    let append = json!({ "vote": { "leader_id": leader_id, "committed": true }, "entries": [entry] });
    let tls = manager.credentials.client_config();
    for (row, body) in [(PROPOSE.row, &command), (RAFT_PROPOSE.row, &command), (RAFT_APPEND.row, &append)] {
        let outcome =
            post::<_, Result<ProposeResponse, IntentError>>(manager.addr(), &tls, Route::of(row), body).await;
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("options.multicast needs a later version"), "{}: {error}", row.path);
    }
}

#[tokio::test]
async fn a_worker_gets_the_fields_that_its_former_version_did_not_store() {
    let manager = Manager::start().await;
    let membership = manager.join(node()).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    membership.save(&store).unwrap();
    let mut lacking = Intent::clone(&membership.intent);
    lacking.nodes.values_mut().for_each(|node| node.hostname.clear());
    store.write(|batch| replica::put(batch, &lacking)).unwrap();
    let log = Follower::start(store.clone(), credentials_of(&membership.identity), Vec::new()).unwrap();
    wait_until(log.watch(), |intent| *intent == membership.intent).await;
    assert_eq!(stored_intent(&store).unwrap(), *membership.intent);
}
