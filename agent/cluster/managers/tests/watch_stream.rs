//! The stream that carries the intent to a follower, over a real connection.

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use overlay_core::cluster::intent::Revision;

use super::*;
use crate::peers::client::get;
use crate::peers::table::WATCH;

async fn follow(manager: &Manager, identity: &Identity, query: &str) -> Incoming {
    let tls = identity.client_config().unwrap();
    get(manager.addr(), &tls, &format!("{WATCH}{query}")).await.unwrap()
}

/// Reads up to the end of a line. `None` if the stream has ended.
async fn next_line(body: &mut Incoming) -> Option<Bytes> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        let frame = timeout(Duration::from_secs(30), body.frame()).await.expect("no data arrived");
        line.extend_from_slice(&frame?.ok()?.into_data().unwrap());
    }
    Some(line.into())
}

#[tokio::test]
async fn a_small_change_to_a_large_intent_is_a_short_line() {
    let manager = Manager::start().await;
    for number in 0..100 {
        manager.log.propose(network(&format!("net{number}"))).await.unwrap();
    }
    let mut body = follow(&manager, &manager.cluster.identity, "").await;
    let first = next_line(&mut body).await.unwrap();
    assert_eq!(whole_intent(&first), **manager.log.watch().borrow());
    manager.log.propose(network("another")).await.unwrap();
    let change = next_line(&mut body).await.unwrap();
    assert!(change.len() < 1000 && first.len() > 20_000, "{} after {} bytes", change.len(), first.len());
}

#[tokio::test]
async fn a_follower_with_the_newest_intent_is_sent_one_byte() {
    let manager = Manager::start().await;
    let revision = Revision::of(&manager.log.watch().borrow());
    let mut body = follow(&manager, &manager.cluster.identity, &format!("?held={revision}")).await;
    assert_eq!(next_line(&mut body).await.unwrap(), Bytes::from_static(b"\n"));
    manager.log.propose(network("net")).await.unwrap();
    assert!(next_line(&mut body).await.unwrap().starts_with(br#"{"change""#));
}

#[tokio::test]
async fn the_stream_to_a_removed_node_ends() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let identity = &worker.membership.identity;
    let mut body = follow(&manager, identity, "").await;
    next_line(&mut body).await.unwrap();
    manager.log.propose(Command::RemoveNode { id: identity.node, force: true }).await.unwrap();
    assert_eq!(next_line(&mut body).await, None);
    let link = wait_until(worker.log.status(), |link| !link.reachable).await;
    assert!(link.last_error.is_some());
}
