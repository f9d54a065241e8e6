//! End-to-end tests of `cluster_api`, `intent_follower` and `managers`: one or more managers and workers in one
//! process, with real sockets on the loopback device.
//!
//! | module | tests |
//! |---|---|
//! | `cluster` | joining, proposing commands, and restarts |
//! | `access` | rejected clients, certificates and requests |
//! | `workers` | the limits on a node's id and address, a worker's quotas, and pruning |
//! | `certificates` | join tokens, renewal of certificates, removed nodes, and rotation of the CA |
//! | `dates` | certificates that have expired, or are not valid yet |
//! | `several_managers` | loss of a leader, of the majority and of a log |
//! | `role_changes` | promotion, demotion and removal of managers |
//! | `watch_stream` | the stream that carries the intent to followers |
//! | `forks` | a manager whose disk went back |
//! | `timeouts` | managers that stop answering |
//! | `peers` | queries between any two nodes |
//! | `releases`, `mixed_versions` | what earlier releases have stored; nodes of a later version |
//! | `fanout` | the time that a change takes to reach many followers |

mod access;
mod certificates;
mod cluster;
mod constraints;
mod dates;
mod fanout;
mod forks;
mod mixed_versions;
pub(super) mod peers;
mod releases;
mod role_changes;
mod several_managers;
mod timeouts;
mod watch_stream;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Cluster, Command, GrantBlock, Intent};
use overlay_core::cluster::model::{Network, Node};
use overlay_core::datapath::traffic::Traffic;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Leader, ManagerRole, ManagerRoleTask, NewCluster, init_cluster, serve};
use crate::follower::testing::{network, node};
use crate::follower::{
    Follower, IntentLog, JoinError, Majority, NewMembership, ProposeError, Renewal, add_applied_answer, join,
    stored_intent,
};
use crate::identity::{Credentials, Identity};
use crate::peers::{Answers, Exclusion, Peers, Route, Server, add_common_answers};
use crate::store::{Key, Store, StoreError};

/// Requests a block of addresses for a node, as a worker does.
fn grant(network: &Network, node: NodeId) -> Command {
    let subnet = network.subnets[0].net;
    Command::GrantBlock(GrantBlock { network: network.id, node, subnet, address: None })
}

/// Changes a node's host name, as the node itself does.
fn rename(log: &Follower, node: NodeId, hostname: &str) -> Command {
    let known = log.watch().borrow().nodes[&node].clone();
    Command::PutNode(Node { hostname: hostname.to_owned(), ..known })
}

/// The intent in the first line of a watch stream.
fn whole_intent(line: &[u8]) -> Intent {
    let mut line: BTreeMap<String, Intent> = serde_json::from_slice(line).unwrap();
    line.remove("whole").unwrap()
}

fn has_network(intent: &Intent, name: &str) -> bool {
    intent.network(name).is_ok()
}

/// Waits for a value that meets the condition, and returns it.
pub(super) async fn wait_until<T: Clone>(
    mut receiver: watch::Receiver<T>,
    condition: impl FnMut(&T) -> bool,
) -> T {
    let waited = timeout(Duration::from_secs(30), receiver.wait_for(condition)).await;
    waited.expect("the condition was not met in time").unwrap().clone()
}

/// The first manager of a cluster, which serves the API.
pub(super) struct Manager {
    dir: TempDir,
    pub(super) cluster: NewCluster,
    pub(super) log: Arc<Follower>,
    role: ManagerRole,
    role_task: ManagerRoleTask,
    server: Server,
    credentials: Arc<Credentials>,
    tasks: BackgroundTasks,
}

impl Manager {
    pub(super) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = init_cluster(
            &Store::open(dir.path()).unwrap(),
            node(),
            Cluster::CERT_LIFETIME,
            Default::default(),
        )
        .unwrap();
        Self::restart(dir, cluster).await
    }

    /// Starts the manager whose state is in `dir`.
    async fn restart(dir: TempDir, cluster: NewCluster) -> Self {
        let RunningNode { log, role, role_task, server, credentials, tasks } = start_node(&dir).await;
        wait_until(role.status(), |status| status.leader.is_some()).await;
        wait_until(log.status(), |link| link.reachable && link.majority == Majority::Answers).await;
        Self { dir, cluster, log, role, role_task, server, credentials, tasks }
    }

    /// Stops the manager, and returns its directory, which another one can use.
    async fn stop(self) -> (TempDir, NewCluster) {
        drop(self.tasks);
        self.server.stop().await;
        self.role_task.stop().await;
        (self.dir, self.cluster)
    }

    fn addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    async fn join(&self, node: Node) -> Result<NewMembership, JoinError> {
        join(&self.cluster.token, self.addr(), node).await
    }

    pub(super) async fn worker(&self) -> Worker {
        let dir = tempfile::tempdir().unwrap();
        let membership = self.join(node()).await.unwrap();
        let store = Store::open(dir.path()).unwrap();
        membership.save(&store).unwrap();
        let credentials = credentials_of(&membership.identity);
        let log = Follower::start(store.clone(), credentials, Vec::new()).unwrap();
        wait_until(log.status(), |link| link.reachable).await;
        Worker { dir, membership, store, log }
    }
}

/// A node that has joined and follows the manager, but serves no API.
pub(super) struct Worker {
    dir: TempDir,
    membership: NewMembership,
    store: Store,
    log: Follower,
}

/// The parts of a node that is a member, as the agent runs them.
struct RunningNode {
    log: Arc<Follower>,
    role: ManagerRole,
    role_task: ManagerRoleTask,
    server: Server,
    credentials: Arc<Credentials>,
    tasks: BackgroundTasks,
}

/// The tasks that renew a node's certificate and complete rotations of the CA. Dropping this ends them.
struct BackgroundTasks([JoinHandle<()>; 2]);

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Starts the node whose membership is stored in `dir`.
async fn start_node(dir: &TempDir) -> RunningNode {
    let store = reopen(dir).await;
    let identity: Identity = store.get(Key::Identity).unwrap().unwrap();
    let intent: Intent = stored_intent(&store).unwrap();
    let node = &intent.nodes[&identity.node];
    let listen = SocketAddr::new(node.addr, node.api_port);
    let credentials = credentials_of(&identity);
    let log = Arc::new(Follower::start(store.clone(), Arc::clone(&credentials), Vec::new()).unwrap());
    let (role, role_task) = ManagerRole::start(Arc::clone(&credentials), store.clone(), log.watch());
    let server = start_server(listen, &log, &role, &credentials).await;
    let renewal = Renewal {
        credentials: Arc::clone(&credentials),
        log: Arc::clone(&log) as Arc<dyn IntentLog>,
        raft: Box::new(role.clone()),
        store,
        last_error: watch::Sender::new(None),
        is_unlisted: watch::Sender::default(),
    };
    let leader = Leader {
        me: credentials.current().identity.node,
        log: Arc::clone(&log) as Arc<dyn IntentLog>,
        peers: Arc::new(Peers::new(Arc::clone(&credentials))),
        facts: watch::channel(Arc::default()).1,
        applied: apply_at_once(log.watch()),
    };
    let leading = role.clone().while_leading(leader, Leader::rotate_ca);
    let tasks = BackgroundTasks([tokio::spawn(renewal.run()), tokio::spawn(leading)]);
    RunningNode { log, role, role_task, server, credentials, tasks }
}

async fn start_server(
    listen: SocketAddr,
    log: &Arc<Follower>,
    role: &ManagerRole,
    credentials: &Arc<Credentials>,
) -> Server {
    let mut answers = Answers::default();
    add_common_answers(&mut answers);
    let log = Arc::clone(log) as Arc<dyn IntentLog>;
    add_applied_answer(&mut answers, Arc::clone(&log), apply_at_once(log.watch()));
    serve(listen, log, Arc::clone(credentials), role.clone(), answers, Arc::new(|_| None)).await.unwrap()
}

/// The credentials of a member with this identity.
pub(super) fn credentials_of(identity: &Identity) -> Arc<Credentials> {
    Credentials::new(identity.clone()).unwrap()
}

/// Stands for a kernel to which each version of the intent is applied at once. Returns the applied version.
fn apply_at_once(mut intent: watch::Receiver<Arc<Intent>>) -> watch::Receiver<u64> {
    let (sender, applied) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            let version = intent.borrow_and_update().version;
            sender.send_replace(version);
            if sender.is_closed() || intent.changed().await.is_err() {
                return;
            }
        }
    });
    applied
}

/// Opens the store in `dir` as soon as the node that used it has closed it.
async fn reopen(dir: &TempDir) -> Store {
    let opened = async {
        loop {
            match Store::open(dir.path()) {
                Err(StoreError::Busy { .. }) => tokio::task::yield_now().await,
                outcome => return outcome.unwrap(),
            }
        }
    };
    timeout(Duration::from_secs(30), opened).await.expect("the store is still in use")
}
