//! Holds the table of requests to what releases send and allow, with a real server whose handlers are stubs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use overlay_api::model::{EndpointId, Protocol, Selector};
use overlay_api::{LockAction, LockRequest};
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::{Cluster, Intent};
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::events::Filter;
use overlay_core::diagnosis::trace::{Probe, ProbeSource};
use rustls::ClientConfig;
use serde::Serialize;
use serde::de::IgnoredAny;
use tokio::sync::watch;

use super::access::Gate;
use super::route::{Errors, Row};
use super::table::{APPLIED, EXAMINE, LOCK, ROWS, TRAFFIC};
use super::wire::*;
use super::*;
use crate::follower::testing::node;
use crate::gossip::Snapshot;
use crate::identity::{Authority, CertificateRequest, Credentials, joining_client_config, server_name};
use crate::limits::rates::RateLimits;

const IN_BODY: Errors = Errors::InBody;
const AS_500: Errors = Errors::Status(StatusCode::INTERNAL_SERVER_ERROR);
const AS_503: Errors = Errors::Status(StatusCode::SERVICE_UNAVAILABLE);

const ANYBODY: &[&str] = &["stranger", "recovering", "worker", "promoted", "leaving", "demoted", "manager"];
const CERTIFIED: &[&str] = &["recovering", "leaving", "demoted", "manager"];
const MEMBERS: &[&str] = &["worker", "promoted", "leaving", "demoted", "manager"];
const MANAGERS_BY_INTENT: &[&str] = &["promoted", "manager"];
const RAFT_GROUP: &[&str] = &["leaving", "manager"];
const MANAGERS: &[&str] = &["manager"];

/// Each request's path, who gets an answer, the time limit in seconds, and how errors travel.
const RELEASED: &[(&str, &[&str], u64, Errors)] = &[
    ("/v1/applied", MEMBERS, 8, AS_503),
    ("/v1/backends-answer", MEMBERS, 4, AS_503),
    ("/v1/ban-list", MEMBERS, 30, AS_503),
    ("/v1/ban-list/enforced", MEMBERS, 25, AS_503),
    ("/v1/ban-list/store", MANAGERS_BY_INTENT, 30, AS_503),
    ("/v1/cover", MANAGERS_BY_INTENT, 45, AS_503),
    ("/v1/dashboard", MEMBERS, 3, AS_503),
    ("/v1/events", MANAGERS_BY_INTENT, 3, IN_BODY),
    ("/v1/examine", MEMBERS, 10, AS_503),
    ("/v1/firewall", MEMBERS, 3, IN_BODY),
    ("/v1/floating-address", MANAGERS_BY_INTENT, 5, IN_BODY),
    ("/v1/floating-address/move", MEMBERS, 3, IN_BODY),
    ("/v1/held", MEMBERS, 3, AS_503),
    ("/v1/held-policies", MEMBERS, 3, IN_BODY),
    ("/v1/history", MEMBERS, 10, AS_503),
    ("/v1/join", ANYBODY, 10, AS_503),
    ("/v1/join/ephemeral", ANYBODY, 10, AS_503),
    ("/v1/join/return", ANYBODY, 10, AS_503),
    ("/v1/join/sight", ANYBODY, 10, AS_503),
    ("/v1/join/ticket", MEMBERS, 3, AS_503),
    ("/v1/knows-endpoints", MEMBERS, 3, IN_BODY),
    ("/v1/lock", MANAGERS_BY_INTENT, 3, IN_BODY),
    ("/v1/managers", MEMBERS, 3, AS_503),
    ("/v1/need", MEMBERS, 8, AS_503),
    ("/v1/open-connections", MANAGERS_BY_INTENT, 4, IN_BODY),
    ("/v1/propose", MEMBERS, 10, AS_503),
    ("/v1/raft/append", RAFT_GROUP, 10, AS_503),
    ("/v1/raft/elect", RAFT_GROUP, 10, AS_503),
    ("/v1/raft/probe", RAFT_GROUP, 10, AS_503),
    ("/v1/raft/propose", MANAGERS, 10, AS_503),
    ("/v1/raft/read", MANAGERS, 10, AS_503),
    ("/v1/raft/snapshot", RAFT_GROUP, 10, AS_503),
    ("/v1/raft/vote", RAFT_GROUP, 10, AS_503),
    ("/v1/read", MEMBERS, 10, AS_503),
    ("/v1/recall", CERTIFIED, 10, AS_503),
    ("/v1/remembered", MEMBERS, 2, IN_BODY),
    ("/v1/renew", MEMBERS, 10, AS_503),
    ("/v1/renew/late", ANYBODY, 10, AS_503),
    ("/v1/replica", CERTIFIED, 10, AS_503),
    ("/v1/replica/member", MEMBERS, 10, AS_503),
    ("/v1/talks", MANAGERS_BY_INTENT, 3, IN_BODY),
    ("/v1/time", MEMBERS, 1, AS_503),
    ("/v1/trace/collect", MEMBERS, 3, IN_BODY),
    ("/v1/trace/inspect", MEMBERS, 3, IN_BODY),
    ("/v1/trace/look-up", MANAGERS_BY_INTENT, 9, IN_BODY),
    ("/v1/trace/own-address", MEMBERS, 3, IN_BODY),
    ("/v1/trace/send", MANAGERS_BY_INTENT, 9, IN_BODY),
    ("/v1/trace/watch", MEMBERS, 3, IN_BODY),
    ("/v1/trace/way-out", MEMBERS, 3, IN_BODY),
    ("/v1/traffic", MEMBERS, 3, AS_500),
    ("/v1/tunnel", MEMBERS, 5, AS_503),
    ("/v1/watch", MEMBERS, 10, AS_503),
];

/// A node that serves, and a client of each kind.
struct Fixture {
    authority: Authority,
    credentials: BTreeMap<&'static str, Arc<Credentials>>,
    node: Node,
    server: Server,
    _intent: watch::Sender<Arc<Intent>>,
}

impl Fixture {
    async fn start(answers: Answers) -> Self {
        let authority = Authority::new("test").unwrap();
        let mut intent = Intent::default();
        let mut credentials = BTreeMap::new();
        // Whether the certificate is a manager's, and whether the intent has the node as a manager, if it has it at all.
        for (name, is_certified, manager) in [
            ("server", true, Some(true)),
            ("recovering", true, None),
            ("unknown", false, None),
            ("worker", false, Some(false)),
            ("promoted", false, Some(true)),
            ("leaving", true, Some(false)),
            ("demoted", true, Some(false)),
            ("manager", true, Some(true)),
        ] {
            let node = Node { hostname: name.to_owned(), ..node() };
            let request = CertificateRequest::new(node.id).unwrap();
            let signed =
                authority.sign(request.csr(), node.id, is_certified, Cluster::CERT_LIFETIME).unwrap();
            let identity = request.complete(signed.chain, authority.cert().to_owned()).unwrap();
            credentials.insert(name, Credentials::new(identity).unwrap());
            if let Some(manager) = manager {
                intent.nodes.insert(node.id, Node { manager, ..node });
            }
        }
        let id = |name: &str| credentials[name].current().identity.node;
        let raft_group = [id("server"), id("promoted"), id("leaving"), id("manager")];
        let node = intent.nodes[&id("server")].clone();
        let intent = watch::Sender::new(Arc::new(intent));
        let gate = Gate {
            me: node.id,
            intent: intent.subscribe(),
            limits: Arc::new(RateLimits::new("test")),
            is_in_raft_group: Box::new(move |node| raft_group.contains(&node)),
        };
        let listen = SocketAddr::new(node.addr, 0);
        let server = Server::start(listen, Arc::clone(&credentials["server"]), answers, gate).await.unwrap();
        let node = Node { api_port: server.local_addr().port(), ..node };
        Self { authority, credentials, node, server, _intent: intent }
    }

    fn peers(&self, name: &str) -> Peers {
        Peers::new(Arc::clone(&self.credentials[name]))
    }

    /// A running member for which gossip has no live node.
    fn lonely_member(&self, name: &str) -> Peers {
        let facts = watch::channel(Arc::new(Snapshot::default())).1;
        Peers::of_member(Arc::clone(&self.credentials[name]), &self.server, facts)
    }

    fn tls(&self, name: &str) -> Arc<ClientConfig> {
        match self.credentials.get(name) {
            Some(credentials) => credentials.client_config(),
            None => joining_client_config(self.authority.digest().unwrap()).unwrap(),
        }
    }

    /// Posts without the table, and returns the body of the response.
    async fn post(&self, name: &str, path: &str, request: &impl Serialize) -> Result<Bytes, ClientError> {
        let mut connection = Connection::open(self.node.api_addr(), &self.tls(name), server_name()).await?;
        connection.exchange(path, encode(request).into()).await
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    codec::encode(value).unwrap()
}

fn lock(holder: &str) -> LockRequest {
    LockRequest::new("shop".parse().unwrap(), holder.to_owned(), LockAction::Take)
}

/// Answers only `LOCK`, and fails with the holder's text unless that is "a".
fn answers_to_lock() -> Answers {
    let mut answers = Answers::default();
    answers.add(LOCK, &(), |(), request, _| async move {
        match request.holder.as_str() {
            "a" => Ok(Some("b".to_owned())),
            other => Err(anyhow::anyhow!("{other}").into()),
        }
    });
    answers
}

#[tokio::test]
async fn each_request_has_the_path_the_access_and_the_time_limit_of_its_release() {
    let mut answers = Answers::default();
    for row in ROWS {
        answers.add(Route::<(), &str>::of(*row), &(), |(), (), _| async { Ok("admitted") });
    }
    let fixture = Fixture::start(answers).await;
    let mut rows = ROWS.to_vec();
    rows.sort_by_key(|row| row.path);
    assert_eq!(rows.len(), RELEASED.len());
    for (row, (path, admitted, seconds, errors)) in rows.iter().zip(RELEASED) {
        assert_eq!((row.path, row.timeout.as_secs(), row.errors), (*path, *seconds, *errors));
        for name in ANYBODY {
            let response = fixture.post(name, path, &()).await;
            let is_admitted = response.as_ref().is_ok_and(|body| body.ends_with(b"admitted"));
            assert_eq!(is_admitted, admitted.contains(name), "{name} asks {path}: {response:?}");
            assert!(
                !matches!(response, Err(ClientError::NoResponse(_) | ClientError::NotSent(_))),
                "{response:?}"
            );
        }
        let response = fixture.post("unknown", path, &()).await;
        assert_eq!(response.is_ok(), *admitted == ANYBODY, "an unknown worker asks {path}: {response:?}");
    }
}

#[tokio::test]
async fn answers_and_refusals_in_the_body_are_encoded_as_a_result() {
    let fixture = Fixture::start(answers_to_lock()).await;
    let refusal = "worker is a worker, and may not take a lock";
    for (name, holder, expected) in
        [("manager", "a", Ok(Some("b"))), ("manager", "broken", Err("broken")), ("worker", "a", Err(refusal))]
    {
        assert_eq!(fixture.post(name, "/v1/lock", &lock(holder)).await.unwrap(), encode(&expected));
        let expected =
            expected.map(|it| it.map(str::to_owned)).map_err(|it| PeerError::Refused(it.to_owned()));
        assert_eq!(fixture.peers(name).ask(&fixture.node, LOCK, &lock(holder)).await, expected);
    }
}

#[tokio::test]
async fn only_a_managers_certificate_lets_another_node_repair_itself() {
    let mut answers = Answers::default();
    answers.add(EXAMINE, &(), |(), _, _| async { Ok(Examined::default()) });
    let fixture = Fixture::start(answers).await;
    let refusal = PeerError::Refused("403 Forbidden: only managers may repair other nodes".to_owned());
    for (name, repair, error) in [
        ("worker", false, None),
        ("worker", true, Some(&refusal)),
        ("promoted", true, Some(&refusal)),
        ("manager", true, None),
    ] {
        let answer = fixture.peers(name).ask(&fixture.node, EXAMINE, &ExamineRequest { repair }).await;
        assert_eq!(answer.as_ref().err(), error, "{name}");
    }
}

#[tokio::test]
async fn only_an_agent_without_the_route_is_too_old() {
    let fixture = Fixture::start(answers_to_lock()).await;
    let node = fixture.node.clone();
    let peers = fixture.peers("manager");
    assert_eq!(peers.ask(&node, TRAFFIC, &()).await, Err(PeerError::TooOld));

    let words = PeerError::TooOld.to_string();
    assert_eq!(peers.ask(&node, LOCK, &lock(&words)).await, Err(PeerError::Refused(words.clone())));
    let of_unknown_node = fixture.peers("unknown").ask(&node, TRAFFIC, &()).await;
    assert!(matches!(of_unknown_node, Err(PeerError::Refused(_))), "{of_unknown_node:?}");

    let member = fixture.lonely_member("manager");
    assert_eq!(member.ask(&node, TRAFFIC, &()).await, Err(PeerError::Away));
    let applied = AppliedRequest::new(0, Duration::ZERO);
    assert_eq!(member.ask(&node, APPLIED, &applied).await, Err(PeerError::TooOld), "it is asked anyway");

    fixture.server.stop().await;
    let of_stopped_agent = peers.ask(&node, TRAFFIC, &()).await;
    assert!(matches!(of_stopped_agent, Err(PeerError::Unreachable(_))), "{of_stopped_agent:?}");
}

#[tokio::test]
async fn the_client_and_the_server_both_end_a_request_at_its_time_limit() {
    let timeout = Duration::from_millis(50);
    let short = Route::<(), ()>::of(Row { timeout, ..TRAFFIC.row });
    let mut answers = Answers::default();
    answers.add(short, &(), |(), (), _| std::future::pending());
    answers.add(APPLIED, &(), |(), _, _| std::future::pending());
    let fixture = Fixture::start(answers).await;

    let response = fixture.post("worker", short.row.path, &()).await;
    assert!(
        matches!(response, Err(ClientError::Status { status: StatusCode::REQUEST_TIMEOUT, .. })),
        "{response:?}"
    );

    let impatient = APPLIED.or_within(|request| request.wait);
    let answer =
        fixture.peers("worker").ask(&fixture.node, impatient, &AppliedRequest::new(0, timeout)).await;
    assert_eq!(answer, Err(PeerError::Timeout(timeout)));
}

#[tokio::test]
async fn a_node_answers_itself_without_a_connection_while_its_server_runs() {
    let fixture = Fixture::start(answers_to_lock()).await;
    let me = Node { api_port: 0, ..fixture.node.clone() };
    let peers = fixture.lonely_member("server");
    assert_eq!(peers.ask(&me, LOCK, &lock("a")).await, Ok(Some("b".to_owned())));
    assert_eq!(peers.ask(&me, LOCK, &lock("broken")).await, Err(PeerError::Refused("broken".to_owned())));
    fixture.server.stop().await;
    assert_eq!(peers.ask(&me, LOCK, &lock("a")).await, Err(PeerError::Away));
}

#[test]
fn bodies_have_the_fields_of_their_release() {
    let endpoint = EndpointId::from_bytes([1; 16]);
    let probe = Probe { protocol: None, port: 1, to: "192.0.2.1:80".parse().unwrap() };
    let address = probe.to.ip();
    let in_use =
        PortInUse { protocol: Protocol::Tcp, port: 1, holder: String::new(), program: Some(String::new()) };
    for (body, expected) in [
        (encode(&InspectRequest { endpoint }), "endpoint"),
        (encode(&LookUpRequest { endpoint, name: String::new() }), "endpoint name"),
        (encode(&WatchProbeRequest { probe }), "probe"),
        (encode(&SendProbeRequest { source: ProbeSource::Host, probe }), "probe source"),
        (encode(&CollectRequest { port: 1 }), "port"),
        (encode(&WayOutRequest { address }), "address"),
        (encode(&EventsRequest { session: 1, filter: Filter::default() }), "filter session"),
        (encode(&ConnectionRecordsRequest { selector: Selector::default() }), "selector"),
        (encode(&LanRequest { ips: [address].into() }), "ips"),
        (encode(&LanFinding::InUse(address, String::new())), "InUse"),
        (encode(&ExamineRequest::default()), "repair"),
        (encode(&Examined::default()), "repaired report"),
        (encode(&in_use), "holder port protocol"),
    ] {
        let fields: BTreeMap<String, IgnoredAny> = codec::decode(&body).unwrap();
        assert_eq!(Vec::from_iter(fields.into_keys()).join(" "), expected);
    }
    assert_eq!(encode(&[LanFinding::NoLan, LanFinding::Free]), encode(&["NoLan", "Free"]));
}

#[test]
fn an_obstacle_to_the_tunnel_travels_as_one_text() {
    for (obstacle, text) in [
        (TunnelObstacle::new("no key"), "no key"),
        (TunnelObstacle::new("no key").cure("wait; ask again"), "no key; wait; ask again"),
    ] {
        assert_eq!(encode(&obstacle), encode(&text));
        assert_eq!(codec::decode::<TunnelObstacle>(&encode(&text)).unwrap(), obstacle);
    }
}
