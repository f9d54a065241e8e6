//! Certificates that have expired, or that a wrong clock has dated in the future.

use std::time::SystemTime;

use hyper::StatusCode;
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::several_managers::{Member, three_managers};
use super::*;
use crate::identity::{Authority, CertificateRequest, MANAGER_NAME, ProvenRequest, SERVER_NAME};
use crate::managers::{Inquiry, Restoration, backup};
use crate::peers::client::{ClientError, post};
use crate::peers::table::RENEW_LATE;

const PAST: i32 = 2020;
const FUTURE: i32 = 2200;

/// A manager's identity whose certificate is valid only in that year.
fn dated(authority: &Authority, node: NodeId, year: i32) -> Identity {
    let ca = authority.keys();
    let issuer = Issuer::from_ca_cert_pem(&ca.cert, KeyPair::from_pem(&ca.key.0).unwrap()).unwrap();
    let names = [format!("{node}.{SERVER_NAME}"), SERVER_NAME.to_owned(), MANAGER_NAME.to_owned()];
    let mut params = CertificateParams::new(names).unwrap();
    params.not_before = rcgen::date_time_ymd(year, 1, 1);
    params.not_after = rcgen::date_time_ymd(year, 12, 31);
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().unwrap();
    let chain = params.signed_by(&key, &issuer).unwrap().pem() + authority.cert();
    Identity { node, chain, key: key.serialize_pem(), ca: authority.cert().to_owned() }
}

/// Starts a stopped node with a certificate of that year.
async fn start_dated(dir: &TempDir, authority: &Authority, year: i32) -> RunningNode {
    let store = reopen(dir).await;
    let node = store.get::<Identity>(Key::Identity).unwrap().unwrap().node;
    store.put(Key::Identity, &dated(authority, node, year)).unwrap();
    drop(store);
    start_node(dir).await
}

async fn wait_until_accepted(node: &RunningNode) {
    wait_until(node.credentials.watch(), |now| now.certificate.is_valid_at(SystemTime::now())).await;
    wait_until(node.log.status(), |link| link.brings_changes() && link.excluded.is_none()).await;
}

fn proven(identity: &Identity) -> ProvenRequest {
    identity.prove(CertificateRequest::new(identity.node).unwrap().csr()).unwrap()
}

async fn ask_late(manager: &Manager, request: &ProvenRequest) -> Result<String, ClientError> {
    post(manager.addr(), &manager.credentials.anonymous_client_config().unwrap(), RENEW_LATE, request).await
}

/// Forgets a removed node.
async fn forget(manager: &Manager, id: NodeId) {
    manager.log.propose(Command::ForgetNodes([id].into())).await.unwrap();
}

fn expect_status(answer: Result<String, ClientError>, expected: StatusCode) {
    let error = answer.unwrap_err();
    assert!(matches!(error, ClientError::Status { status, .. } if status == expected), "{error:?}");
}

#[tokio::test]
async fn the_only_manager_and_its_worker_replace_their_certificates() {
    for year in [PAST, FUTURE] {
        let manager = Manager::start().await;
        let worker_dir = Member::join(&manager).await.stop().await;
        let (dir, NewCluster { authority, .. }) = manager.stop().await;
        let manager = start_dated(&dir, &authority, year).await;
        let worker = start_dated(&worker_dir, &authority, year).await;
        wait_until_accepted(&manager).await;
        wait_until_accepted(&worker).await;
        assert!(!worker.credentials.current().certificate.manager, "the intent decides the role");
        manager.log.propose(network("after")).await.unwrap();
        wait_until(worker.log.watch(), |intent| has_network(intent, "after")).await;
    }
}

#[tokio::test]
async fn three_managers_whose_certificates_have_expired_form_a_majority_again() {
    let (first, second, third) = three_managers().await;
    let (dir, NewCluster { authority, .. }) = first.stop().await;
    let dirs = [dir, second.stop().await, third.stop().await];
    let mut managers = Vec::new();
    for dir in &dirs {
        managers.push(start_dated(dir, &authority, PAST).await);
    }
    for manager in &managers {
        wait_until_accepted(manager).await;
    }
}

#[tokio::test]
async fn a_removed_node_gets_no_certificate_even_after_it_is_forgotten() {
    let manager = Manager::start().await;
    let id = manager.worker().await.membership.identity.node;
    let request = proven(&dated(&manager.cluster.authority, id, PAST));
    ask_late(&manager, &request).await.unwrap();
    manager.log.propose(Command::RemoveNode { id, force: false }).await.unwrap();
    let while_remembered = ask_late(&manager, &request).await;
    forget(&manager, id).await;
    for answer in [while_remembered, ask_late(&manager, &request).await] {
        assert!(matches!(answer, Err(ClientError::Excluded(Exclusion::Unknown))), "{answer:?}");
    }
}

#[tokio::test]
async fn a_manager_that_was_removed_meanwhile_does_not_sign_its_own_certificate() {
    let (first, second, _third) = three_managers().await;
    let id = second.id();
    let dir = second.stop().await;
    first.log.propose(Command::RemoveNode { id, force: true }).await.unwrap();
    forget(&first, id).await;
    let removed = start_dated(&dir, &first.cluster.authority, PAST).await;
    wait_until(removed.role.status(), |status| status.running).await;
    let last_error = watch::Sender::new(None);
    let errors = last_error.subscribe();
    let scratch = tempfile::tempdir().unwrap();
    let renewal = Renewal {
        credentials: Arc::clone(&removed.credentials),
        log: Arc::clone(&removed.log) as Arc<dyn IntentLog>,
        raft: Box::new(removed.role.clone()),
        store: Store::open(scratch.path()).unwrap(),
        last_error,
        is_unlisted: watch::Sender::default(),
    };
    let is_unlisted = renewal.is_unlisted.subscribe();
    let error = tokio::select! {
        () = renewal.run() => unreachable!(),
        error = wait_until(errors, Option::is_some) => error.unwrap(),
    };
    assert!(error.contains("does not list this node") && *is_unlisted.borrow(), "{error}");
    assert!(!removed.credentials.current().certificate.is_valid_at(SystemTime::now()));
}

#[tokio::test]
async fn a_manager_without_a_majority_replaces_no_expired_certificate() {
    let (first, second, third) = three_managers().await;
    let request = proven(&dated(&first.cluster.authority, second.id(), PAST));
    let _dirs = [second.stop().await, third.stop().await];
    expect_status(ask_late(&first, &request).await, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn a_request_needs_the_key_of_a_certificate_from_the_clusters_ca() {
    let manager = Manager::start().await;
    let id = manager.worker().await.membership.identity.node;
    let own = dated(&manager.cluster.authority, id, PAST);
    let foreign = dated(&Authority::new("other").unwrap(), id, PAST);
    let without_key = Identity { key: foreign.key.clone(), ..own.clone() };
    let mut altered = proven(&own);
    altered.csr = proven(&own).csr;
    let nonsense = Identity { chain: "x".to_owned(), ..own.clone() };
    for request in [proven(&foreign), proven(&without_key), altered, proven(&nonsense)] {
        expect_status(ask_late(&manager, &request).await, StatusCode::FORBIDDEN);
    }
    let of_another_node = CertificateRequest::new(manager.cluster.identity.node).unwrap();
    expect_status(
        ask_late(&manager, &own.prove(of_another_node.csr()).unwrap()).await,
        StatusCode::BAD_REQUEST,
    );
}

#[tokio::test]
async fn an_old_key_is_of_no_use_while_its_node_has_a_valid_certificate() {
    let manager = Manager::start().await;
    let worker = Member::join(&manager).await;
    let request = proven(&dated(&manager.cluster.authority, worker.id(), PAST));
    expect_status(ask_late(&manager, &request).await, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_join_names_the_dates_of_the_managers_certificate() {
    for (year, cause) in [(PAST, "has expired"), (FUTURE, "is not valid yet")] {
        let (first, second, third) = three_managers().await;
        // Without a majority, it keeps that certificate.
        let _dirs = [second.stop().await, third.stop().await];
        let (dir, NewCluster { authority, token, .. }) = first.stop().await;
        let manager = start_dated(&dir, &authority, year).await;
        let error = join(&token, manager.server.local_addr(), node()).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert!(error.hint().unwrap().starts_with("check the clocks"), "{error:?}");
    }
}

#[tokio::test]
async fn a_recovery_hears_only_members_whose_certificates_have_expired() {
    let manager = Manager::start().await;
    let me = manager.cluster.identity.node;
    let early = Member::join(&manager).await;
    let saved = backup(&manager.role, manager.dir.path()).unwrap();
    let late = Member::join(&manager).await;
    manager.log.propose(network("since")).await.unwrap();
    for member in [&early, &late] {
        wait_until(member.log.watch(), |intent| has_network(intent, "since")).await;
    }
    let node = manager.log.watch().borrow().nodes[&me].clone();
    let (_dir, NewCluster { authority, .. }) = manager.stop().await;
    for member in [&early, &late] {
        member.credentials.renew(dated(&authority, member.id(), PAST)).unwrap();
    }

    let restoration = Restoration::new(&saved, node.clone()).unwrap();
    let inquiry = Inquiry::hold(&restoration.identity, &node, restoration.intent(), None).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let report = restoration.store(&store, &inquiry).unwrap();
    let intent = stored_intent(&store).unwrap();
    assert!(has_network(&intent, "since") && !intent.nodes.contains_key(&late.id()), "{report:?}");
    assert!(!format!("{report:?}").contains("another CA"), "{report:?}");
}

#[tokio::test]
async fn an_old_backup_does_not_bring_back_a_node_whose_removal_is_forgotten() {
    let manager = Manager::start().await;
    let id = manager.worker().await.membership.identity.node;
    let witnesses = [Member::join(&manager).await, Member::join(&manager).await];
    let mut saved = backup(&manager.role, manager.dir.path()).unwrap();
    saved.taken_at -= u64::from(Cluster::CERT_LIFETIME.0) * 2;
    manager.log.propose(Command::RemoveNode { id, force: false }).await.unwrap();
    forget(&manager, id).await;
    manager.log.propose(network("last")).await.unwrap();
    for witness in &witnesses {
        wait_until(witness.log.watch(), |intent| has_network(intent, "last")).await;
    }
    let node = manager.log.watch().borrow().nodes[&manager.cluster.identity.node].clone();
    manager.stop().await;

    let restoration = Restoration::new(&saved, node.clone()).unwrap();
    let inquiry = Inquiry::hold(&restoration.identity, &node, restoration.intent(), None).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let report = restoration.store(&store, &inquiry).unwrap();
    assert!(stored_intent(&store).unwrap().removed.contains(&id), "{report:?}");
}
