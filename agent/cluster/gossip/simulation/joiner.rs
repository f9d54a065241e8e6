//! Tests a node that joins a large cluster: a single exchange, over a stream in memory, delivers all facts and members
//! to it. `make bench` runs this in an optimized build, and prints how long it takes.

use std::time::{Duration, Instant};

use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::size::{ENDPOINTS, all_facts, endpoints};
use super::world::{addr, id};
use crate::gossip::exchange::{NodeHandle, initiate, respond};
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::node::{Command, Input, Node};
use crate::gossip::samples::{by_id, fact, keys, peer, signer};
use crate::gossip::snapshot::Snapshot;

const NODES: usize = if cfg!(debug_assertions) { 50 } else { 1000 };
/// The size of the stream's buffer in each direction, in bytes.
const STREAM_BUFFER: usize = 64 << 10;

#[tokio::test]
async fn one_exchange_delivers_all_facts_to_a_joining_node() {
    let (facts, signatures) = all_facts(NODES);
    let mut member = node(0);
    member.load(&facts, &signatures);
    member.handle(Input::Announce(Box::new(fact(0)), by_id(endpoints(0))), Duration::ZERO);
    let members = (0..NODES).map(|index| foca::Member::alive(MemberIdentity::new(id(index), addr(index), 1)));
    member.handle(Input::Members(members.collect()), Duration::ZERO);

    let started = Instant::now();
    let (joiner_commands, joiner_inbox) = unbounded_channel();
    let (member_commands, member_inbox) = unbounded_channel();
    let joiner_handle = NodeHandle::new(joiner_commands.downgrade());
    let member_handle = NodeHandle::new(member_commands.downgrade());
    let joiner = tokio::spawn(handle_requests(node(NODES), joiner_inbox));
    let member = tokio::spawn(handle_requests(member, member_inbox));
    let ((mut near, mut left), (mut right, mut far)) = (duplex(STREAM_BUFFER), duplex(STREAM_BUFFER));
    let relay = tokio::spawn(async move { copy_bidirectional(&mut left, &mut right).await });
    let (initiated, responded) =
        tokio::join!(initiate(&mut near, &joiner_handle), respond(&mut far, &member_handle));
    initiated.unwrap();
    responded.unwrap();
    drop((near, far, joiner_commands, member_commands));

    let mut joiner = joiner.await.unwrap();
    member.await.unwrap();
    // After one second, the next snapshot is due in any case.
    joiner.handle(Input::ExchangeEnded(id(0), true), Duration::from_secs(1));
    let snapshot: Snapshot = Snapshot::clone(&joiner.snapshot());
    let took = started.elapsed();
    assert!(snapshot.synced);
    assert_eq!(snapshot.view.endpoint_count(), NODES * ENDPOINTS);
    let (sent, received) = relay.await.unwrap().unwrap();
    println!(
        "a joiner has the facts of {NODES} nodes with {ENDPOINTS} endpoints each after {:.2} s of both sides' work; \
         it sent {:.2} MB and received {:.2} MB (without TLS)",
        took.as_secs_f64(),
        sent as f64 / 1e6,
        received as f64 / 1e6
    );
}

/// A node that knows only the intent.
fn node(index: usize) -> Node {
    let me = MemberIdentity::new(id(index), addr(index), 1);
    let mut node = Node::new(&me, keys(), signer(me.node()), 7);
    let peers = (0..=NODES).map(|index| peer(id(index), addr(index)));
    node.handle(Input::Peers(peers.collect()), Duration::ZERO);
    node
}

/// Handles the requests of an exchange, as the driver does, until the channel is closed.
async fn handle_requests(mut node: Node, mut inbox: UnboundedReceiver<Command>) -> Node {
    while let Some(command) = inbox.recv().await {
        if let Command::Exchange(request) = command {
            node.handle_exchange(request, Duration::ZERO);
        }
    }
    node
}
