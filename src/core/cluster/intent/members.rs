//! Commands that change the cluster's nodes: membership, roles, availability and labels.

use std::collections::BTreeSet;

use overlay_api::model::{Level, NodeId, UnderlayFamily};

use super::subnets::underlay_overlap;
use super::{
    AdmitNode, Intent, IntentError, MemberState, NodeChange, TrustError, encryption, levels, services,
};
use crate::cluster::migrations::projects::is_of_table;
use crate::cluster::model::Node;

/// The largest number of managers in a cluster. More managers would slow down every change and add little resilience.
pub const MAX_MANAGERS: usize = 5;

pub(super) fn put(intent: &mut Intent, node: &Node) -> Result<bool, IntentError> {
    let node = match intent.nodes.get(&node.id) {
        Some(known) => node.clone().with_managed_fields_of(known),
        None => node.clone(),
    };
    if intent.nodes.get(&node.id) == Some(&node) {
        return Ok(false);
    }
    check_node(intent, &node, None)?;
    intent.nodes.insert(node.id, node);
    Ok(true)
}

pub(super) fn admit(intent: &mut Intent, request: &AdmitNode) -> Result<bool, IntentError> {
    let AdmitNode { node, issuer, replaces } = request;
    if let Some(known) = intent.nodes.get(&node.id) {
        // The same key means that this is the same request again: the node did not get the first reply and retried.
        return if known.key == node.key {
            Ok(false)
        } else {
            Err(IntentError::NodeExists { node: node.id })
        };
    }
    let cluster = intent.cluster.as_ref().ok_or(IntentError::NotInitialized)?;
    if cluster.ca_cert != *issuer {
        return Err(TrustError::WrongCa.into());
    }
    levels::check_node(intent, node)?;
    let node = encryption::admit(intent, Node { ca_generation: cluster.ca_generation, ..node.clone() })?;
    let replaced = replaces.and_then(|id| intent.nodes.get(&id));
    if let Some(manager) = replaced.filter(|node| node.manager) {
        return Err(IntentError::ManagerNotDemoted { hostname: manager.hostname.clone() });
    }
    check_node(intent, &node, *replaces)?;
    if let Some(id) = replaces {
        delete(intent, *id);
    }
    intent.nodes.insert(node.id, node);
    Ok(true)
}

/// Checks that `node` can be a member beside the other nodes, networks and services. The node `except` is ignored,
/// because `node` replaces it.
pub(super) fn check_node(intent: &Intent, node: &Node, except: Option<NodeId>) -> Result<(), IntentError> {
    let known = intent.nodes.get(&node.id);
    if intent.member_state(node.id) == MemberState::Removed {
        return Err(IntentError::NodeRemoved { node: node.id });
    }
    levels::check_node(intent, node)?;
    encryption::check_node(intent, node)?;
    // Each manager checks this too, but two of them may take requests for one address at the same time.
    if intent.level() >= Level::FOURTH && known.is_none_or(|known| known.addr != node.addr) {
        intent.check_sole_user(node, except)?;
    }
    if known.is_none() && node.manager {
        check_manager_limit(intent)?;
    }
    for other in intent.nodes.values().filter(|other| other.id != node.id && Some(other.id) != except) {
        if UnderlayFamily::of(other.addr) != UnderlayFamily::of(node.addr) {
            return Err(IntentError::MixedFamilies {
                hostname: node.hostname.clone(),
                addr: node.addr,
                other: other.hostname.clone(),
                other_addr: other.addr,
            });
        }
        if (other.addr, other.gossip_port) == (node.addr, node.gossip_port) {
            return Err(IntentError::NodeAddressTaken {
                addr: node.addr,
                port: node.gossip_port,
                other: other.hostname.clone(),
            });
        }
    }
    for network in intent.networks.values() {
        if let Some((subnet, underlay)) = underlay_overlap(&network.subnets, node) {
            return Err(IntentError::NodeOverlap {
                hostname: node.hostname.clone(),
                underlay,
                network: network.name.clone(),
                subnet,
            });
        }
    }
    Ok(services::check_node_ports(intent, node)?)
}

pub(super) fn remove(intent: &mut Intent, id: NodeId, force: bool) -> Result<bool, IntentError> {
    let node = intent.nodes.get(&id).ok_or(IntentError::NoSuchNode { node: id })?;
    if node.manager {
        check_not_last_manager(intent, node)?;
        if !force {
            return Err(IntentError::ManagerNotDemoted { hostname: node.hostname.clone() });
        }
    }
    delete(intent, id);
    Ok(true)
}

/// Deletes a node and its address blocks, if it is a member. Its id cannot be a member again. The gossip key will be
/// rotated, because the deleted node knows the current one.
pub(super) fn delete(intent: &mut Intent, id: NodeId) {
    if intent.nodes.remove(&id).is_none() {
        return;
    }
    for grants in intent.grants.values_mut() {
        grants.blocks.retain(|block| block.node != id);
    }
    intent.project_table.hosts.remove(&id);
    intent.removed.insert(id);
    if let Some(cluster) = &mut intent.cluster {
        cluster.gossip.wanted = true;
    }
}

pub(super) fn forget(intent: &mut Intent, nodes: &BTreeSet<NodeId>) -> bool {
    let before = intent.removed.len();
    intent.removed.retain(|node| !nodes.contains(node));
    intent.removed.len() != before
}

pub(super) fn set_role(intent: &mut Intent, id: NodeId, manager: bool) -> Result<bool, IntentError> {
    let node = intent.nodes.get(&id).ok_or(IntentError::NoSuchNode { node: id })?;
    match (node.manager, manager) {
        (true, false) => check_not_last_manager(intent, node)?,
        (false, true) => {
            check_manager_limit(intent)?;
            encryption::check_node(intent, &Node { manager, ..node.clone() })?;
        }
        (false, false) | (true, true) => return Ok(false),
    }
    intent.nodes.insert(id, Node { manager, ephemeral: None, ..node.clone() });
    Ok(true)
}

pub(super) fn update(
    intent: &mut Intent,
    id: NodeId,
    change: &NodeChange,
    at: u64,
) -> Result<bool, IntentError> {
    let has_table = intent.level() >= Level::SIXTH;
    let node = intent.nodes.get_mut(&id).ok_or(IntentError::NoSuchNode { node: id })?;
    let (before, table) = (node.clone(), intent.project_table.clone());
    change.apply_to(node, at);
    if has_table {
        node.labels.retain(|key, _| !is_of_table(key));
        intent.project_table.relabel(id, &change.labels_rm, &change.labels_add);
    }
    Ok(*node != before || intent.project_table != table)
}

impl Intent {
    /// Whether a change of a node would leave the intent as it is.
    pub fn has_applied(&self, node: NodeId, change: &NodeChange) -> bool {
        update(&mut self.clone(), node, change, 0) == Ok(false)
    }
}

pub(super) fn set_certificate_issuer(
    intent: &mut Intent,
    id: NodeId,
    issuer: &str,
) -> Result<bool, IntentError> {
    let cluster = intent.cluster.as_ref().ok_or(IntentError::NotInitialized)?;
    let generation = cluster.generation_of(issuer).ok_or(TrustError::WrongCa)?;
    let node = intent.nodes.get_mut(&id).ok_or(IntentError::NoSuchNode { node: id })?;
    Ok(std::mem::replace(&mut node.ca_generation, generation) != generation)
}

fn check_not_last_manager(intent: &Intent, node: &Node) -> Result<(), IntentError> {
    let has_other = intent.managers().any(|other| other.id != node.id);
    if has_other { Ok(()) } else { Err(IntentError::LastManager { hostname: node.hostname.clone() }) }
}

fn check_manager_limit(intent: &Intent) -> Result<(), IntentError> {
    if intent.managers().count() < MAX_MANAGERS {
        Ok(())
    } else {
        Err(IntentError::TooManyManagers { max: MAX_MANAGERS })
    }
}
