//! Tests of a few nodes that gossip over real sockets on the loopback interface.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::{NodeId, Seconds};
use overlay_core::cluster::facts::{Delta, Record, RecordKey};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::samples::{by_id, endpoint, endpoints_in, fact, keys, node, peer, signer};
use super::seal::Sealer;
use super::signing::Push;
use super::wire::Payload;
use super::*;
use crate::identity::{Authority, CertificateRequest, Credentials};

mod forgery;
mod hostile;
mod rotation;

/// A failed node is noticed within 10 s. This leaves time for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What the nodes of a test share: a CA, and the parts of the intent that gossip uses.
struct Cluster {
    ca: Authority,
    peers: watch::Sender<Vec<GossipPeer>>,
    keys: watch::Sender<Keys>,
}

struct Member {
    gossip: Gossip,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl Cluster {
    fn new() -> Self {
        let ca = Authority::new("test").unwrap();
        Self { ca, peers: watch::Sender::new(Vec::new()), keys: watch::Sender::new(keys()) }
    }

    /// Starts a node on a free port, and lists it in the intent.
    async fn start(&self, node: NodeId, generation: u64) -> Member {
        let gossip = self.start_at(node, generation, "127.0.0.1:0".parse().unwrap()).await.unwrap();
        self.peers.send_modify(|peers| {
            peers.retain(|peer| peer.node != node);
            peers.push(peer(node, gossip.local_addr()));
        });
        Member { snapshots: gossip.watch(), gossip }
    }

    async fn start_at(&self, me: NodeId, generation: u64, bind: SocketAddr) -> anyhow::Result<Gossip> {
        Gossip::start(self.config(me, generation, bind), self.peers.subscribe()).await
    }

    fn config(&self, me: NodeId, generation: u64, bind: SocketAddr) -> GossipConfig {
        let request = CertificateRequest::new(me).unwrap();
        let signed = self.ca.sign(request.csr(), me, false, Seconds(3600)).unwrap();
        let identity = request.complete(signed.chain, self.ca.cert().to_owned()).unwrap();
        GossipConfig {
            me,
            generation,
            bind,
            advertise: bind,
            keys: self.keys.subscribe(),
            signer: signer(me),
            credentials: Credentials::new(identity).unwrap(),
            starts_silent: false,
        }
    }
}

impl Member {
    fn announce(&self, node: u8, endpoints: impl IntoIterator<Item = u8>) {
        self.gossip.announce(fact(node), by_id(endpoints.into_iter().map(endpoint)));
    }

    /// Waits for a snapshot that meets a condition. `what` describes the condition in the error.
    async fn wait_for(&mut self, what: &str, condition: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let found = timeout(TIMEOUT, self.snapshots.wait_for(|snapshot| condition(snapshot))).await;
        match found {
            Ok(found) => found.unwrap().clone(),
            Err(_) => panic!("not seen: {what}; the last was {:#?}", self.gossip.watch().borrow()),
        }
    }

    /// Waits until this node shows exactly these endpoints of another one.
    async fn wait_for_endpoints(&mut self, owner: u8, endpoints: &[u8]) {
        let what = format!("endpoints {endpoints:?} of {owner}");
        self.wait_for(&what, |snapshot| endpoints_in(snapshot, owner) == endpoints).await;
    }
}

#[tokio::test]
async fn announced_facts_reach_all_other_nodes() {
    let cluster = Cluster::new();
    let mut members =
        [cluster.start(node(1), 1).await, cluster.start(node(2), 1).await, cluster.start(node(3), 1).await];
    members[0].announce(1, [10, 11]);
    members[1].announce(2, [20]);
    members[2].announce(3, []);
    for member in &mut members {
        member.wait_for_endpoints(1, &[10, 11]).await;
        member.wait_for_endpoints(2, &[20]).await;
        let all = |snapshot: &Snapshot| snapshot.view.node(node(3)) == Some(&fact(3));
        let snapshot = member.wait_for("node 3's fact", all).await;
        assert_eq!(*snapshot.alive, BTreeSet::from([node(1), node(2), node(3)]));
    }

    members[0].announce(1, [11, 12]);
    for member in &mut members {
        member.wait_for_endpoints(1, &[11, 12]).await;
    }
}

#[tokio::test]
async fn a_node_that_joins_late_has_all_facts_when_it_is_synced() {
    let cluster = Cluster::new();
    let mut first = cluster.start(node(1), 1).await;
    let mut second = cluster.start(node(2), 1).await;
    first.announce(1, 10..=250);
    second.announce(2, [20]);
    second.wait_for("all of node 1", |snapshot| endpoints_in(snapshot, 1).len() == 241).await;
    first.wait_for_endpoints(2, &[20]).await;

    let mut late = cluster.start(node(3), 1).await;
    let snapshot = late.wait_for("synced", |snapshot| snapshot.synced).await;
    assert_eq!(endpoints_in(&snapshot, 1).len(), 241);
    assert_eq!(endpoints_in(&snapshot, 2), [20]);
}

#[tokio::test]
async fn a_node_that_is_alone_is_synced_at_once() {
    let cluster = Cluster::new();
    let mut only = cluster.start(node(1), 1).await;
    only.announce(1, [10]);
    let snapshot =
        only.wait_for("synced", |snapshot| snapshot.synced && endpoints_in(snapshot, 1) == [10]).await;
    assert_eq!(snapshot.counters.syncs_failed, 0);
}

/// Otherwise, a node whose address is configured late would take all others for dead.
#[tokio::test(start_paused = true)]
async fn a_silent_node_waits_for_its_first_announcement() {
    let cluster = Cluster::new();
    cluster.peers.send_replace(vec![peer(node(2), "127.0.0.1:1".parse().unwrap())]);
    let config = cluster.config(node(1), 1, "127.0.0.1:0".parse().unwrap());
    let gossip =
        Gossip::start(GossipConfig { starts_silent: true, ..config }, cluster.peers.subscribe()).await;
    let gossip = gossip.unwrap();
    let mut member = Member { snapshots: gossip.watch(), gossip };
    tokio::time::sleep(TIMEOUT * 10).await;
    assert_eq!(
        **member.snapshots.borrow(),
        Snapshot { alive: Arc::new([node(1)].into()), ..Snapshot::default() }
    );
    member.announce(1, [10]);
    member.wait_for_endpoints(1, &[10]).await;
    member.wait_for("the other one is taken for dead", |snapshot| snapshot.settled).await;
}

#[tokio::test]
async fn the_facts_of_a_failed_node_disappear_and_only_those_of_its_next_boot_return() {
    let cluster = Cluster::new();
    let mut first = cluster.start(node(1), 1).await;
    let second = cluster.start(node(2), 1).await;
    let mut third = cluster.start(node(3), 1).await;
    second.announce(2, [20, 21, 22]);
    first.wait_for_endpoints(2, &[20, 21, 22]).await;
    third.wait_for_endpoints(2, &[20, 21, 22]).await;

    second.gossip.stop().await;
    for member in [&mut first, &mut third] {
        member.wait_for_endpoints(2, &[]).await;
        assert!(!member.gossip.watch().borrow().alive.contains(&node(2)));
    }

    let again = cluster.start(node(2), 2).await;
    again.announce(2, [21]);
    first.wait_for_endpoints(2, &[21]).await;
    third.wait_for_endpoints(2, &[21]).await;
}

#[tokio::test]
async fn facts_that_a_quick_restart_does_not_change_never_disappear() {
    let cluster = Cluster::new();
    let mut first = cluster.start(node(1), 1).await;
    let second = cluster.start(node(2), 1).await;
    second.announce(2, [20, 21]);
    first.wait_for_endpoints(2, &[20, 21]).await;

    second.gossip.stop().await;
    let again = cluster.start(node(2), 2).await;
    again.announce(2, [21, 22]);
    first
        .wait_for("the new boot's endpoints", |snapshot| {
            let shown = endpoints_in(snapshot, 2);
            assert!(shown.contains(&21), "endpoint 21 was hidden: {shown:?}");
            shown == [21, 22]
        })
        .await;
}

#[tokio::test]
async fn a_node_that_was_removed_from_the_intent_is_not_shown() {
    let cluster = Cluster::new();
    let mut first = cluster.start(node(1), 1).await;
    let second = cluster.start(node(2), 1).await;
    second.announce(2, [20]);
    first.wait_for_endpoints(2, &[20]).await;
    cluster.peers.send_modify(|peers| peers.retain(|peer| peer.node != node(2)));
    first.wait_for_endpoints(2, &[]).await;
    assert_eq!(*first.gossip.watch().borrow().alive, BTreeSet::from([node(1)]));
}

#[tokio::test]
async fn refused_datagrams_are_counted_and_change_nothing() {
    let cluster = Cluster::new();
    let mut target = cluster.start(node(1), 1).await;
    let owner = cluster.start(node(2), 1).await;
    owner.announce(2, [20]);
    target.wait_for_endpoints(2, &[20]).await;
    let before = target.gossip.watch().borrow().clone();
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = target.gossip.local_addr();

    let delta = |owner| Delta {
        owner,
        generation: 9,
        head: 1,
        floor: 0,
        from: 0,
        to: 1,
        records: vec![Record { key: RecordKey { kind: 1, id: [0; 16] }, version: 1, body: None }],
    };
    let push = |owner| Payload::Push(Push::new(delta(owner), [0; 32], &signer(node(3)))).encode();
    let mut stranger = Sealer::new(&Keys::single(1, [7; 32]), node(4), 1);
    let forged = stranger.seal(&push(node(4)));
    let mut insider = Sealer::new(&keys(), node(3), 1);
    let not_owner = insider.seal(&push(node(2)));
    let garbage = insider.seal(&[0xff; 40]);
    let unknown = Sealer::new(&Keys::single(9, [1; 32]), node(3), 1).seal(&push(node(3)));
    let oversized = vec![0; 1400];
    let truncated = &not_owner[..20];
    for datagram in [&forged[..], &unknown, &not_owner, &not_owner, &garbage, &oversized, truncated, &[]] {
        attacker.send_to(datagram, addr).await.unwrap();
    }

    let after = target
        .wait_for("all refused", |snapshot| {
            let counters = &snapshot.counters;
            counters.refused_forged == before.counters.refused_forged + 1
                && counters.refused_unknown_key == before.counters.refused_unknown_key + 1
                && counters.refused_not_owner == before.counters.refused_not_owner + 1
                && counters.refused_replayed == before.counters.refused_replayed + 1
                && counters.refused_malformed == before.counters.refused_malformed + 1
                && counters.refused_oversized == before.counters.refused_oversized + 1
                && counters.refused_truncated == before.counters.refused_truncated + 2
        })
        .await;
    assert_eq!(after.view, before.view);
    assert_eq!(after.alive, before.alive);
}

#[tokio::test]
async fn an_error_names_the_port_that_is_in_use() {
    let cluster = Cluster::new();
    let first = cluster.start(node(1), 1).await;
    let addr = first.gossip.local_addr();
    let error = cluster.start_at(node(2), 1, addr).await.err().expect("the port is taken").to_string();
    assert!(error.contains(&format!("TCP {addr}")) && error.contains("hint: "), "{error}");
}

#[tokio::test]
async fn an_exchange_with_a_node_that_the_intent_does_not_list_is_refused() {
    let cluster = Cluster::new();
    let member = cluster.start(node(1), 1).await;
    member.announce(1, [10]);
    let stranger = cluster.start_at(node(2), 1, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let mut snapshots = stranger.watch();
    let refused = snapshots.wait_for(|snapshot| snapshot.counters.syncs_failed > 0);
    let snapshot = timeout(TIMEOUT, refused).await.unwrap().unwrap().clone();
    assert_eq!(snapshot.counters.syncs, 0);
}
