//! Join tokens, renewal of certificates, removed nodes, and rotation of the CA.

use std::sync::atomic::{AtomicBool, Ordering};

use hyper::StatusCode;

use super::access::tls_stream;
use super::peers::serve_worker;
use super::several_managers::{Member, three_managers};
use super::*;
use crate::identity::{
    Authority, CertificateRequest, NodeCertificate, Secret, Token, joining_client_config, server_name,
};
use crate::peers::RaftGroupStatus;
use crate::peers::client::{ClientError, Connection, get, post};
use crate::peers::table::{APPLIED, JOIN, RAFT_READ, WATCH};
use crate::peers::wire::{AppliedRequest, JoinRefusal, JoinRequest, JoinResponse};

/// Whether the certificate is a manager's, or a worker's if `manager` is false.
fn has_certificate_of(credentials: &Credentials, manager: bool) -> bool {
    credentials.current().certificate.manager == manager
}

#[tokio::test]
async fn a_node_that_joins_with_the_managers_token_becomes_a_manager() {
    let manager = Manager::start().await;
    let secret = manager.role.state().unwrap().secrets.manager_secret.0.parse().unwrap();
    let token = Token { ca: manager.cluster.token.ca, secret };
    let membership = join(&token, manager.addr(), node()).await.unwrap();
    assert!(membership.intent.nodes[&membership.identity.node].manager);
    assert!(has_certificate_of(&credentials_of(&membership.identity), true));
}

#[tokio::test]
async fn a_token_is_rejected_after_its_rotation() {
    let manager = Manager::start().await;
    let secret = Secret::random();
    let rotate = Command::RotateToken { manager: false, secret: secret.to_string().into() };
    manager.log.propose(rotate).await.unwrap();
    assert!(matches!(manager.join(node()).await.unwrap_err(), JoinError::WrongSecret { .. }));
    let token = Token { ca: manager.cluster.token.ca, secret };
    join(&token, manager.addr(), node()).await.unwrap();
}

#[tokio::test]
async fn the_number_of_wrong_tokens_is_limited() {
    let manager = Manager::start().await;
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    let mut answers = Vec::new();
    for _ in 0..7 {
        let request = CertificateRequest::new(NodeId::from_bytes([1; 16])).unwrap();
        let secret = Secret::random().to_string();
        let query = JoinRequest { secret, csr: request.csr().to_owned(), node: node() };
        let answer: Result<Result<JoinResponse, JoinRefusal>, _> =
            post(manager.addr(), &stranger, JOIN, &query).await;
        answers.push(match answer {
            Ok(Err(JoinRefusal::WrongSecret)) => StatusCode::OK,
            Err(ClientError::Status { status, .. }) => status,
            other => panic!("{:?}", other.map(|answer| answer.err())),
        });
    }
    let [processed @ .., sixth, seventh] = &answers[..] else { panic!("{answers:?}") };
    assert!(processed.iter().all(|status| *status == StatusCode::OK), "{answers:?}");
    assert_eq!([*sixth, *seventh], [StatusCode::TOO_MANY_REQUESTS; 2]);
    let error = manager.join(node()).await.unwrap_err();
    assert!(
        matches!(error, JoinError::TooManyGuesses { .. }),
        "the right token must be rejected as well: {error}"
    );
    assert!(error.hint().is_some());
}

#[tokio::test]
async fn a_removed_node_is_disconnected_and_cannot_connect_again() {
    let manager = Manager::start().await;
    let (one, other) = (manager.worker().await, manager.worker().await);
    let removed = one.membership.identity.clone();
    let removed_tls = removed.client_config().unwrap();
    let applied = watch::Sender::new(0);
    let intent = Arc::clone(&other.log.watch().borrow());
    assert!(intent.nodes.contains_key(&removed.node));
    let (peer, server) = serve_worker(other, &applied).await;
    let addr = SocketAddr::new(peer.addr, peer.api_port);
    let mut open = Connection::open(addr, &removed_tls, server_name()).await.unwrap();
    let request = AppliedRequest { version: 0, wait: Duration::ZERO, mark: None };
    open.post(APPLIED, &request).await.unwrap();

    manager.log.propose(Command::RemoveNode { id: removed.node, force: false }).await.unwrap();
    let disconnected = async {
        // The connection was open before the removal, and the other node learns of the removal a moment later.
        while open.post(APPLIED, &request).await.is_ok() {}
    };
    timeout(Duration::from_secs(30), disconnected).await.expect("a removed node is still answered");
    for (addr, name) in [(addr, server_name()), (manager.addr(), crate::identity::manager_name())] {
        let outcome =
            async { Connection::open(addr, &removed_tls, name).await?.post(APPLIED, &request).await };
        let error = outcome.await.unwrap_err();
        assert!(
            matches!(error, ClientError::Excluded(_) | ClientError::NoResponse(_) | ClientError::NotSent(_)),
            "{error}"
        );
    }
    wait_until(one.log.status(), |link| link.excluded == Some(Exclusion::Removed) && !link.reachable).await;
    assert!(get(manager.addr(), &removed_tls, WATCH.row.path).await.is_err());
    server.stop().await;
}

#[tokio::test]
async fn a_worker_recognizes_that_its_managers_address_belongs_to_another_cluster() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let addr = manager.addr();
    let previous = manager.log.watch().borrow().nodes[&manager.cluster.identity.node].clone();
    manager.stop().await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node { id: NodeId::from_bytes(rand::random()), ..previous };
    let cluster =
        init_cluster(&Store::open(dir.path()).unwrap(), node, Cluster::CERT_LIFETIME, Default::default())
            .unwrap();
    let _new_cluster = Manager::restart(dir, cluster).await;

    let other = Exclusion::OtherCluster { manager: addr };
    let link = wait_until(worker.log.status(), |link| link.excluded.is_some()).await;
    assert_eq!((link.excluded, link.reachable), (Some(other), false));
    assert_eq!(link.last_error.as_deref(), Some("it belongs to another cluster"));
    let error = worker.log.propose(network("net")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Excluded(excluded) if excluded == other), "{error}");
}

#[tokio::test]
async fn a_worker_cannot_use_the_routes_between_managers() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let tls = worker.membership.identity.client_config().unwrap();
    let read: Result<RaftGroupStatus, _> = post(manager.addr(), &tls, RAFT_READ, &()).await;
    assert!(matches!(read, Err(ClientError::Status { status: StatusCode::FORBIDDEN, .. })), "{read:?}");
}

#[tokio::test]
async fn a_demoted_manager_loses_access_and_its_managers_certificate() {
    let (first, second, _third) = three_managers().await;
    let tls = second.credentials.client_config();
    let read = async || post(first.addr(), &tls, RAFT_READ, &()).await;
    read().await.unwrap();
    first.log.propose(Command::SetRole { node: second.id(), manager: false }).await.unwrap();
    let outcome = read().await;
    assert!(matches!(outcome, Err(ClientError::Status { status: StatusCode::FORBIDDEN, .. })), "{outcome:?}");
    wait_until(second.credentials.watch(), |credentials| !credentials.certificate.manager).await;
    let dir = second.stop().await;
    let kept: Identity = reopen(&dir).await.get(Key::Identity).unwrap().unwrap();
    assert!(has_certificate_of(&credentials_of(&kept), false), "the renewed certificate was not stored");
}

#[tokio::test]
async fn a_manager_whose_certificate_has_expired_can_force_a_new_cluster() {
    let manager = Manager::start().await;
    manager.log.propose(network("kept")).await.unwrap();
    let (dir, cluster) = manager.stop().await;
    let me = cluster.identity.node;
    let request = CertificateRequest::new(me).unwrap();
    let signed = cluster.authority.sign(request.csr(), me, true, overlay_api::model::Seconds(0)).unwrap();
    let expired = request.complete(signed.chain, cluster.authority.cert().to_owned()).unwrap();
    let store = reopen(&dir).await;
    store.put(Key::Identity, &expired).unwrap();
    crate::managers::force_new_cluster(&store, &Default::default()).unwrap();
    assert_ne!(store.get(Key::Identity).unwrap(), Some(expired));
    drop(store);

    let manager = Manager::restart(dir, cluster).await;
    manager.log.propose(network("new")).await.unwrap();
    assert!(has_network(&manager.log.watch().borrow(), "kept"));
}

#[tokio::test]
async fn a_certificate_is_renewed_before_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let lifetime = Cluster::MIN_CERT_LIFETIME;
    let mut cluster = init_cluster(&store, node(), lifetime, Default::default()).unwrap();
    // This certificate has a third of the usual lifetime left.
    let request = CertificateRequest::new(cluster.identity.node).unwrap();
    let old = overlay_api::model::Seconds(lifetime.0 / 3);
    let signed = cluster.authority.sign(request.csr(), cluster.identity.node, true, old).unwrap();
    cluster.identity = request.complete(signed.chain, cluster.authority.cert().to_owned()).unwrap();
    store.put(Key::Identity, &cluster.identity).unwrap();
    drop(store);

    let ends = cluster.identity.certificate().unwrap().expires_at;
    let manager = Manager::restart(dir, cluster).await;
    let renewed =
        wait_until(manager.credentials.watch(), |renewed| renewed.certificate.expires_at > ends).await;
    let stream = tls_stream(&manager, &manager.credentials.client_config()).await.unwrap();
    let presented = NodeCertificate::parse(&stream.get_ref().1.peer_certificates().unwrap()[0]);
    assert_eq!(presented.as_ref(), Some(&renewed.certificate), "the server presents another certificate");
    drop(stream);
    let (dir, _) = manager.stop().await;
    let stored: Identity = reopen(&dir).await.get(Key::Identity).unwrap().unwrap();
    assert_eq!(stored, renewed.identity);
}

#[tokio::test]
async fn requests_succeed_during_a_rotation_of_the_ca() {
    let (first, second, third) = three_managers().await;
    let worker = Member::join(&first).await;
    let (before, trusted) = (first.cluster.token.clone(), first.cluster.authority.clone());
    let ended = AtomicBool::new(false);
    let requests = async {
        let peers = Peers::new(Arc::clone(&worker.credentials));
        let mut number = 0;
        while !ended.load(Ordering::Relaxed) {
            number += 1;
            second.log.propose(network(&format!("net{number}"))).await.unwrap();
            worker.log.propose(rename(&worker.log, worker.id(), &format!("name{number}"))).await.unwrap();
            let nodes: Vec<Node> = worker.log.watch().borrow().nodes.values().cloned().collect();
            for (node, answer) in
                peers.ask_each(nodes, APPLIED, &AppliedRequest::new(0, Duration::ZERO)).await
            {
                assert!(answer.is_ok(), "{}: {answer:?}", node.hostname);
            }
        }
    };
    let next = Authority::new(&first.log.watch().borrow().cluster.as_ref().unwrap().id).unwrap();
    let rotation = async {
        third.log.propose(Command::AddCa(next.keys().clone())).await.unwrap();
        let done = |intent: &Arc<Intent>| {
            let trusted: Vec<&str> = intent.cluster.as_ref().unwrap().trusted().collect();
            trusted == [next.cert()]
        };
        for log in [&first.log, &second.log, &third.log, &worker.log] {
            wait_until(log.watch(), done).await;
        }
        ended.store(true, Ordering::Relaxed);
    };
    tokio::join!(requests, rotation);

    for credentials in [&first.credentials, &second.credentials, &third.credentials, &worker.credentials] {
        let certificate = credentials.current().certificate.clone();
        assert!(certificate.find_issuer([next.cert()].into_iter()).is_some());
    }
    let error = join(&before, first.addr(), node()).await.unwrap_err();
    assert!(matches!(error, JoinError::WrongCluster { .. }), "{error}");
    let token = Token { ca: next.digest().unwrap(), ..before };
    join(&token, first.addr(), node()).await.unwrap();

    // A certificate that the old CA signs now is rejected.
    let request = CertificateRequest::new(worker.id()).unwrap();
    let signed = trusted.sign(request.csr(), worker.id(), true, Cluster::CERT_LIFETIME).unwrap();
    let forged = request.complete(signed.chain, next.cert().to_owned()).unwrap();
    let outcome = get(first.addr(), &forged.client_config().unwrap(), WATCH.row.path).await;
    assert!(
        matches!(outcome, Err(ClientError::Excluded(Exclusion::OtherCa) | ClientError::NotSent(_))),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_node_that_has_missed_a_rotation_of_the_ca_learns_that_it_is_excluded() {
    let manager = Manager::start().await;
    let former = manager.cluster.authority.clone();
    let next = Authority::new(&manager.log.watch().borrow().cluster.as_ref().unwrap().id).unwrap();
    manager.log.propose(Command::AddCa(next.keys().clone())).await.unwrap();
    let is_done = |intent: &Arc<Intent>| intent.cluster.as_ref().unwrap().trusted().eq([next.cert()]);
    wait_until(manager.log.watch(), is_done).await;

    // It has left before the rotation began, or has heard of the next CA and got no certificate from it.
    for trusted in [former.cert().to_owned(), format!("{}{}", former.cert(), next.cert())] {
        let node = NodeId::from_bytes(rand::random());
        let request = CertificateRequest::new(node).unwrap();
        let signed = former.sign(request.csr(), node, false, Cluster::CERT_LIFETIME).unwrap();
        let tls = request.complete(signed.chain, trusted).unwrap().client_config().unwrap();
        let is_told = async || {
            let error = get(manager.addr(), &tls, WATCH.row.path).await.err();
            error.and_then(|error| error.exclusion(manager.addr())) == Some(Exclusion::OtherCa)
        };
        timeout(Duration::from_secs(20), async { while !is_told().await {} }).await.unwrap();
    }
}
