//! Managers that stop answering. The tests pause the clock, which then jumps to the next deadline.

use bytes::Bytes;
use http_body_util::BodyExt as _;
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::Descent;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::identity::{ClientCertificate, manager_name};
use crate::peers::client::{Connection, get};
use crate::peers::table::WATCH;

#[tokio::test]
async fn a_manager_sends_keepalives_while_nothing_changes() {
    let manager = Manager::start().await;
    let member = manager.cluster.identity.client_config().unwrap();
    let mut body = get(manager.addr(), &member, WATCH.row.path).await.unwrap();
    let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(whole_intent(&first), **manager.log.watch().borrow());
    tokio::time::pause();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), Bytes::from_static(b"\n"));
}

#[tokio::test]
async fn a_connection_is_not_used_again_just_before_the_server_closes_it() {
    let manager = Manager::start().await;
    let tls = manager.cluster.identity.client_config().unwrap();
    let connection = Connection::open(manager.addr(), &tls, manager_name()).await.unwrap();
    tokio::time::pause();
    assert!(connection.is_usable(&tls));
    tokio::time::advance(Duration::from_secs(4)).await;
    assert!(!connection.is_usable(&tls));
}

#[tokio::test]
async fn a_command_is_sent_to_the_next_manager_if_one_does_not_answer() {
    let manager = Manager::start().await;
    // The kernel accepts connections to this socket, as it does for a stopped process, but nobody answers on them.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seeds = vec![frozen.local_addr().unwrap(), manager.addr()];
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let log = Follower::start(store, credentials_of(&manager.cluster.identity), seeds).unwrap();
    log.propose(network("net")).await.unwrap();
}

#[tokio::test]
async fn a_follower_gives_up_a_manager_that_sends_nothing() {
    let manager = Manager::start().await;
    let cluster = &manager.cluster;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let acceptor =
        TlsAcceptor::from(credentials_of(&cluster.identity).server_config(ClientCertificate::Required));
    let silent = tokio::spawn(async move {
        let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        let mut request = [0; 1024];
        // The first request asks about the history.
        let _ = stream.read(&mut request).await.unwrap();
        let body = codec::encode(&Descent::Continues).unwrap();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
        let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        let _ = stream.read(&mut request).await.unwrap();
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let line = r#"{"whole":"#.to_owned() + &serde_json::to_string(&Intent::default()).unwrap() + "}\n";
        let chunk = format!("{head}{:x}\r\n{line}\r\n", line.len());
        stream.write_all(chunk.as_bytes()).await.unwrap();
        let _ = stream.read(&mut request).await;
    });

    let dir = tempfile::tempdir().unwrap();
    let log =
        Follower::start(Store::open(dir.path()).unwrap(), credentials_of(&cluster.identity), vec![addr])
            .unwrap();
    wait_until(log.status(), |link| link.reachable).await;
    tokio::time::pause();
    let link = wait_until(log.status(), |link| !link.reachable).await;
    assert!(link.last_error.unwrap().contains("has sent nothing for"));
    silent.await.unwrap();
}
