//! What the other modules can ask of the [event loop](crate::eventloop), and what it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointId, Health, Labels, Name, NodeId};
use overlay_api::{ApiError, ContainerStep, EndpointUpdate, HoldRequest};
use overlay_core::cluster::facts::SpareState;
use overlay_core::cluster::intent::Command;
use overlay_core::cluster::model::{Attachment, NetnsId, NetnsRef};
use overlay_core::containers::attach;
use overlay_core::containers::life::{Need, StepInput};
use overlay_core::containers::quarantine::{Address, Question};
use overlay_core::datapath::attempts::Verdicts;
use overlayd_cluster::store::Store;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::datapath::reconciler::Audit;
use crate::node::state::Examinations;

/// A request to the event loop.
pub enum Request {
    /// Starts the membership that `init` or `join` has stored. The node follows these managers first.
    Join(Vec<SocketAddr>, Reply<()>),
    /// Stops the membership, changes the store, and starts the membership again, also with these managers.
    Restart(StoreChange, Vec<SocketAddr>, Reply<()>),
    /// Ends the membership, and removes its state and every endpoint on this node.
    Leave(Reply<()>),
    /// Attaches an endpoint to a network namespace.
    Attach(Box<AttachRequest>, Reply<AttachOutcome>),
    /// Changes the names or the service of a local endpoint.
    Update(EndpointId, Box<EndpointUpdate>, Reply<AttachOutcome>),
    /// Detaches a local endpoint.
    Detach(EndpointId, Reply<Endpoint>),
    /// Takes a step in the life of a Docker container.
    Step(Box<StepRequest>, Reply<StepOutcome>),
    /// Begins, renews or ends a hold.
    Hold(HoldRequest, Reply<()>),
    /// Another node asks under which of these addresses the kernel still knows a former container.
    Remembered(NodeId, Vec<Question>, Reply<BTreeSet<Address>>),
    /// Tells all nodes that this host is about to shut down.
    PrepareShutdown(Reply<()>),
    /// Asks the spares of other nodes to stand in for this node's containers, until then.
    AskForCover(Instant),
    /// The node leaves its floating IPs to others, because it will be drained or shut down by this time.
    HandOver(Instant),
    /// This node's spares have these states.
    Spares(BTreeMap<String, SpareState>),
    /// Whether this host's Docker is down.
    DockerDown(bool),
    /// The Compose services that have a failed container on this host.
    FailedServices(BTreeSet<String>),
    /// The ports and the clients of the containers that have a list of clients, as labels by their ids.
    Restricted(BTreeMap<String, Labels>),
    /// Publishes the current state, with current counters.
    Refresh(Reply<()>),
    /// Runs a pass with an audit, and returns the services whose tables it has found changed.
    Audit(Audit, Reply<Vec<Name>>),
    /// Gives the flow table room for so many flows, and returns whether it did.
    GrowFlowTable(u32, oneshot::Sender<bool>),
    /// The node has examined itself.
    Examined(Arc<Examinations>),
    /// These local backends fail their clients, and no others.
    Judged(Verdicts),
    /// Docker has started a container that a user has attached by hand.
    ContainerStarted {
        /// The container's id.
        container: String,
        /// Its network namespace.
        netns: NetnsRef,
    },
    /// The health of a local backend has changed. `None` means that it is not checked any more.
    Health {
        /// The backend.
        endpoint: EndpointId,
        /// Its network namespace when it was checked.
        netns: NetnsId,
        /// Its new health.
        health: Option<Health>,
    },
}

impl From<Verdicts> for Request {
    fn from(verdicts: Verdicts) -> Self {
        Self::Judged(verdicts)
    }
}

/// A change of the store that the membership must not see half done. It may block.
pub type StoreChange = Box<dyn FnOnce(&Store) + Send + Sync>;

/// The channel for the answer to a request.
pub type Reply<T> = oneshot::Sender<Result<T, ApiError>>;

/// The parameters of [`Request::Attach`].
pub struct AttachRequest {
    /// The user's request.
    pub endpoint: overlay_api::EndpointAttach,
    /// The network namespace that the request names.
    pub netns: NetnsRef,
    /// The names of the interfaces that exist in the namespace.
    pub ifnames: BTreeSet<String>,
    /// The subnets in which the managers have given this request no further address.
    pub exhausted: BTreeSet<IpNet>,
    /// Random bytes for this request.
    pub random: attach::Random,
}

/// The outcome of [`Request::Attach`].
pub enum AttachOutcome {
    /// The endpoint is attached.
    Attached(Box<Attachment>),
    /// The managers must first accept this command, which grants addresses to this node.
    NeedsGrant(Box<Command>),
    /// The endpoint cannot be attached now, but a later attempt may succeed.
    Retry(ApiError),
}

/// The parameters of [`Request::Step`].
pub struct StepRequest {
    /// The driver's request.
    pub step: ContainerStep,
    /// What the local API has found out for it.
    pub input: StepInput,
    /// The names of the interfaces that exist in the container's namespace.
    pub ifnames: BTreeSet<String>,
    /// The subnets in which the managers have given this request no further address.
    pub exhausted: BTreeSet<IpNet>,
}

/// The outcome of [`Request::Step`].
pub enum StepOutcome {
    /// The step is stored, and this is its endpoint.
    Done(Option<Box<Attachment>>),
    /// The managers must first provide this.
    Needs(Need),
    /// The step cannot be taken now, but a later attempt may succeed.
    Retry(ApiError),
}
