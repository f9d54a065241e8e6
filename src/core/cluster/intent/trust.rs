//! Commands that create or recover the cluster, and commands that change its join tokens, gossip keys and CAs.
//!
//! Each step of a rotation is one command, and repeating it changes nothing. So a new leader can continue a rotation
//! where the previous leader stopped.

use overlay_api::model::NodeId;

use super::{
    CaKeys, Cluster, Command, Intent, IntentError, SecretString, Secrets, State, TrustError, members,
};
use crate::cluster::model::Node;

pub(super) fn init(
    intent: &mut Intent,
    secrets: &mut Secrets,
    cluster: &Cluster,
    node: &Node,
    new_secrets: &Secrets,
) -> Result<bool, IntentError> {
    if *intent != Intent::default() {
        return Err(IntentError::AlreadyInitialized);
    }
    if cluster.cert_lifetime < Cluster::MIN_CERT_LIFETIME {
        let (seconds, min) = (cluster.cert_lifetime.0, Cluster::MIN_CERT_LIFETIME.0);
        return Err(TrustError::LifetimeTooShort { seconds, min }.into());
    }
    intent.cluster = Some(cluster.clone());
    intent.nodes.insert(node.id, node.clone());
    *secrets = new_secrets.clone();
    Ok(true)
}

/// Restores a backup, with `node` as the only manager.
pub(super) fn restore(
    intent: &mut Intent,
    secrets: &mut Secrets,
    backup: &State,
    node: &Node,
    epoch: u64,
) -> Result<bool, IntentError> {
    if *intent != Intent::default() {
        return Err(IntentError::AlreadyInitialized);
    }
    let mut next = backup.intent.clone();
    let generation = cluster_mut(&mut next).map_err(|_| TrustError::EmptyBackup)?.ca_generation;
    let address = (node.addr, node.gossip_port);
    let has_same_address = |other: &&Node| other.id != node.id && (other.addr, other.gossip_port) == address;
    if let Some(replaced) = next.nodes.values().find(has_same_address).map(|replaced| replaced.id) {
        members::delete(&mut next, replaced);
    }
    next.removed.remove(&node.id);
    let tunnel = next.nodes.get(&node.id).and_then(|known| known.tunnel.clone());
    let node = Node { manager: false, ca_generation: generation, tunnel, ..node.clone() };
    members::check_node(&next, &node, None)?;
    let id = node.id;
    next.nodes.insert(id, node);
    force_new_cluster(&mut next, id, epoch)?;
    // A node that was removed after the backup was taken knows the backup's gossip keys.
    cluster_mut(&mut next)?.gossip.wanted = true;
    *intent = next;
    *secrets = backup.secrets.clone();
    Ok(true)
}

/// Recovers the cluster after a lost majority: makes `node` the only manager, in a new epoch.
pub(super) fn force_new_cluster(intent: &mut Intent, node: NodeId, epoch: u64) -> Result<bool, IntentError> {
    if !intent.nodes.contains_key(&node) {
        return Err(IntentError::NoSuchNode { node });
    }
    let is_only_manager = intent.managers().map(|manager| manager.id).eq([node]);
    let cluster = cluster_mut(intent)?;
    if cluster.epoch == epoch && is_only_manager {
        return Ok(false);
    }
    if epoch <= cluster.epoch {
        return Err(TrustError::StaleEpoch { epoch, current: cluster.epoch }.into());
    }
    cluster.epoch = epoch;
    for other in intent.nodes.values_mut() {
        other.manager = other.id == node;
    }
    Ok(true)
}

impl Intent {
    /// The command that ends the managers' join token before `command` takes a manager's role away. That manager still gets this entry
    /// of the log, so the secret stays empty, which admits nobody, until a user asks for the token.
    pub fn revocation_before(&self, command: &Command) -> Option<Command> {
        let node = match command {
            Command::SetRole { node, manager: false } => *node,
            _ => command.removal().filter(|(_, force)| *force)?.0,
        };
        (self.is_manager(node) && self.managers().count() > 1)
            .then(|| Command::RotateToken { manager: true, secret: SecretString::default() })
    }
}

pub(super) fn rotate_token(secrets: &mut Secrets, manager: bool, secret: &SecretString) -> bool {
    let current = if manager { &mut secrets.manager_secret } else { &mut secrets.worker_secret };
    std::mem::replace(current, secret.clone()) != *secret
}

pub(super) fn add_gossip_key(
    intent: &mut Intent,
    id: u8,
    key: &SecretString,
    at: u64,
) -> Result<bool, IntentError> {
    let gossip = &mut cluster_mut(intent)?.gossip;
    if gossip.keys.get(&id) == Some(&key.0) {
        return Ok(false);
    }
    if gossip.keys.len() > 1 || gossip.keys.contains_key(&id) {
        return Err(TrustError::KeyRotationUnderWay.into());
    }
    gossip.keys.insert(id, key.0.clone());
    gossip.rotated_at = at;
    // Nodes that were removed earlier never learn the new key. A node that is removed from now on may know it, and its
    // removal requests another rotation.
    gossip.wanted = false;
    Ok(true)
}

pub(super) fn use_gossip_key(intent: &mut Intent, id: u8) -> Result<bool, IntentError> {
    let gossip = &mut cluster_mut(intent)?.gossip;
    if !gossip.keys.contains_key(&id) {
        return Err(TrustError::NoSuchGossipKey { id }.into());
    }
    Ok(std::mem::replace(&mut gossip.current, id) != id)
}

pub(super) fn drop_gossip_key(intent: &mut Intent, id: u8) -> Result<bool, IntentError> {
    let gossip = &mut cluster_mut(intent)?.gossip;
    if gossip.current == id {
        return Err(TrustError::GossipKeyInUse { id }.into());
    }
    Ok(gossip.keys.remove(&id).is_some())
}

pub(super) fn request_gossip_key_rotation(intent: &mut Intent) -> Result<bool, IntentError> {
    Ok(!std::mem::replace(&mut cluster_mut(intent)?.gossip.wanted, true))
}

pub(super) fn add_ca(intent: &mut Intent, secrets: &mut Secrets, ca: &CaKeys) -> Result<bool, IntentError> {
    let cluster = cluster_mut(intent)?;
    if cluster.ca_cert == ca.cert || cluster.next_ca_cert.as_ref() == Some(&ca.cert) {
        return Ok(false);
    }
    if cluster.next_ca_cert.is_some() || cluster.old_ca_cert.is_some() {
        return Err(TrustError::CaRotationUnderWay.into());
    }
    cluster.next_ca_cert = Some(ca.cert.clone());
    secrets.next_ca = Some(ca.clone());
    Ok(true)
}

pub(super) fn use_ca(intent: &mut Intent, secrets: &mut Secrets, cert: &str) -> Result<bool, IntentError> {
    let cluster = cluster_mut(intent)?;
    if cluster.ca_cert == cert {
        return Ok(false);
    }
    if cluster.next_ca_cert.as_deref() != Some(cert) {
        return Err(TrustError::WrongCa.into());
    }
    cluster.next_ca_cert = None;
    cluster.old_ca_cert = Some(std::mem::replace(&mut cluster.ca_cert, cert.to_owned()));
    cluster.ca_generation += 1;
    // The previous CA's private key is deleted: it is not needed any more, and nobody can steal it later.
    secrets.ca = secrets.next_ca.take();
    Ok(true)
}

pub(super) fn drop_ca(intent: &mut Intent, cert: &str) -> Result<bool, IntentError> {
    let Some(cluster) = &mut intent.cluster else { return Err(IntentError::NotInitialized) };
    if cluster.old_ca_cert.as_deref() != Some(cert) {
        let is_other_ca = cluster.generation_of(cert).is_some();
        return if is_other_ca { Err(TrustError::WrongCa.into()) } else { Ok(false) };
    }
    let not_renewed = intent.nodes.values().filter(|node| node.ca_generation < cluster.ca_generation);
    let hostnames: Vec<String> = not_renewed.map(|node| node.hostname.clone()).collect();
    if !hostnames.is_empty() {
        return Err(TrustError::CaStillNeeded { hostnames }.into());
    }
    cluster.old_ca_cert = None;
    Ok(true)
}

fn cluster_mut(intent: &mut Intent) -> Result<&mut Cluster, IntentError> {
    intent.cluster.as_mut().ok_or(IntentError::NotInitialized)
}
