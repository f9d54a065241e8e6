//! A manager whose disk went back, and workers that only say so.

use overlay_core::cluster::intent::{Descent, Position};

use super::*;
use crate::peers::client::post;
use crate::peers::table::HISTORY;
use crate::peers::wire::HistoryRequest;

#[tokio::test]
async fn one_lying_worker_stops_nothing_and_two_can_be_removed() {
    let manager = Manager::start().await;
    let mut liars = Vec::new();
    for name in ["one", "two"] {
        let identity = manager.join(node()).await.unwrap().identity;
        manager.log.propose(network(name)).await.unwrap();
        let mut replica = Position::of(&manager.log.watch().borrow());
        replica.revision.version = u64::MAX;
        let (tls, lie) = (identity.client_config().unwrap(), HistoryRequest { replica, was_forked: true });
        assert_eq!(post(manager.addr(), &tls, HISTORY, &lie).await.unwrap(), Descent::Forked);
        liars.push(identity.node);
    }
    let refusal = manager.log.propose(network("three")).await.unwrap_err();
    assert!(refusal.to_string().contains("lacks changes"), "{refusal}");
    manager.log.propose(Command::RemoveNode { id: liars[0], force: true }).await.unwrap();
    manager.log.propose(network("three")).await.unwrap();
}

#[tokio::test]
async fn a_worker_refuses_a_history_that_has_overtaken_its_own_and_follows_when_the_right_disk_is_back() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let (dir, cluster) = manager.stop().await;
    let snapshot = tempfile::tempdir().unwrap();
    drop(reopen(&dir).await);
    for file in std::fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), snapshot.path().join(file.file_name())).unwrap();
    }
    let manager = Manager::restart(dir, cluster).await;
    manager.log.propose(network("kept")).await.unwrap();
    let kept = wait_until(worker.log.watch(), |intent| has_network(intent, "kept")).await;
    worker.log.stop();

    let (dir, cluster) = manager.stop().await;
    let manager = Manager::restart(snapshot, cluster).await;
    for name in ["a", "b", "c"] {
        manager.log.propose(network(name)).await.unwrap();
    }
    let credentials = credentials_of(&worker.membership.identity);
    let log = Follower::start(worker.store.clone(), credentials, Vec::new()).unwrap();
    wait_until(log.status(), |link| link.reachable || link.last_error.is_some()).await;
    assert_eq!(*log.watch().borrow(), kept);
    assert_eq!(log.read().await, Err(ProposeError::Forked(manager.addr())));

    let _manager = Manager::restart(dir, manager.stop().await.1).await;
    wait_until(log.status(), |link| link.reachable).await;
    assert_eq!(log.fork(), None);
}
