//! The state that the event loop publishes for readers, which are mostly handlers of the local API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_abi::DropReason;
use overlay_api::model::{EndpointId, NodeId, TunnelKey};
use overlay_api::{ApiError, ErrorCode, FailedAction, FirewallProblem, IgnoredLabels};
use overlay_core::bans::BanTables;
use overlay_core::cluster::address::{Addresses, Standing};
use overlay_core::cluster::intent::{Encryption, Intent, Revision};
use overlay_core::cluster::model::{Attachment, NetnsId};
use overlay_core::cluster::reachability::ReachabilityReport;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::containers::holds::Holds;
use overlay_core::containers::quarantine::{Knowledge, Quarantine};
use overlay_core::datapath::reconcile::desired::GuardedContainer;
use overlay_core::datapath::reconcile::host_access::HostAccess;
use overlay_core::datapath::reconcile::links::{TunnelDevice, Underlay};
use overlay_core::datapath::reconcile::mesh::Mesh;
use overlay_core::datapath::tunnel::Device;
use overlay_core::diagnosis::doctor::{History, HostObservation, is_majority_lost};
use overlay_core::policies::Lag;
use overlay_core::services::declared;
use overlayd_cluster::follower::{IntentLog, ManagerLink};
use overlayd_cluster::gossip::{Pinger, Snapshot};
use overlayd_cluster::granted::GrantedFacts;
use overlayd_cluster::managers::ManagerRole;
use overlayd_cluster::peers::Peers;
use overlayd_kernel::clock;
use overlayd_kernel::netlink::Interfaces;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::node::address_moves::AddressMoves;
use crate::node::attachments::Endpoints;

/// What other nodes are told while the state has no membership yet.
pub const STARTING: &str = "its agent is starting";

/// The agent's state at one moment.
#[derive(Default)]
pub struct AgentState {
    /// The membership, if the node is in a cluster.
    pub member: Option<MemberHandle>,
    /// The endpoints on this node whose network namespace exists.
    pub attachments: Arc<Endpoints>,
    /// The endpoints on this node whose network namespace does not exist.
    pub missing: Arc<Endpoints>,
    /// The endpoints on this node as other nodes see them. They differ from `attachments` only during a hold.
    pub shown: Arc<Endpoints>,
    /// The holds of this node.
    pub holds: Holds,
    /// The addresses that new endpoints avoid. The event loop adds to them, and reviews release them.
    pub quarantine: Arc<Mutex<Quarantine>>,
    /// State that the node does not share with others.
    pub local: LocalState,
}

impl AgentState {
    /// Calls `act` with the quarantine and what this node knows now, if it is in a cluster.
    pub fn with_quarantine<T>(&self, act: impl FnOnce(&mut Quarantine, &Knowledge<'_>) -> T) -> Option<T> {
        Some(self.member.as_ref()?.with_knowledge(|known| act(&mut self.quarantine.lock(), known)))
    }

    /// The containers whose service is not as they declare it. One with several endpoints is named once.
    pub fn ignored_labels(&self, intent: &Intent) -> Vec<IgnoredLabels> {
        let endpoints = self.attachments.values().map(|attachment| &attachment.endpoint);
        let ignored = endpoints.filter_map(|endpoint| {
            Some((
                endpoint.name.to_string(),
                declared::ignored(intent, self.member.as_ref()?.node, endpoint)?.to_string(),
            ))
        });
        BTreeSet::from_iter(ignored)
            .into_iter()
            .map(|(container, cause)| IgnoredLabels { container, cause })
            .collect()
    }
}

/// State of this node that it does not share with others.
#[derive(Default)]
pub struct LocalState {
    /// The host's devices, as far as the reconciler knows them.
    pub interfaces: Interfaces,
    /// The underlay device, if this host has the node's address.
    pub underlay: Option<Underlay>,
    /// Why no underlay device was found.
    pub underlay_error: Option<String>,
    /// The failed steps that the reconciler retries.
    pub failures: Vec<FailedAction>,
    /// The rules of the host's firewall that drop packets of endpoints.
    pub firewall: Vec<FirewallProblem>,
    /// What the host's network stack does for endpoints, if it has to do anything.
    pub host_access: Option<HostAccess>,
    /// The hook where the mesh program runs.
    pub mesh: Mesh,
    /// The state of the cluster's encryption in the last pass that has completed the tables.
    pub encryption: Encryption,
    /// The tunnel, if this node has one.
    pub tunnel: Option<TunnelState>,
    /// The peers whose data ports reply.
    pub reachability: ReachabilityReport,
    /// The endpoints that were detached because others have their addresses now.
    pub evicted: Vec<Attachment>,
    /// The number of dropped packets, by reason.
    pub drops: BTreeMap<DropReason, u64>,
    /// Whether the data path has had all that it needs, at any time since the host's boot.
    pub is_serving: bool,
    /// Whether the host is about to shut down.
    pub shuts_down: bool,
    /// Whether the host's Docker does not answer.
    pub is_docker_down: bool,
    /// What the node has found when it examined itself.
    pub examined: Arc<Examinations>,
    /// The latest intent whose policies the kernel has had in full, since the agent's start.
    pub enforced: Option<Arc<Intent>>,
    /// Takes the moves of floating addresses that users ask for.
    pub address_moves: AddressMoves,
    /// The containers that policies select, or that have limits.
    pub guarded: Arc<Guarded>,
    /// The bans that the kernel has.
    pub bans: Arc<BanTables>,
    /// The endpoints that have joined more multicast groups than count.
    pub in_too_many_groups: BTreeSet<EndpointId>,
}

/// The containers that have guards in the data path.
#[derive(Default)]
pub struct Guarded {
    /// The containers.
    pub containers: SharedMap<NetnsId, Arc<GuardedContainer>>,
    /// The subnets of the host's bridges, in which a container has another address after each start.
    pub bridge_subnets: Vec<IpNet>,
}

/// The tunnel as the last pass has left it.
#[derive(Clone)]
pub struct TunnelState {
    /// Its device.
    pub device: TunnelDevice,
    /// WireGuard's state, which may be some seconds old.
    pub wireguard: Arc<Device>,
    /// Where the packets of each peer come from, as far as some do.
    pub found: BTreeMap<TunnelKey, SocketAddr>,
}

/// The results of this node's examinations of itself.
#[derive(Default)]
pub struct Examinations {
    /// What is wrong.
    pub history: History,
    /// What the last examination has observed of the host.
    pub host: HostObservation,
    /// The measurements of the paths to the peers.
    pub paths: BTreeMap<NodeId, MeasuredPath>,
}

/// The latest measurements of a path.
#[derive(Clone, Copy)]
pub struct MeasuredPath {
    /// The round trip, if a reply has come.
    pub round_trip: Option<Duration>,
    /// The share of the echoes without a reply.
    pub loss: Option<f32>,
}

/// The node's addresses, and what this host is to the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressState {
    /// The addresses with which the membership runs.
    pub addresses: Addresses,
    /// What this host is to the node.
    pub standing: Standing,
    /// Why the managers have not accepted the node's address, if they have another one.
    pub refusal: Option<String>,
    /// Whether the store has a change that takes effect when the membership starts again.
    pub needs_restart: bool,
}

impl AddressState {
    /// Why this host does not speak for the node, and what to do.
    pub fn problem(&self) -> Option<(String, String)> {
        self.standing.explain(self.addresses.listen)
    }
}

/// A handle to the running membership, for code that reads its state or proposes commands.
#[derive(Clone)]
pub struct MemberHandle {
    /// This node's id.
    pub node: NodeId,
    /// The node's addresses, and whether this host is the node.
    pub address: watch::Receiver<AddressState>,
    /// The log of intent.
    pub log: Arc<dyn IntentLog>,
    /// The facts that all nodes announce, as far as the intent grants them.
    pub facts: GrantedFacts,
    /// The connection to the manager that this node follows.
    pub manager: watch::Receiver<ManagerLink>,
    /// This node's own manager role.
    pub role: ManagerRole,
    /// Asks nodes, this one included.
    pub peers: Arc<Peers>,
    /// Tries the gossip port of other nodes.
    pub pinger: Pinger,
    /// The version of the intent that this node has applied to the kernel.
    pub applied: watch::Receiver<u64>,
    /// What other nodes have told of policies that this node has missed. Read it with [`MemberHandle::lag`].
    pub lag: watch::Receiver<Option<Lag>>,
    /// The new managers that other members name, each with the reason why this node cannot follow it.
    pub unreached_managers: watch::Receiver<Vec<String>>,
    /// Why this node's certificate cannot be renewed, if renewal fails.
    pub certificate_error: watch::Receiver<Option<String>>,
}

impl MemberHandle {
    /// Returns the node's addresses.
    ///
    /// # Errors
    /// This host lacks them, or is a clone.
    pub fn check_is_node(&self) -> Result<Addresses, ApiError> {
        let state = self.address.borrow();
        match state.problem() {
            Some((cause, hint)) => Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint)),
            None => Ok(state.addresses),
        }
    }

    /// Whether both the managers' own check and gossip say that the managers have lost their majority.
    pub fn is_majority_lost(&self) -> bool {
        let mut managers = self.role.status().borrow().voters.clone();
        if managers.is_empty() {
            managers.extend(self.intent().managers().map(|node| node.id));
        }
        let facts = self.snapshot();
        self.manager.borrow().majority.is_lost()
            && facts.settled
            && is_majority_lost(&managers, &facts.alive, &facts.view)
    }

    /// Whether other nodes take this host's word for that of the node. They do not take a clone's or a removed node's.
    pub fn speaks_for_node(&self) -> bool {
        self.address.borrow().problem().is_none() && self.manager.borrow().excluded.is_none()
    }

    /// The newest intent that this node has.
    pub fn intent(&self) -> Arc<Intent> {
        Arc::clone(&self.log.watch().borrow())
    }

    /// What shows that this node has missed a change of the policies.
    pub fn lag(&self) -> Option<Lag> {
        let lag = self.lag.borrow().clone();
        lag.filter(|lag| lag.revision > Revision::of(&self.intent()))
    }

    /// Calls `act` with the newest intent and facts.
    pub fn with_knowledge<T>(&self, act: impl FnOnce(&Knowledge<'_>) -> T) -> T {
        let intent = self.intent();
        let snapshot = self.snapshot();
        let now = clock::since_epoch();
        act(&Knowledge { me: self.node, intent: &intent, view: &snapshot.view, alive: &snapshot.alive, now })
    }

    /// The newest facts that this node has.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.facts.snapshot()
    }
}
