//! Connections to the other managers. A few to each manager stay open, and new ones replace those that fail. This
//! module also knows which managers answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::leadership::ProbeAnswer;
use overlay_core::cluster::model::Node;
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::elections::Prober;
use crate::identity::{Credentials, manager_name};
use crate::peers::Route;
use crate::peers::client::{ClientError, Connection};
use crate::peers::table::RAFT_PROBE;

/// The most idle connections to one manager.
const MAX_IDLE: usize = 4;
/// A manager counts as unreachable when it has not answered for this long. The leader calls each manager several times
/// a second.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// Connections to the other managers. Clones share them.
#[derive(Clone)]
pub(crate) struct ManagerConnections(Arc<Shared>);

struct Shared {
    credentials: Arc<Credentials>,
    intent: watch::Receiver<Arc<Intent>>,
    managers: Mutex<BTreeMap<NodeId, Arc<Manager>>>,
}

/// The connections to one manager.
#[derive(Default)]
struct Manager {
    idle: Mutex<Vec<Connection>>,
    /// Tells that a connection has become idle.
    returned: Notify,
    last_answer: Mutex<Option<Instant>>,
    /// The address in the intent, and the one that the manager has reported instead.
    moved: Mutex<Option<(SocketAddr, SocketAddr)>>,
}

impl Manager {
    fn addr(&self, listed: SocketAddr) -> SocketAddr {
        self.moved.lock().filter(|(from, _)| *from == listed).map_or(listed, |(_, to)| to)
    }

    fn put_back(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
            self.returned.notify_one();
        }
    }

    fn take_idle(&self, tls: &Arc<ClientConfig>, addr: SocketAddr) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|connection| connection.is_usable(tls) && connection.addr() == addr);
        idle.pop()
    }
}

impl ManagerConnections {
    /// Connects to managers at the addresses in `intent`.
    pub(crate) fn new(credentials: Arc<Credentials>, intent: watch::Receiver<Arc<Intent>>) -> Self {
        Self(Arc::new(Shared { credentials, intent, managers: Mutex::default() }))
    }

    /// Posts a request to a manager, and reads the response. The future may be dropped at any time.
    pub(super) async fn post<Q: Serialize, A: DeserializeOwned>(
        &self,
        to: NodeId,
        route: Route<Q, A>,
        query: &Q,
    ) -> Result<A, ClientError> {
        let manager = self.manager(to);
        let mut connection = self.connection(to, &manager).await?;
        let response = connection.post(route, query).await;
        // A node whose manager role does not run responds with an error, and does not count as reachable.
        if response.is_ok() {
            *manager.last_answer.lock() = Some(Instant::now());
        }
        if let Ok(_) | Err(ClientError::Status { .. }) = &response {
            manager.put_back(connection);
        }
        response
    }

    /// Whether a manager has successfully answered a request of this manager recently.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        let manager = self.0.managers.lock().get(&node).cloned();
        manager.is_some_and(|manager| {
            manager.last_answer.lock().is_some_and(|answered| answered.elapsed() < UNREACHABLE_AFTER)
        })
    }

    /// A manager's host name and address, or its id if the intent does not contain it.
    pub(super) fn display_name(&self, node: NodeId) -> String {
        let intent = self.0.intent.borrow();
        match intent.nodes.get(&node) {
            Some(node) => node.display_name(),
            None => node.short(),
        }
    }

    /// Reaches another manager at `addr` until the intent has a new address for it.
    pub(super) fn note_address(&self, node: NodeId, addr: SocketAddr) {
        let manager = self.manager(node);
        *manager.moved.lock() = self.addr(node).ok().map(|listed| (listed, addr));
    }

    /// Returns the connections to a manager. Also closes the idle connections to removed nodes, which no request would take again.
    fn manager(&self, node: NodeId) -> Arc<Manager> {
        let intent = Arc::clone(&self.0.intent.borrow());
        let mut managers = self.0.managers.lock();
        managers.retain(|id, _| !intent.removed.contains(id));
        Arc::clone(managers.entry(node).or_default())
    }

    /// Returns an idle connection or a new one, whichever comes first. A new one takes two round trips, and is kept for the
    /// next request if it comes too late.
    async fn connection(&self, to: NodeId, manager: &Arc<Manager>) -> Result<Connection, ClientError> {
        let tls = self.0.credentials.client_config();
        let addr = manager.addr(self.addr(to)?);
        if let Some(suspension) = self.0.credentials.suspension() {
            return Err(ClientError::NotSent(suspension.cause));
        }
        if let Some(idle) = manager.take_idle(&tls, addr) {
            return Ok(idle);
        }
        let (send, mut opened) = oneshot::channel();
        let shared = Arc::clone(manager);
        let settings = Arc::clone(&tls);
        tasks::detach(async move {
            if let Err(Ok(unused)) = send.send(open(to, addr, &settings).await) {
                shared.put_back(unused);
            }
        });
        loop {
            tokio::select! {
                opened = &mut opened => return opened.map_err(|error| ClientError::NotSent(error.to_string()))?,
                () = manager.returned.notified() => if let Some(idle) = manager.take_idle(&tls, addr) {
                    return Ok(idle);
                },
            }
        }
    }

    fn addr(&self, node: NodeId) -> Result<SocketAddr, ClientError> {
        let intent = self.0.intent.borrow();
        let node = intent.nodes.get(&node);
        let addr = node.map(Node::api_addr);
        addr.ok_or_else(|| ClientError::NotSent("the intent does not contain this node".to_owned()))
    }
}

impl Prober for ManagerConnections {
    async fn ask(&self, to: NodeId) -> Option<ProbeAnswer> {
        self.post(to, RAFT_PROBE, &()).await.ok()
    }

    async fn knock(&self, to: NodeId) -> bool {
        let Ok(listed) = self.addr(to) else { return false };
        TcpStream::connect(self.manager(to).addr(listed)).await.is_ok()
    }
}

async fn open(to: NodeId, addr: SocketAddr, tls: &Arc<ClientConfig>) -> Result<Connection, ClientError> {
    let connection = Connection::open(addr, tls, manager_name()).await?;
    match connection.node() {
        Some(node) if node == to => Ok(connection),
        _ => Err(ClientError::NotSent(format!("another node answers at {addr}"))),
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::Seconds;

    use super::*;
    use crate::identity::{Authority, CertificateRequest};

    #[test]
    fn the_connections_to_a_removed_manager_are_dropped() {
        let [me, retired, other] = [1, 2, 3].map(|n| NodeId::from_bytes([n; 16]));
        let (ca, request) = (Authority::new("test").unwrap(), CertificateRequest::new(me).unwrap());
        let chain = ca.sign(request.csr(), me, true, Seconds(3600)).unwrap().chain;
        let credentials = Credentials::new(request.complete(chain, ca.cert().to_owned()).unwrap()).unwrap();
        let intent = watch::Sender::default();
        let connections = ManagerConnections::new(credentials, intent.subscribe());
        let held = [retired, other].map(|node| Arc::downgrade(&connections.manager(node)));
        intent.send_replace(Arc::new(Intent { removed: [retired].into(), ..Intent::default() }));
        connections.manager(other);
        assert_eq!(held.map(|it| it.strong_count()), [0, 1]);
    }
}
