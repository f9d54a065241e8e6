//! Queries between any two nodes.

use std::net::TcpListener;

use overlay_api::model::{PortRange, Protocol, Publish, PublishMode, ServiceId};

use super::*;
use crate::peers::PeerError;
use crate::peers::table::{APPLIED, PORTS_IN_USE, TRAFFIC};
use crate::peers::wire::AppliedRequest;

/// Starts a worker's API server. Returns the worker's node, with the server's port.
pub(in crate::managers) async fn serve_worker(
    worker: Worker,
    applied: &watch::Sender<u64>,
) -> (Node, Server) {
    let mut answers = Answers::default();
    add_common_answers(&mut answers);
    answers.add(TRAFFIC, &(), |(), (), _| async { Ok(traffic()) });
    let Worker { membership, store, log, .. } = worker;
    let id = membership.identity.node;
    let known = log.watch().borrow().nodes[&id].clone();
    let listen = SocketAddr::new(known.addr, 0);
    let credentials = credentials_of(&membership.identity);
    // The manager role ends when this function returns. The worker does not need it.
    let (role, _role_task) = ManagerRole::start(Arc::clone(&credentials), store, log.watch());
    let log: Arc<dyn IntentLog> = Arc::new(log);
    add_applied_answer(&mut answers, Arc::clone(&log), applied.subscribe());
    let server = serve(listen, log, credentials, role, answers, Arc::new(|_| None)).await.unwrap();
    (Node { api_port: server.local_addr().port(), ..known }, server)
}

/// The counters of the worker's data path.
fn traffic() -> Traffic {
    let drops = [((ServiceId::from_bytes([1; 16]), "too_big".to_owned()), 7)].into();
    Traffic { drops, ..Traffic::default() }
}

fn publish(first: u16, last: u16) -> Publish {
    Publish::new(PortRange::new(first, last).unwrap(), first, Protocol::Tcp, PublishMode::Ingress).unwrap()
}

#[tokio::test]
async fn any_node_answers_queries_of_any_other_node() {
    let manager = Manager::start().await;
    let applied = watch::Sender::new(3);
    let (node, _server) = serve_worker(manager.worker().await, &applied).await;
    let peers = Peers::new(credentials_of(&manager.cluster.identity));

    let listener = TcpListener::bind((node.addr, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    // A port that is only in use on a loopback address does not count, because other hosts cannot reach it.
    let ports = vec![publish(port, port)];
    assert_eq!(peers.ask_each(vec![node.clone()], PORTS_IN_USE, &ports).await, [(node.clone(), Ok(vec![]))]);
    let open = TcpListener::bind(("0.0.0.0", 0)).unwrap();
    let port = open.local_addr().unwrap().port();
    let ports = vec![publish(port, port)];
    let [(_, Ok(in_use))] = &peers.ask_each(vec![node.clone()], PORTS_IN_USE, &ports).await[..] else {
        panic!("no answer")
    };
    assert_eq!((in_use[0].protocol, in_use[0].port), (Protocol::Tcp, port));
    assert!(in_use[0].holder.contains(&std::process::id().to_string()), "{in_use:?}");

    let address = "2001:db8:1111:2222:3333:4444:5555:6666".parse().unwrap();
    let many = vec![publish(10_000, 65_535).on_address(address).unwrap(); 100];
    let [(_, answer)] = &peers.ask_each(vec![node.clone()], PORTS_IN_USE, &many).await[..] else {
        panic!("one answer")
    };
    assert!(answer.is_ok(), "a query with all ports of a service is too large: {answer:?}");

    let wait = Duration::from_secs(5);
    assert_eq!(
        peers.ask_each(vec![node.clone()], APPLIED, &AppliedRequest::new(3, wait)).await,
        [(node.clone(), Ok(3))]
    );
    let next = AppliedRequest::new(4, wait);
    let reached = peers.ask_each(vec![node.clone()], APPLIED, &next);
    let (answer, _) = tokio::join!(reached, async { applied.send_replace(4) });
    assert_eq!(answer, [(node.clone(), Ok(4))]);
    assert_eq!(
        peers.ask_each(vec![node.clone()], APPLIED, &AppliedRequest::new(5, Duration::ZERO)).await,
        [(node.clone(), Ok(4))]
    );
    assert_eq!(peers.ask_each(vec![node.clone()], TRAFFIC, &()).await, [(node, Ok(traffic()))]);
}

#[tokio::test]
async fn the_error_of_a_node_that_does_not_answer_contains_the_cause() {
    let manager = Manager::start().await;
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let node = Node { addr: closed.ip(), api_port: closed.port(), ..node() };
    let peers = Peers::new(credentials_of(&manager.cluster.identity));
    let [(_, Err(PeerError::Unreachable(cause)))] =
        &peers.ask_each(vec![node], APPLIED, &AppliedRequest::new(1, Duration::ZERO)).await[..]
    else {
        panic!("it answers")
    };
    assert!(cause.contains("refused"), "{cause}");
}

#[tokio::test]
async fn a_worker_answers_no_node_of_another_cluster_and_admits_no_new_node() {
    let manager = Manager::start().await;
    let (worker, server) = serve_worker(manager.worker().await, &watch::Sender::new(3)).await;
    let other_cluster = Manager::start().await;
    let peers = Peers::new(credentials_of(&other_cluster.cluster.identity));
    let [(_, answer)] =
        &peers.ask_each(vec![worker], APPLIED, &AppliedRequest::new(1, Duration::ZERO)).await[..]
    else {
        panic!("one answer")
    };
    assert!(answer.is_err(), "{answer:?}");

    let error = join(&manager.cluster.token, server.local_addr(), node()).await.unwrap_err();
    assert!(matches!(error, JoinError::NoManager { .. }), "{error}");
}
