//! The server rejects clients without a valid certificate, and requests that are not allowed, malformed or too large.

use std::collections::BTreeMap;

use hyper::StatusCode;
use overlay_api::ApiError;
use overlay_core::cluster::intent::{AdmitNode, Cluster, IntentError};
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::identity::{Authority, CertificateRequest, Identity, joining_client_config, server_name};
use crate::peers::client::{ClientError, get, post};
use crate::peers::table::{JOIN, PROPOSE, WATCH};
use crate::peers::wire::{
    JoinRefusal, JoinRequest, JoinResponse, MAX_JOIN_REQUEST, MAX_REQUEST, ProposeResponse,
};

type ProposeResult = Result<ProposeResponse, IntentError>;

async fn propose(manager: &Manager, tls: &Arc<ClientConfig>) -> Result<ProposeResult, ClientError> {
    post(manager.addr(), tls, PROPOSE, &network("net")).await
}

fn status<T>(outcome: Result<T, ClientError>) -> StatusCode {
    match outcome {
        Err(ClientError::Status { status, .. }) => status,
        Err(error) => panic!("{error}"),
        Ok(_) => StatusCode::OK,
    }
}

/// An identity whose certificate `authority` signed, and which trusts `ca`.
fn signed_by(authority: &Authority, ca: &Authority) -> Identity {
    let node = NodeId::from_bytes(rand::random());
    let request = CertificateRequest::new(node).unwrap();
    let signed = authority.sign(request.csr(), node, false, Cluster::CERT_LIFETIME).unwrap();
    request.complete(signed.chain, ca.cert().to_owned()).unwrap()
}

pub(super) async fn tls_stream(
    manager: &Manager,
    tls: &Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(manager.addr()).await?;
    TlsConnector::from(Arc::clone(tls)).connect(server_name(), stream).await
}

/// Announces a request body of `length` bytes, and sends `sent` of them. Returns the response's first line.
async fn upload(
    manager: &Manager,
    tls: &Arc<ClientConfig>,
    path: &str,
    length: usize,
    sent: usize,
) -> String {
    let mut stream = tls_stream(manager, tls).await.unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![0; sent]).await.unwrap();
    let mut response = [0; 64];
    let read =
        timeout(Duration::from_secs(30), stream.read(&mut response)).await.expect("no response").unwrap();
    String::from_utf8_lossy(&response[..read]).lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn a_client_without_a_certificate_can_only_join() {
    let manager = Manager::start().await;
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    assert_eq!(status(propose(&manager, &stranger).await), StatusCode::FORBIDDEN);
    assert_eq!(status(get(manager.addr(), &stranger, WATCH.row.path).await), StatusCode::FORBIDDEN);
    assert_eq!(status(get(manager.addr(), &stranger, "/v1/anything").await), StatusCode::FORBIDDEN);
    assert!(!has_network(&manager.log.watch().borrow(), "net"));
}

#[tokio::test]
async fn the_server_closes_a_connection_with_another_cas_certificate() {
    let manager = Manager::start().await;
    let foreign = signed_by(&Authority::new("other").unwrap(), &manager.cluster.authority);
    let outcome = propose(&manager, &foreign.client_config().unwrap()).await;
    // In TLS 1.3, the client completes its side of the handshake before the server checks its certificate.
    assert!(matches!(outcome, Err(ClientError::NoResponse(_) | ClientError::NotSent(_))), "{outcome:?}");
    assert!(!has_network(&manager.log.watch().borrow(), "net"));
}

#[tokio::test]
async fn a_client_rejects_a_server_with_another_cas_certificate() {
    let manager = Manager::start().await;
    let other = Authority::new("other").unwrap();
    let outcome = propose(&manager, &signed_by(&other, &other).client_config().unwrap()).await;
    assert!(matches!(outcome, Err(ClientError::Untrusted(_))), "{outcome:?}");
}

#[tokio::test]
async fn a_valid_certificate_of_an_unknown_node_is_rejected() {
    let manager = Manager::start().await;
    let authority = &manager.cluster.authority;
    let unlisted = signed_by(authority, authority).client_config().unwrap();
    let unknown = |error| matches!(error, ClientError::Excluded(Exclusion::Unknown));
    assert!(propose(&manager, &unlisted).await.is_err_and(unknown));
    assert!(get(manager.addr(), &unlisted, WATCH.row.path).await.is_err_and(unknown));
}

#[tokio::test]
async fn an_unknown_node_reports_that_it_is_excluded_and_keeps_its_replica() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let known = worker.log.watch().borrow().nodes[&worker.membership.identity.node].clone();
    let authority = &manager.cluster.authority;
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let replica = Intent::clone(&worker.log.watch().borrow());
    store.put(Key::IntentReplica, &replica).unwrap();
    let identity = signed_by(authority, authority);
    let node = identity.node;
    let unknown = Follower::start(store.clone(), credentials_of(&identity), vec![manager.addr()]).unwrap();
    let link = wait_until(unknown.status(), |link| link.excluded.is_some()).await;
    assert_eq!((link.excluded, link.reachable), (Some(Exclusion::Unknown), false));
    let error = unknown.propose(network("net")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Excluded(Exclusion::Unknown)), "{error}");
    assert!(ApiError::from(error).hint.is_some_and(|hint| hint.contains("leave --force")));
    assert_eq!(stored_intent(&store).unwrap(), replica);

    let node = Node { id: node, addr: [127, 0, 9, 9].into(), ..known };
    let issuer = replica.cluster.unwrap().ca_cert;
    let admitted = Command::AdmitNode(AdmitNode { node, issuer, replaces: None });
    manager.log.propose(admitted).await.unwrap();
    wait_until(unknown.status(), |link| link.reachable && link.excluded.is_none()).await;
}

#[tokio::test]
async fn a_worker_may_only_propose_changes_to_itself() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let intent = Intent::clone(&manager.log.watch().borrow());
    let own = intent.nodes[&worker.membership.identity.node].clone();
    let foreign = intent.nodes[&manager.cluster.identity.node].clone();

    let ca = intent.cluster.as_ref().unwrap().ca_cert.clone();

    for command in [
        Command::PutNode(Node { hostname: "taken over".to_owned(), ..foreign.clone() }),
        Command::SetRole { node: own.id, manager: true },
        Command::RemoveNode { id: foreign.id, force: true },
        network("net"),
        Command::RotateToken { manager: true, secret: "00".to_owned().into() },
        Command::RequestGossipKeyRotation,
        Command::SetCertificateIssuer { node: foreign.id, issuer: ca.clone() },
        Command::SetCertificateIssuer {
            node: own.id,
            issuer: Authority::new("other").unwrap().cert().to_owned(),
        },
    ] {
        let error = worker.log.propose(command).await.unwrap_err();
        let hint = format!("run it on a manager: {} (127.", foreign.hostname);
        let api_error = ApiError::from(error.clone());
        assert!(matches!(error, ProposeError::NotAllowed { .. }), "{error}");
        assert!(api_error.hint.is_some_and(|text| text.starts_with(&hint)));
    }
    assert_eq!(**manager.log.watch().borrow(), intent);
    worker.log.propose(Command::SetCertificateIssuer { node: own.id, issuer: ca }).await.unwrap();
    worker.log.propose(Command::PutNode(Node { hostname: "renamed".to_owned(), ..own })).await.unwrap();
}

#[tokio::test]
async fn a_repeated_request_to_join_succeeds_only_with_the_same_key() {
    let manager = Manager::start().await;
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    let first = CertificateRequest::of_new_node().unwrap();
    let node = Node { id: first.node(), ..node() };
    let second = CertificateRequest::new(node.id).unwrap();
    let ask = async |request: &CertificateRequest| {
        let secret = manager.cluster.token.secret.to_string();
        let query = JoinRequest { secret, csr: request.csr().to_owned(), node: node.clone() };
        let response: Result<JoinResponse, JoinRefusal> =
            post(manager.addr(), &stranger, JOIN, &query).await.unwrap();
        response
    };
    assert!(ask(&first).await.is_ok());
    assert!(matches!(ask(&second).await, Err(JoinRefusal::AlreadyMember)));
    let again = ask(&first).await.unwrap();
    first.complete(again.chain, again.ca).unwrap();
}

#[tokio::test]
async fn tls_1_2_is_rejected() {
    let manager = Manager::start().await;
    let mut roots = RootCertStore::empty();
    let chain = manager.cluster.authority.cert().as_bytes();
    let ca = rustls::pki_types::pem::PemObject::from_pem_slice(chain).unwrap();
    roots.add(ca).unwrap();
    let config = |versions: &[&'static rustls::SupportedProtocolVersion]| {
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config.with_protocol_versions(versions).unwrap();
        Arc::new(config.with_root_certificates(roots.clone()).with_no_client_auth())
    };
    tls_stream(&manager, &config(&[&rustls::version::TLS13])).await.unwrap();
    let error = tls_stream(&manager, &config(&[&rustls::version::TLS12])).await.unwrap_err();
    assert!(error.to_string().contains("ProtocolVersion"), "{error}");
}

#[tokio::test]
async fn too_large_bodies_are_rejected() {
    let manager = Manager::start().await;
    let member = manager.cluster.identity.client_config().unwrap();
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    let too_large = "HTTP/1.1 413 Payload Too Large";
    let gigabyte = 1 << 30;
    assert_eq!(upload(&manager, &member, PROPOSE.row.path, gigabyte, MAX_REQUEST + 1).await, too_large);
    assert_eq!(upload(&manager, &stranger, JOIN.row.path, gigabyte, MAX_JOIN_REQUEST + 1).await, too_large);
    assert_eq!(upload(&manager, &stranger, PROPOSE.row.path, gigabyte, 0).await, "HTTP/1.1 403 Forbidden");
}

#[tokio::test]
async fn a_malformed_body_is_answered_with_bad_request() {
    let manager = Manager::start().await;
    let member = manager.cluster.identity.client_config().unwrap();
    let nonsense = BTreeMap::from([("x".to_owned(), "y".to_owned())]);
    let outcome: Result<ProposeResult, _> =
        post(manager.addr(), &member, Route::of(PROPOSE.row), &nonsense).await;
    assert_eq!(status(outcome), StatusCode::BAD_REQUEST);
    let outcome: Result<(), _> = post(manager.addr(), &member, Route::of(JOIN.row), &nonsense).await;
    assert_eq!(status(outcome), StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn the_server_closes_idle_and_garbage_connections_and_serves_others_meanwhile() {
    let manager = Manager::start().await;
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    let mut silent = TcpStream::connect(manager.addr()).await.unwrap();
    let mut headless = tls_stream(&manager, &stranger).await.unwrap();
    headless.write_all(b"GET /v1/watch HTTP/1.1\r\nHost:").await.unwrap();
    let mut garbage = TcpStream::connect(manager.addr()).await.unwrap();
    garbage.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();

    let worker = manager.worker().await;
    worker.log.propose(rename(&worker.log, worker.membership.identity.node, "renamed")).await.unwrap();

    let ended = async {
        let mut rest = Vec::new();
        // The server may close a connection in order, or reset it.
        let _ = garbage.read_to_end(&mut rest).await;
        let _ = silent.read_to_end(&mut rest).await;
        let _ = headless.read_to_end(&mut rest).await;
    };
    timeout(Duration::from_secs(60), ended).await.expect("a connection is still open");
}
