//! Nodes join, propose commands and restart, and their errors name the cause.

use overlay_api::model::NetworkId;
use overlay_core::cluster::intent::{IntentError, Reply};

use super::*;
use crate::follower::retry_until_accepted;
use crate::identity::{Authority, Secret, Token};

#[tokio::test]
async fn a_node_joins_and_its_changes_reach_all_nodes() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let other = manager.worker().await;
    let node = &worker.membership.identity.node;
    assert!(worker.membership.intent.nodes.contains_key(node));
    assert!(!worker.membership.intent.nodes[node].manager);

    let Reply::Network(created) = manager.log.propose(network("net")).await.unwrap() else {
        panic!("no network")
    };
    assert!(
        has_network(&manager.log.watch().borrow(), "net"),
        "the proposer does not see the change at once"
    );
    let Reply::Block(block) = worker.log.propose(grant(&created, *node)).await.unwrap() else {
        panic!("no block")
    };
    assert_eq!(worker.log.watch().borrow().block_of(created.id, block.first), Some(&block));
    wait_until(other.log.watch(), |intent| intent.block_of(created.id, block.first) == Some(&block)).await;
}

#[tokio::test]
async fn a_worker_is_told_why_a_command_was_refused() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let Reply::Network(created) = manager.log.propose(network("net")).await.unwrap() else {
        panic!("no network")
    };
    manager.log.propose(Command::RemoveNetwork { id: created.id }).await.unwrap();
    let outcome = worker.log.propose(grant(&created, worker.membership.identity.node)).await;
    assert!(matches!(outcome, Err(ProposeError::Refused(IntentError::NoSuchNetwork { .. }))), "{outcome:?}");
}

#[tokio::test]
async fn a_token_with_another_ca_or_secret_is_rejected() {
    let manager = Manager::start().await;
    let addr = manager.addr();
    let good = &manager.cluster.token;
    let before = manager.log.watch().borrow().clone();

    let foreign = Authority::new("other").unwrap().digest().unwrap();
    let token = Token { ca: foreign, secret: good.secret.clone() };
    let error = join(&token, addr, node()).await.unwrap_err();
    assert!(matches!(error, JoinError::WrongCluster { .. }), "{error}");

    let token = Token { ca: good.ca, secret: Secret::random() };
    let error = join(&token, addr, node()).await.unwrap_err();
    assert!(matches!(error, JoinError::WrongSecret { .. }), "{error}");
    assert!(error.hint().is_some());
    assert_eq!(*manager.log.watch().borrow(), before);
}

#[tokio::test]
async fn a_node_cannot_make_itself_a_manager() {
    let manager = Manager::start().await;
    let joined = manager.join(Node { manager: true, ..node() }).await.unwrap();
    assert!(!joined.intent.nodes[&joined.identity.node].manager);
}

#[tokio::test]
async fn a_node_whose_underlay_overlaps_a_network_cannot_join() {
    let manager = Manager::start().await;
    let Reply::Network(created) = manager.log.propose(network("net")).await.unwrap() else {
        panic!("no network")
    };
    let error = manager.join(Node { underlay: vec![created.subnets[0].net], ..node() }).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused(IntentError::NodeOverlap { .. })), "{error}");
}

#[tokio::test]
async fn joining_at_an_address_without_a_listener_names_the_address() {
    let manager = Manager::start().await;
    let addr = manager.addr();
    manager.server.stop().await;
    let error = join(&manager.cluster.token, addr, node()).await.unwrap_err();
    assert!(matches!(error, JoinError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(&addr.to_string()), "{error}");
}

#[tokio::test]
async fn a_worker_keeps_its_replica_while_its_manager_is_down() {
    let manager = Manager::start().await;
    let Worker { dir: _dir, membership, store, log } = manager.worker().await;
    let me = membership.identity.node;
    log.propose(rename(&log, me, "before")).await.unwrap();
    let addr = manager.addr();
    manager.server.stop().await;

    wait_until(log.status(), |link| !link.reachable && link.last_error.is_some()).await;
    let error = log.propose(rename(&log, me, "lost")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unreachable { addr: tried, .. } if tried == addr), "{error}");
    assert_eq!(log.watch().borrow().hostname(me), "before");

    // The worker restarts while no manager answers.
    let kept = log.watch().borrow().clone();
    drop(log);
    let log = Follower::start(store, credentials_of(&membership.identity), Vec::new()).unwrap();
    assert_eq!(*log.watch().borrow(), kept);

    let server = start_server(addr, &manager.log, &manager.role, &manager.credentials).await;
    manager.log.propose(network("after")).await.unwrap();
    let intent = wait_until(log.watch(), |intent| has_network(intent, "after")).await;
    assert_eq!(intent, *manager.log.watch().borrow());
    wait_until(log.status(), |link| link.reachable && link.last_error.is_none()).await;
    log.propose(rename(&log, me, "again")).await.unwrap();
    server.stop().await;
}

#[tokio::test]
async fn a_worker_writes_its_replica_to_disk() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    manager.log.propose(network("net")).await.unwrap();
    wait_until(worker.log.watch(), |intent| has_network(intent, "net")).await;
    let replica = stored_intent(&worker.store).unwrap();
    assert_eq!(replica, **worker.log.watch().borrow());
    assert!(has_network(&replica, "net"));
}

#[tokio::test]
async fn a_manager_knows_its_secrets_as_soon_as_it_has_started() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let cluster = init_cluster(&store, node(), Cluster::CERT_LIFETIME, Default::default()).unwrap();
    let replica = watch::Sender::new(Arc::new(stored_intent(&store).unwrap()));
    let (role, task) = ManagerRole::start(credentials_of(&cluster.identity), store, replica.subscribe());
    assert!(role.state().is_err(), "the log is open already");
    role.started().await;
    assert_eq!(role.state().unwrap().secrets.ca.as_ref(), Some(cluster.authority.keys()));
    task.stop().await;
}

#[test]
fn a_node_joins_a_manager_that_is_still_opening_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let cluster =
        init_cluster(&Store::open(dir.path()).unwrap(), node(), Cluster::CERT_LIFETIME, Default::default())
            .unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        // This occupies the only thread that can open the log.
        let (occupied, freed) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || freed.recv());
        let manager = start_node(&dir).await;
        let mut joining = std::pin::pin!(join(&cluster.token, manager.server.local_addr(), node()));
        let early = timeout(Duration::from_millis(500), &mut joining).await;
        assert_eq!(early.ok().map(|joined| joined.err().map(|error| error.to_string())), None);
        drop(occupied);
        joining.await.unwrap();
    });
}

#[tokio::test]
async fn a_manager_has_the_same_state_after_a_restart() {
    let manager = Manager::start().await;
    manager.log.propose(network("net")).await.unwrap();
    let before = manager.log.watch().borrow().clone();
    let (dir, cluster) = manager.stop().await;

    let manager = Manager::restart(dir, cluster).await;
    let running = manager.role.running().unwrap();
    assert_eq!(manager.role.state().unwrap().secrets.ca.as_ref(), Some(manager.cluster.authority.keys()));
    assert_eq!(*running.intent.borrow(), before);
    assert_eq!(*manager.log.watch().borrow(), before);
}

#[tokio::test]
async fn simultaneous_commands_all_take_effect() {
    let manager = Manager::start().await;
    let log = &manager.log;
    let before = log.watch().borrow().version;
    let names: Vec<_> = (0..16).map(|index| format!("net{index}")).collect();
    let proposals = names.iter().map(|name| {
        let log = Arc::clone(log);
        let command = network(name);
        tokio::spawn(async move { log.propose(command).await })
    });
    for proposal in proposals.collect::<Vec<_>>() {
        proposal.await.unwrap().unwrap();
    }
    let last = log.watch().borrow().clone();
    assert_eq!(last.version, before + 16);
    assert!(names.iter().all(|name| has_network(&last, name)));
    let (dir, cluster) = manager.stop().await;
    let manager = Manager::restart(dir, cluster).await;
    assert_eq!(manager.log.watch().borrow().version, last.version);
}

#[tokio::test]
async fn a_member_cannot_create_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let first = init_cluster(&store, node(), Cluster::CERT_LIFETIME, Default::default()).unwrap();
    let error = init_cluster(&store, node(), Cluster::CERT_LIFETIME, Default::default()).unwrap_err();
    assert_eq!(
        error.error,
        format!("this node is a member of a cluster already, as {}", first.identity.node)
    );
    assert_eq!(store.get::<Identity>(Key::Identity).unwrap(), Some(first.identity));
}

#[tokio::test]
async fn the_error_for_a_port_in_use_names_the_port() {
    let manager = Manager::start().await;
    let log = Arc::clone(&manager.log) as Arc<dyn IntentLog>;
    let credentials = Arc::clone(&manager.credentials);
    let answers = Answers::default();
    let outcome =
        serve(manager.addr(), log, credentials, manager.role.clone(), answers, Arc::new(|_| None)).await;
    let Err(error) = outcome else { panic!("two servers listen on the same port") };
    assert!(error.error.starts_with(&format!("the manager API cannot listen on TCP {}: ", manager.addr())));
    assert!(error.to_string().contains(&manager.addr().to_string()), "{error}");
}

#[tokio::test]
async fn a_worker_without_any_managers_address_does_not_start() {
    let manager = Manager::start().await;
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let outcome = Follower::start(store, credentials_of(&manager.cluster.identity), Vec::new());
    assert_eq!(outcome.err().unwrap().error, "no manager's address is known");
}

#[tokio::test]
async fn a_refused_command_is_not_retried() {
    let manager = Manager::start().await;
    let command = Command::RemoveNetwork { id: NetworkId::from_bytes([1; 16]) };
    let retried = retry_until_accepted(manager.log, command);
    assert!(
        timeout(Duration::from_secs(20), retried).await.is_ok(),
        "the command is proposed again and again"
    );
}
