//! Runs exchanges with a hostile peer, as functions of the bytes that the peer sends. `tests/fuzz` uses this module,
//! because it cannot access the private parts of gossip, and so do unit tests. Outside of tests, only the feature
//! `scaffolding` compiles it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::Endpoint;
use overlay_core::cluster::facts::{FactStore, NodeFact};
use tokio::sync::mpsc;

use super::exchange::{NodeHandle, initiate, respond};
use super::hearsay::MemberIdentity;
use super::messages::Offer;
use super::node::{Command, Input, Node};
use super::samples::{addr, by_id, endpoint, fact, keys, node, peer, signature, signer};
use super::snapshot::Snapshot;

/// When exchanges take place. By then, a node has published everything that it knew before.
const EXCHANGE_AT: Duration = Duration::from_millis(100);
/// When a node has published the result of an exchange, but its own timers cannot have declared any member down yet.
pub(super) const RESULT_AT: Duration = Duration::from_millis(200);

/// A node's side in an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Initiator,
    Responder,
}

/// The bytes that the initiator and the responder send in a correct exchange.
pub fn exchange_seeds() -> [Vec<u8>; 2] {
    let (mut initiator, mut responder) = (Vec::new(), Vec::new());
    // Each side gets only as far as it has received bytes from the other. After two rounds, both have sent everything.
    for _ in 0..2 {
        initiator = run_side(&mut sample_node(1), Side::Initiator, &responder).0;
        responder = run_side(&mut sample_node(2), Side::Responder, &initiator).0;
    }
    [initiator, responder]
}

/// Lets a node start an exchange, and another node answer one, with a peer that sends these bytes.
///
/// # Panics
/// If the exchange changes a node's own facts, if it fails but still changes facts, or if it makes a node show other
/// nodes than those that the intent lists.
pub fn exchange(bytes: &[u8]) {
    for side in [Side::Initiator, Side::Responder] {
        let mut target = sample_node(1);
        let before = snapshot_at(&mut target, EXCHANGE_AT);
        let (_, result) = run_side(&mut target, side, bytes);
        let after = snapshot_at(&mut target, RESULT_AT);
        assert_eq!(own_facts(&after), own_facts(&before), "{side:?}: its own facts have changed");
        assert!(
            result.is_ok() || after.view == before.view,
            "{side:?}: {result:?}, and yet facts have changed"
        );
        let listed = BTreeSet::from([1, 2, 3].map(node));
        assert!(after.alive.is_subset(&listed), "{side:?}: it shows an unknown node");
    }
}

/// The facts of [`sample_node`] 1 in its own snapshot.
fn own_facts(snapshot: &Snapshot) -> (Option<&NodeFact>, Vec<&Endpoint>) {
    let me = node(1);
    (snapshot.view.node(me), snapshot.view.endpoints_of(me).collect())
}

/// One of three nodes that are members of one cluster. Nodes 1 and 2 have endpoints that the other one does not know
/// yet. Of node 3, node 1 knows older facts than node 2.
pub(super) fn sample_node(number: u8) -> Node {
    let members = [1, 2, 3].map(|number| MemberIdentity::new(node(number), addr(number), 1));
    let mut sample =
        Node::new(&members[usize::from(number) - 1], keys(), signer(node(number)), number.into());
    let mut third = FactStore::new(node(3), 1);
    let mut announce = |endpoints: &[Endpoint]| {
        let delta = third.announce(&fact(3), endpoints)?;
        Some((delta, signature(node(3), &third).1))
    };
    let mut deltas = vec![announce(&[endpoint(30), endpoint(31)])];
    if number == 2 {
        deltas.push(announce(&[endpoint(31), endpoint(32)]));
    }
    let peers = [1, 2, 3].map(|number| peer(node(number), addr(number)));
    for input in [
        Input::Peers(peers.to_vec()),
        Input::Members(members.map(foca::Member::alive).to_vec()),
        Input::Announce(Box::new(fact(number)), by_id([endpoint(number * 10)])),
        Input::Merge(Offer { deltas: deltas.into_iter().flatten().collect(), settled: false }),
    ] {
        sample.handle(input, Duration::ZERO);
    }
    sample
}

/// The node's snapshot at this time.
pub(super) fn snapshot_at(node: &mut Node, at: Duration) -> Arc<Snapshot> {
    node.handle(Input::Wake, at);
    node.snapshot()
}

/// Runs a node's side of an exchange with a peer that sends these bytes. Returns the bytes that the node sends, and the
/// result.
pub(super) fn run_side(node: &mut Node, side: Side, bytes: &[u8]) -> (Vec<u8>, io::Result<()>) {
    let (commands, mut inbox) = mpsc::unbounded_channel();
    let handle = NodeHandle::new(commands.downgrade());
    let mut sent = Vec::new();
    let mut stream = tokio::io::join(bytes, &mut sent);
    let exchange = async move {
        // This closes the channel when the exchange has ended, and that ends the loop below.
        let _commands = commands;
        match side {
            Side::Initiator => initiate(&mut stream, &handle).await,
            Side::Responder => respond(&mut stream, &handle).await,
        }
    };
    let answers = async {
        while let Some(Command::Exchange(request)) = inbox.recv().await {
            node.handle_exchange(request, EXCHANGE_AT);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let both = async { tokio::join!(exchange, answers) };
    let (result, ()) = runtime.expect("a runtime without drivers needs nothing").block_on(both);
    (sent, result)
}
