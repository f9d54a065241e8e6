use std::collections::BTreeSet;
use std::sync::Mutex;

use futures_util::future::BoxFuture;
use overlay_core::cluster::intent::{Cluster, Reply, State, apply};
use overlay_core::cluster::model::Node;

use super::*;
use crate::follower::testing::{initial, node};
use crate::follower::{IntentLog, ManagerLink, ProposeError};
use crate::gossip::Snapshot;
use crate::managers::init_cluster;
use crate::managers::raft::read_state;
use crate::managers::tests::peers::serve_worker;
use crate::managers::tests::{Manager, credentials_of, wait_until};
use crate::peers::{Peers, RaftGroupStatus};
use crate::store::Store;

const KEY: &str = "new";

fn gossip(state: &State) -> &GossipKeys {
    &state.intent.cluster.as_ref().unwrap().gossip
}

fn next(state: &State, now: u64) -> Option<Step> {
    next_step(gossip(state), now, || KEY.to_owned().into())
}

/// A cluster's state, and the time at which its gossip key was made.
fn start() -> (State, u64) {
    let state = initial();
    let made = gossip(&state).rotated_at;
    (state, made)
}

#[test]
fn a_rotation_has_three_steps() {
    let (mut state, made) = start();
    let first = gossip(&state).current;
    let due = made + KEY_LIFETIME;
    let second = first.wrapping_add(1);
    let add = Command::AddGossipKey { id: second, key: KEY.to_owned().into(), at: due };
    let steps = [
        (add, false, first, 2),
        (Command::UseGossipKey { id: second }, true, second, 2),
        (Command::DropGossipKey { id: first }, true, second, 1),
    ];
    for (command, needs_confirmation, current, keys) in steps {
        assert_eq!(next(&state, due), Some(Step { command: command.clone(), needs_confirmation }));
        apply(&mut state, &command).unwrap();
        assert_eq!((gossip(&state).current, gossip(&state).keys.len()), (current, keys));
    }
    assert_eq!(next(&state, due), None);
}

#[test]
fn rotations_go_on_for_a_year_although_the_ids_wrap() {
    let (mut state, made) = start();
    for now in (1..=730).map(|n| made + n * KEY_LIFETIME) {
        let before = gossip(&state).current;
        for _ in 0..3 {
            let step = next(&state, now).unwrap();
            apply(&mut state, &step.command).unwrap();
        }
        assert_eq!((gossip(&state).current, gossip(&state).keys.len()), (before.wrapping_add(1), 1));
    }
}

#[test]
fn a_rotation_is_due_when_the_key_is_old_or_on_request() {
    let (mut state, made) = start();
    assert_eq!(next(&state, made + KEY_LIFETIME - 1), None);
    assert!(next(&state, made + KEY_LIFETIME).is_some());
    assert!(
        next(&state, made - KEY_LIFETIME).is_some(),
        "the key's time is in the future, from a wrong clock"
    );
    apply(&mut state, &Command::RequestGossipKeyRotation).unwrap();
    assert!(next(&state, made).is_some());
}

#[test]
fn a_request_during_a_rotation_starts_another_rotation() {
    let (mut state, made) = start();
    apply(&mut state, &Command::RequestGossipKeyRotation).unwrap();
    let begun = next(&state, made).unwrap().command;
    apply(&mut state, &begun).unwrap();
    apply(&mut state, &Command::RequestGossipKeyRotation).unwrap();
    let mut added = 0;
    while let Some(step) = next(&state, made) {
        added += u32::from(matches!(step.command, Command::AddGossipKey { .. }));
        apply(&mut state, &step.command).unwrap();
    }
    assert_eq!(added, 1);
    assert!(!gossip(&state).wanted);
}

#[test]
fn key_ids_wrap_around() {
    let (mut state, made) = start();
    for round in 1..=300u64 {
        let now = made + round * KEY_LIFETIME;
        while let Some(step) = next(&state, now) {
            apply(&mut state, &step.command).unwrap();
        }
        assert_eq!(gossip(&state).keys.len(), 1);
        assert_eq!(u64::from(gossip(&state).current), round % 256);
    }
}

#[tokio::test]
async fn every_live_node_confirms_each_step() {
    let manager = Manager::start().await;
    let applied = watch::Sender::new(0);
    let (worker, _server) = serve_worker(manager.worker().await, &applied).await;
    manager.log.propose(Command::PutNode(worker.clone())).await.unwrap();
    let me = manager.cluster.identity.node;
    let alive = BTreeSet::from([me, worker.id]);
    let rotation = Leader {
        me,
        log: Arc::clone(&manager.log) as Arc<dyn IntentLog>,
        peers: Arc::new(Peers::new(credentials_of(&manager.cluster.identity))),
        facts: watch::channel(Arc::new(Snapshot {
            alive: Arc::new(alive),
            settled: true,
            ..Snapshot::default()
        }))
        .1,
        applied: watch::channel(u64::MAX).1,
    };
    let first = manager.log.watch().borrow().cluster.as_ref().unwrap().gossip.current;
    let _rotation = tokio::spawn(rotation.rotate_gossip_keys());
    manager.log.propose(Command::RequestGossipKeyRotation).await.unwrap();

    let idle = applied.receiver_count();
    let expected = [(first, 2), (first + 1, 2), (first + 1, 1)];
    for expected in expected {
        let state = |intent: &Intent| {
            let gossip = &intent.cluster.as_ref().unwrap().gossip;
            (gossip.current, gossip.keys.len())
        };
        let intent = wait_until(manager.log.watch(), |intent| state(intent) == expected).await;
        if expected == (first + 1, 1) {
            return;
        }
        while applied.receiver_count() == idle {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            state(&manager.log.watch().borrow()),
            expected,
            "the rotation did not wait for the worker"
        );
        applied.send_replace(intent.version);
        while applied.receiver_count() > idle {
            tokio::task::yield_now().await;
        }
    }
}

/// An intent log in simulated time. Commands take effect at once.
struct SimulatedLog {
    state: Mutex<State>,
    intent: watch::Sender<Arc<Intent>>,
}

impl IntentLog for SimulatedLog {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        let mut state = self.state.lock().unwrap();
        let reply = apply(&mut state, &command);
        self.intent.send_replace(Arc::new(state.intent.clone()));
        Box::pin(async move { Ok(reply?) })
    }

    fn watch(&self) -> watch::Receiver<Arc<Intent>> {
        self.intent.subscribe()
    }

    fn read(&self) -> BoxFuture<'_, Result<RaftGroupStatus, ProposeError>> {
        panic!("the rotation does not read")
    }

    fn status(&self) -> watch::Receiver<ManagerLink> {
        panic!("the rotation does not use the status")
    }
}

/// The duration of an urgent rotation while the intent changes every 500 ms. This node always applies the version from
/// `behind` changes ago, or never any version.
async fn rotation_time_during_changes(behind: Option<usize>) -> Duration {
    const CHANGE: Duration = Duration::from_millis(500);
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let identity = init_cluster(&store, node(), Cluster::CERT_LIFETIME, Default::default()).unwrap().identity;
    drop(store);
    let state = read_state(dir.path()).unwrap();
    let intent = watch::Sender::new(Arc::new(state.intent.clone()));
    let log = Arc::new(SimulatedLog { state: Mutex::new(state), intent });
    let me = identity.node;
    let applied = watch::Sender::new(0);
    let snapshot = Snapshot { alive: BTreeSet::from([me]).into(), settled: true, ..Snapshot::default() };
    let rotation = Leader {
        me,
        log: Arc::clone(&log) as Arc<dyn IntentLog>,
        peers: Arc::new(Peers::new(credentials_of(&identity))),
        facts: watch::channel(Arc::new(snapshot)).1,
        applied: applied.subscribe(),
    };
    log.propose(Command::RequestGossipKeyRotation).await.unwrap();
    let started = Instant::now();
    let first = log.watch().borrow().cluster.as_ref().unwrap().gossip.current;
    let rotation = tokio::spawn(rotation.rotate_gossip_keys());
    let changes = {
        let log = Arc::clone(&log);
        tokio::spawn(async move {
            let mut versions = Vec::new();
            for change in 0.. {
                let known = Arc::clone(&log.watch().borrow());
                versions.push(known.version);
                if let Some(version) = behind.and_then(|behind| versions.iter().rev().nth(behind)) {
                    applied.send_replace(*version);
                }
                let renamed = Node { hostname: format!("renamed-{change}"), ..known.nodes[&me].clone() };
                log.propose(Command::PutNode(renamed)).await.unwrap();
                sleep(CHANGE).await;
            }
        })
    };
    let is_done = |intent: &Arc<Intent>| {
        let gossip = &intent.cluster.as_ref().unwrap().gossip;
        gossip.current != first && gossip.keys.len() == 1
    };
    wait_until(log.watch(), is_done).await;
    rotation.abort();
    changes.abort();
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_never_confirms_delays_a_rotation_for_a_limited_time() {
    let took = rotation_time_during_changes(None).await;
    assert!(took >= 2 * URGENT_TIMEOUT && took < 2 * URGENT_TIMEOUT + RETRY_INTERVAL, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_behind_the_intent_still_confirms_earlier_steps() {
    let took = rotation_time_during_changes(Some(2)).await;
    assert!(took < URGENT_TIMEOUT, "{took:?}");
}
