//! `apply()`: executes a command. All checks come before the first change, so a refused command changes nothing.
//!
//! Managers of other versions apply the same log, and each applies its old entries again when it starts. So a rule never
//! changes within a level: a new rule asks for [`Intent::level`].

use overlay_api::model::{NetworkId, NodeId};

use super::membership::RecordChange;
use super::{
    Command, GrantBlock, GrantMac, Intent, IntentError, ReleaseBlock, Reply, State, Transition, batch,
    encryption, floating, levels, limits, members, multicast, networks, options, policies, projects,
    services, trust,
};
use crate::cluster::migrations;
use crate::cluster::model::{Network, Node};

/// Applies a command to the managers' state.
///
/// # Errors
/// The reason why the command was refused. `state` is unchanged then.
pub fn apply(state: &mut State, command: &Command) -> Result<Reply, IntentError> {
    let creates_cluster = matches!(command, Command::InitCluster { .. } | Command::Restore { .. });
    if !creates_cluster && state.intent.cluster.is_none() {
        return Err(IntentError::NotInitialized);
    }
    let records = RecordChange::of(command, &state.intent);
    let State { intent, secrets, absent } = state;
    let changed = match command {
        Command::Membership(transition) => return change_membership(state, transition),
        Command::CreateNetwork(request) => return networks::create(intent, request),
        Command::RemoveNetwork { id } => return networks::remove(intent, *id),
        Command::UpdateNetwork { id, change } => return multicast::update(intent, *id, change),
        Command::Batch(request) => return batch::execute(intent, request).map(|()| Reply::Done),
        Command::GrantBlock(request) => return grant_block(intent, request),
        Command::GrantMac(request) => return grant_mac(intent, request),
        Command::ReleaseBlock(request) => return Ok(release_block(intent, request)),
        Command::CreateService(request) => return services::create(intent, request),
        Command::UpdateService { id, change } => return services::update(intent, *id, change),
        Command::RemoveService { id } => return services::remove(intent, *id),
        Command::DrainBackend { service, endpoint, since } => {
            return services::drain(intent, *service, *endpoint, *since);
        }
        Command::InitCluster { cluster, node, secrets: new_secrets } => {
            trust::init(intent, secrets, cluster, node, new_secrets)
        }
        Command::Restore { state: backup, node, epoch } => {
            trust::restore(intent, secrets, backup, node, *epoch)
        }
        Command::ForceNewCluster { node, epoch } => trust::force_new_cluster(intent, *node, *epoch),
        Command::PutNode(node) => members::put(intent, node),
        Command::AdmitNode(request) => members::admit(intent, request),
        Command::RemoveNode { id, force } => members::remove(intent, *id, *force),
        Command::ForgetNodes(nodes) => Ok(members::forget(intent, nodes)),
        Command::SetWorkerPorts(ports) => limits::set_worker_ports(intent, ports.as_deref()),
        Command::SetOptions(change) => options::set(intent, change),
        Command::Floating(command) => floating::execute(intent, command),
        Command::Ban(command) => super::bans::execute(intent, command),
        Command::Policy(command) => policies::execute(intent, command),
        Command::SetRole { node, manager } => members::set_role(intent, *node, *manager),
        Command::UpdateNode { node, change, at } => members::update(intent, *node, change, *at),
        Command::SetCertificateIssuer { node, issuer } => {
            members::set_certificate_issuer(intent, *node, issuer)
        }
        Command::RotateToken { manager, secret } => Ok(trust::rotate_token(secrets, *manager, secret)),
        Command::AddGossipKey { id, key, at } => trust::add_gossip_key(intent, *id, key, *at),
        Command::UseGossipKey { id } => trust::use_gossip_key(intent, *id),
        Command::DropGossipKey { id } => trust::drop_gossip_key(intent, *id),
        Command::RequestGossipKeyRotation => trust::request_gossip_key_rotation(intent),
        Command::AddCa(ca) => trust::add_ca(intent, secrets, ca),
        Command::UseCa { cert } => trust::use_ca(intent, secrets, cert),
        Command::DropCa { cert } => trust::drop_ca(intent, cert),
        Command::SetEncryption { wanted } => encryption::set(intent, *wanted),
        Command::AdvanceEncryption { step } => encryption::advance(intent, *step),
        Command::SetTunnel(request) => encryption::set_tunnel(intent, request),
        Command::LocateNode { node, public } => Ok(encryption::locate(intent, *node, *public)),
        Command::RaiseLevel(level) => levels::raise(intent, *level),
        Command::SetWitnesses(sets) => Ok(intent.witnesses.replace(sets)),
        Command::ChangeProject { project, change } => projects::change(intent, project, change),
        Command::SetLockDeadlines { node, deadlines } => projects::set_deadlines(intent, *node, deadlines),
    };
    intent.version += u64::from(changed?);
    migrations::nodes::derive_fields(intent);
    if let Some(change) = records {
        absent.follow(change, intent);
    }
    Ok(Reply::Done)
}

fn change_membership(state: &mut State, transition: &Transition) -> Result<Reply, IntentError> {
    let mut next = state.clone();
    for step in transition.steps(&state.intent) {
        apply(&mut next, &step)?;
    }
    if let Some((id, rows)) = transition.returning_rows(&state.intent) {
        next.intent.project_table.change_host(id, |host| host.projects.extend(rows.clone()));
    }
    next.intent.version = next.intent.version.min(state.intent.version + 1);
    *state = next;
    Ok(Reply::Done)
}

impl State {
    /// The command that raises the cluster to the level of `command`.
    ///
    /// # Errors
    /// Either of the two would be refused. A rise cannot be undone, so a mistyped command must not cause one.
    pub fn rise_for(mut self, command: &Command) -> Result<Command, IntentError> {
        let rise = Command::RaiseLevel(command.level());
        apply(&mut self, &rise)?;
        apply(&mut self, command)?;
        Ok(rise)
    }
}

fn grant_block(intent: &mut Intent, request: &GrantBlock) -> Result<Reply, IntentError> {
    let network = network_for_grant(intent, request.network, request.node)?;
    let subnet =
        network.subnets.iter().find(|subnet| subnet.net == request.subnet).ok_or_else(|| {
            IntentError::NoSuchSubnet { network: network.name.clone(), subnet: request.subnet }
        })?;
    if let Some(address) = request.address {
        intent.check_address(network, subnet, address, request.node)?;
        if let Some(block) = intent.block_of(network.id, address) {
            return Ok(Reply::Block(*block));
        }
    }
    let exhausted = IntentError::SubnetExhausted { network: network.name.clone(), subnet: request.subnet };
    // This works on a copy: a refused command must not even leave an empty entry in `intent.grants`.
    let mut grants = intent.grants.get(&request.network).cloned().unwrap_or_default();
    let version = intent.version + 1;
    let block = match request.address {
        Some(address) => grants.grant_single(request.node, address, version),
        None => {
            let reserved = intent.reserved_in(network.id);
            let size = grants.next_size(intent.level(), request.node, intent.nodes.len(), subnet);
            grants.grant(request.node, size, subnet, &reserved, version).ok_or(exhausted)?
        }
    };
    intent.grants.insert(request.network, grants);
    intent.version = version;
    Ok(Reply::Block(block))
}

fn grant_mac(intent: &mut Intent, request: &GrantMac) -> Result<Reply, IntentError> {
    let GrantMac { network, node, mac } = *request;
    intent.check_mac(network_for_grant(intent, network, node)?, mac, node)?;
    let address = mac.link_local().into();
    if let Some(block) = intent.block_of(network, address) {
        return Ok(Reply::Block(*block));
    }
    intent.version += 1;
    let grants = intent.grants.entry(network).or_default();
    Ok(Reply::Block(grants.grant_single(node, address, intent.version)))
}

/// Finds the network for a grant to `node`, and checks that the node is a member and may have endpoints there.
fn network_for_grant(intent: &Intent, network: NetworkId, node: NodeId) -> Result<&Network, IntentError> {
    let unknown = || IntentError::NoSuchNetwork { reference: network.to_string() };
    let network = intent.networks.get(&network).ok_or_else(unknown)?;
    let mut node = intent.nodes.get(&node).ok_or(IntentError::NoSuchNode { node })?.clone();
    // Old entries grant addresses to unknown nodes. So the manager that takes the request refuses those, and not this rule.
    node.unknown = None;
    node.labels.remove(Node::UNKNOWN_LABEL);
    if network.options.constraints.iter().any(|constraint| !node.meets(constraint)) {
        intent.check_in_network(node.id, network)?;
    }
    Ok(network)
}

fn release_block(intent: &mut Intent, request: &ReleaseBlock) -> Reply {
    let grants = intent.grants.get_mut(&request.network);
    if grants.is_some_and(|grants| grants.release(&request.block)) {
        intent.version += 1;
    }
    Reply::Done
}
