//! What the agent does for containers and for their clients.
//!
//! | module | content |
//! |---|---|
//! | [`gateway`] | what comes from the gateway address of each network: DNS, also while the agent is away, and the checks of backends |
//! | [`catalog`] | serves the read-only part of Docker's API for the whole cluster, to proxies |
//! | `local` | this node's endpoints with their holds, addresses and resolvers, as the event loop keeps them |
//! | `attached` | attaches containers that are not on the cluster's networks in Docker |
//! | `calico` | asks how the host's Calico chooses the node's address |
//! | `deployments` | answers for clients that replace containers: which endpoints this node knows, and who has a lock |
//! | `neighbours` | tells the gateway what only this host's Docker knows about names |
//! | `network_users` | finds out whether this node needs a network that is to be removed |
//! | `outdated` | stops the containers of an earlier release |
//! | `health_check` | answers the health checks of load balancers |

pub(crate) mod attached;
pub(crate) mod calico;
pub mod catalog;
pub(crate) mod deployments;
pub mod gateway;
pub(crate) mod health_check;
pub(crate) mod local;
pub(crate) mod neighbours;
pub(crate) mod network_users;
pub(crate) mod outdated;
