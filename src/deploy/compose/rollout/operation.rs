//! What a rollout asks for, and what it is told in return. A host and a service are named by their places in the plan.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::services::stand_in::Awaited;

use crate::compose::{ComposeContainer, Footprint, Progress, ReadinessCriteria, SparePlan};

/// One piece of work. It can take long, and it can fail after it has had a part of its effect.
#[derive(Debug, Clone)]
pub enum Operation {
    /// Work in the cluster.
    Cluster(ClusterAction),
    /// Work on a host.
    Host(usize, HostAction),
    /// Work for a service.
    Service(usize, ServiceAction),
    /// Work on the containers of a service on one host.
    Containers {
        /// The service.
        service: usize,
        /// The host.
        host: usize,
        /// The work.
        action: ContainerAction,
    },
    /// Looks at containers that have served, until each has done so for its period or some have [relapsed](Answer::Relapsed). It has
    /// the service that waits for the answer, unless the whole rollout does.
    Watch(Option<usize>, Vec<Watched>),
}

/// A container that the rollout has seen to serve.
#[derive(Debug, Clone)]
pub struct Watched {
    /// Its service.
    pub service: usize,
    /// Its host.
    pub host: usize,
    /// The container.
    pub container: ComposeContainer,
    /// How long it must have served.
    pub period: Duration,
    /// Whether its first exit is a failure.
    pub is_strict: bool,
}

/// Work in the cluster.
#[derive(Debug, Clone, Copy)]
pub enum ClusterAction {
    /// Creates the plan's networks.
    CreateNetworks,
    /// Gives the policies the rules of both the old and the new containers.
    BeginPolicies,
    /// Takes away the policies and rules that the file no longer has.
    FinishPolicies,
}

/// Work on a host.
#[derive(Debug, Clone)]
pub enum HostAction {
    /// Stores what the project has there.
    Record(Box<Footprint>),
    /// Gives it the files and the networks of the containers that start there.
    Prepare,
    /// Stops and removes the containers of services that the file no longer has.
    RemoveOrphans(Vec<ComposeContainer>),
    /// Changes its spares of the services with these names. A host that does not answer only loses assignments.
    Spares(Vec<(String, SparePlan)>),
    /// Removes the files that no container needs.
    Tidy,
}

/// Work for a service.
#[derive(Debug, Clone)]
pub enum ServiceAction {
    /// Asks these containers, each with its host, for their [ports](Answer::Ports).
    AskPorts(Vec<(usize, ComposeContainer)>),
    /// Tells the user that the service stays as it is, because the service of this name has failed.
    Skip(String),
    /// Waits until the ports are closed that it takes over from another service.
    AwaitFreePorts,
    /// Lets new containers get clients. It creates or corrects the cluster's service, with what they must listen on if that
    /// changes, and keeps the marks of outdated containers from hitting them.
    OpenClusterService(Option<Awaited>),
    /// Waits for the delay between two batches.
    Delay,
    /// Lets the cluster's service await what the containers on this host listen on, for when Docker restarts them.
    SettleClusterService(usize),
    /// Marks the containers of other releases as outdated.
    Outdate,
}

/// Work on the containers of a service on one host.
#[derive(Debug, Clone)]
pub enum ContainerAction {
    /// Asks for the service's [containers](Answer::Containers).
    List,
    /// Lets Compose make containers, and answers as [`List`](Self::List) does.
    Create {
        /// What becomes of those that are there.
        creation: Creation,
        /// Whether all of them start.
        starts: bool,
    },
    /// Lets Compose make the containers again that were there before, and answers as [`List`](Self::List) does.
    Restore {
        /// One of them.
        former: Box<ComposeContainer>,
        /// How many there were.
        count: usize,
        /// What they have listened on.
        awaited: Awaited,
    },
    /// Starts a `pre_start` hook, unless it runs, and answers with its [container](Answer::Containers).
    StartHook {
        /// The hook's place in the file.
        number: usize,
        /// The id of the container whose volumes it gets.
        created: String,
    },
    /// Removes the containers of the hooks.
    ClearHooks,
    /// Waits for a container, and answers with its [progress](Answer::Progress).
    Await(Box<ComposeContainer>, ReadinessCriteria),
    /// Asks whether a container has [connections](Answer::Connected), through which it may be writing data.
    AskConnections(Box<ComposeContainer>),
    /// Asks whether the data of a stopped container has been [written to](Answer::Written) since.
    AskWrites {
        /// That container.
        former: Box<ComposeContainer>,
        /// The one that has replaced it.
        new: Box<ComposeContainer>,
    },
    /// Waits until all nodes know the names of a container.
    Introduce(Box<ComposeContainer>),
    /// Waits until all nodes send clients to a container, and gives the published ports its targets.
    Admit(Box<ComposeContainer>),
    /// Takes the clients off containers.
    Drain(Vec<ComposeContainer>),
    /// Lets new connections to these containers wait for their successors.
    Hold(Vec<ComposeContainer>),
    /// Lets the connections that wait here wait for successors on another host.
    PassHold(usize),
    /// Ends the hold, if there is one.
    Release,
    /// Stops and removes containers. Their volumes stay.
    Remove(Vec<ComposeContainer>),
}

/// What becomes of the existing containers when new ones are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// The existing containers stay, and this number is added.
    Add(usize),
    /// The existing containers stop, and this number takes their place and their anonymous volumes.
    Recreate(usize),
}

/// A finished operation of a rollout, with its result.
#[derive(Debug, Clone)]
pub struct Event {
    /// The operation.
    pub operation: Operation,
    /// The operation's result.
    pub answer: Answer,
}

/// The result of an operation.
#[derive(Debug, Clone)]
pub enum Answer {
    /// It is done.
    Done,
    /// Nobody knows how much of it is done. That says nothing about any container.
    Unknown,
    /// These containers are there.
    Containers(Vec<ComposeContainer>),
    /// Containers listen on these TCP ports.
    Ports(BTreeSet<u16>),
    /// The progress of a container's start.
    Progress(Progress),
    /// Whether a container has a connection.
    Connected(bool),
    /// Whether data has been written to.
    Written(bool),
    /// These containers have stopped serving, each as [`Progress::Failed`] or [`Progress::TimedOut`] says.
    Relapsed(Vec<(Watched, Progress)>),
}

impl Operation {
    /// Whether only the holder of the project's lock may do it.
    pub const fn needs_lock(&self) -> bool {
        use ContainerAction::{AskConnections, AskWrites, Await, Introduce, List, Release};
        use ServiceAction::{AskPorts, AwaitFreePorts, Delay, Skip};
        !matches!(
            self,
            Self::Watch(..)
                | Self::Service(_, AskPorts(_) | Skip(_) | AwaitFreePorts | Delay)
                | Self::Containers {
                    action: List | Await(..) | AskConnections(_) | AskWrites { .. } | Introduce(_) | Release,
                    ..
                }
        )
    }
}
