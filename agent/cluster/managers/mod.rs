//! What managers do: they agree on the order of commands in a Raft log, and serve the intent to all nodes.
//!
//! Every node contains this code. It is active on nodes that the intent names as managers; on others, the routes here
//! answer that the node is not a manager. No code here decides what a command does: that is `overlay_core::cluster::intent::apply`.
//!
//! | module | is |
//! |---|---|
//! | `routes` | [`serve`]: starts a node's API server, with the routes to propose, read and watch |
//! | `admission` | the routes to join the cluster, to return to it, and to renew a certificate |
//! | `late_renewal` | the route to replace a member's certificate that has expired |
//! | `permissions` | which commands a node may propose |
//! | `quotas` | proposes a worker's commands, unless they exceed its quotas |
//! | `pruning` | forgets removed nodes once their certificates have expired |
//! | `raft` | [`ManagerRole`]: the Raft log, its storage, and when it runs on this node |
//! | `leader_tasks` | the leader's background tasks: rotation of the CA and of the gossip keys, and the watch for absent members |
//! | `init` | creates a cluster with this node as its first manager, and deletes a node's membership |
//! | `recovery` | restores a cluster from a backup, from one manager after the majority was lost, or from a worker's replica |

mod admission;
mod init;
mod late_renewal;
mod leader_tasks;
mod permissions;
mod pruning;
mod quotas;
mod raft;
mod recovery;
mod routes;
#[cfg(test)]
mod tests;

pub use init::{NewCluster, delete_membership, init_cluster};
pub use leader_tasks::{Leader, raise_to_seventh_level};
pub use pruning::prune_removed_nodes;
pub use raft::{ManagerRole, ManagerRoleTask, RaftNodeStatus, RaftRequestError};
pub use recovery::{
    Inquiry, Recall, RecallTask, Restoration, Succession, backup, become_manager, force_new_cluster,
};
pub use routes::{EndpointOwnerLookup, serve};
