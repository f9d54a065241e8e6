//! Which commands a node may propose. A manager may propose anything, because it also forwards the commands of users
//! and of other nodes. A worker may only propose commands about itself.

use overlay_api::model::{EndpointId, Level, NodeId};
use overlay_core::cluster::intent::{Command, Intent, NodeChange, Transition};
use overlay_core::cluster::upgrade;
use overlay_core::services::declared;

use crate::identity::NodeCertificate;
use crate::peers::access::is_manager;

/// Whether the node of this certificate may propose `command`. `endpoint_owner` tells on which node an endpoint is.
pub(super) fn may_propose(
    intent: &Intent,
    certificate: &NodeCertificate,
    command: &Command,
    endpoint_owner: impl FnOnce(EndpointId) -> Option<NodeId>,
) -> bool {
    let proposer = certificate.node;
    match command {
        _ if is_manager(intent, certificate) => true,
        // A rise beyond the last release's level ends the way back, so only an operator may cause it.
        _ if command.level() > intent.level().max(Level::SEVENTH) => false,
        _ if intent.check_within_constraints(proposer, command).is_err() => false,
        // A worker must not raise the level by a newer form of a command, nor stop the managers that cannot read it.
        _ if upgrade::nodes::commands(intent, command.clone()) != [command.clone()] => false,
        Command::PutNode(node) => node.id == proposer && intent.nodes.contains_key(&proposer),
        // The node leaves the cluster.
        Command::RemoveNode { id, .. } => *id == proposer,
        Command::Membership(transition) => **transition == Transition::Leave(proposer),
        // The node drains itself, or ends that. Its labels are the operator's word about it.
        Command::UpdateNode { node, change, .. } => {
            *node == proposer
                && *change == NodeChange { availability: change.availability, ..NodeChange::default() }
        }
        Command::SetTunnel(tunnel) => tunnel.node == proposer,
        Command::GrantBlock(grant) => grant.node == proposer,
        Command::GrantMac(grant) => grant.node == proposer,
        // Labels of a container may name a service that does not exist yet, on any node.
        Command::CreateService(_) => true,
        Command::UpdateService { id, change } => declared::is_within_labels(intent, *id, change),
        Command::ReleaseBlock(release) => release.block.node == proposer,
        // The node drains its own endpoint, or ends the drain. By then, the endpoint may be unknown already.
        Command::DrainBackend { endpoint, since, .. } => match endpoint_owner(*endpoint) {
            Some(node) => node == proposer,
            None => since.is_none(),
        },
        // The node reports the CA that has signed the certificate which it presents.
        Command::SetCertificateIssuer { node, issuer } => {
            *node == proposer && certificate.find_issuer([issuer.as_str()].into_iter()).is_some()
        }
        _ => false,
    }
}
