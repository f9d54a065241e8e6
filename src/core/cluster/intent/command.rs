//! Commands. Intent changes only through them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use overlay_api::NetworkUpdate;
use overlay_api::model::{
    Availability, ClusterOptions, Constraint, EndpointId, Labels, Level, MacAddr, Name, NetworkId,
    NetworkOptions, NodeId, PortRange, Protocol, Publish, Seconds, ServiceId, ServiceOptions,
    ServiceOptionsChange,
};
use serde::{Deserialize, Serialize};

use super::{
    BanCommand, Batch, Block, CaKeys, Cluster, FloatingCommand, PolicyCommand, SecretString, Secrets,
    SetTunnel, State, Transition, WitnessSets,
};
use crate::cluster::model::{Network, Node, Service};
use crate::cluster::projects::ProjectChange;

/// A requested change of the managers' state. The proposer draws all random values in it, such as ids, because `apply`
/// must be deterministic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster with its first node. The state must be empty.
    InitCluster {
        /// The new cluster.
        cluster: Box<Cluster>,
        /// The first node, which is a manager.
        node: Node,
        /// The secrets that only managers know.
        secrets: Box<Secrets>,
    },
    /// Restores a backup, with one node as the only manager. The state must be empty.
    Restore {
        /// The backup.
        state: Box<State>,
        /// The only manager. It may be a member in the backup or a new node; it replaces the member with the same
        /// address and gossip port.
        node: Node,
        /// The new epoch, in seconds since the Unix epoch. It must be higher than every earlier epoch of the cluster.
        epoch: u64,
    },
    /// Makes one node the only manager, after a majority of the managers was lost.
    ForceNewCluster {
        /// The node.
        node: NodeId,
        /// The new epoch, as in [`Command::Restore`].
        epoch: u64,
    },
    /// Adds a node, or updates what a node reports about itself. The fields that others manage, such as the node's role
    /// and labels, stay as they are.
    PutNode(Node),
    /// Admits a node that has shown a join token.
    AdmitNode(AdmitNode),
    /// Removes a node and its address blocks. Its id cannot become a member again.
    RemoveNode {
        /// The node.
        id: NodeId,
        /// Removes the node even if it is a manager. The last manager can't be removed.
        force: bool,
    },
    /// Makes a node a manager or a worker.
    SetRole {
        /// The node.
        node: NodeId,
        /// `true` for a manager, `false` for a worker.
        manager: bool,
    },
    /// Changes a node's availability and labels.
    UpdateNode {
        /// The node.
        node: NodeId,
        /// The changes.
        change: NodeChange,
        /// The time of the request, in seconds since the Unix epoch.
        at: u64,
    },
    /// Records which CA signed the certificate that a node uses now.
    SetCertificateIssuer {
        /// The node.
        node: NodeId,
        /// The CA's certificate, PEM.
        issuer: String,
    },
    /// Replaces the secret of a join token. The old token is invalid from then on.
    RotateToken {
        /// `true` for the token that admits managers, `false` for the one that admits workers.
        manager: bool,
        /// The new secret, hexadecimal.
        secret: SecretString,
    },
    /// Adds a gossip key. All nodes accept messages encrypted with it from then on.
    AddGossipKey {
        /// The key's id.
        id: u8,
        /// The key, 32 bytes, hexadecimal.
        key: SecretString,
        /// When the key was created, in seconds since the Unix epoch.
        at: u64,
    },
    /// Makes all nodes encrypt with another gossip key.
    UseGossipKey {
        /// The key's id.
        id: u8,
    },
    /// Removes a gossip key. It is no error if the key does not exist.
    DropGossipKey {
        /// The key's id.
        id: u8,
    },
    /// Requests that the leader rotates the gossip key soon.
    RequestGossipKeyRotation,
    /// Adds the next CA. All nodes trust it from then on.
    AddCa(CaKeys),
    /// Makes the managers sign certificates with the next CA.
    UseCa {
        /// The CA's certificate, PEM.
        cert: String,
    },
    /// Stops trusting the previous CA. This is refused while a node still uses a certificate that this CA signed. It is
    /// no error if the CA is already removed.
    DropCa {
        /// The CA's certificate, PEM.
        cert: String,
    },
    /// Begins to turn encryption on or off.
    SetEncryption {
        /// `true` for on.
        wanted: bool,
    },
    /// Ends a step of that change, which all nodes have confirmed.
    AdvanceEncryption {
        /// See [`super::Encryption::step`].
        step: u64,
    },
    /// Records a node's end of the tunnel.
    SetTunnel(SetTunnel),
    /// Records where the packets of a node behind NAT come from.
    LocateNode {
        /// The node.
        node: NodeId,
        /// The address and port that its router gives them.
        public: SocketAddr,
    },
    /// Creates a network.
    CreateNetwork(CreateNetwork),
    /// Removes a network and all address blocks in it.
    RemoveNetwork {
        /// The network.
        id: NetworkId,
    },
    /// Grants a node a block of addresses in a network.
    GrantBlock(GrantBlock),
    /// Takes a block, or a part of one, back from a node. It is no error if the block does not exist.
    ReleaseBlock(ReleaseBlock),
    /// Creates a service.
    CreateService(CreateService),
    /// Changes a service. It keeps its id, and its virtual address in each subnet where it still needs one.
    UpdateService {
        /// The service.
        id: ServiceId,
        /// The changes.
        change: ServiceChange,
    },
    /// Removes a service. Its backends stay attached as endpoints.
    RemoveService {
        /// The service.
        id: ServiceId,
    },
    /// Drains a backend, or lets it accept new flows again.
    DrainBackend {
        /// The service.
        service: ServiceId,
        /// The backend. Only its own node knows whether this endpoint really is a backend of the service.
        endpoint: EndpointId,
        /// The start of the drain, in seconds since the Unix epoch; `None` ends the drain.
        since: Option<u64>,
    },
    /// Grants a node a MAC address of a network.
    GrantMac(GrantMac),
    /// Raises the cluster's level, if all nodes support it. The leader writes this before the first command that needs it.
    RaiseLevel(Level),
    /// Changes several networks and services: all of them, or none.
    Batch(Batch),
    /// Sets [`Cluster::worker_ports`].
    SetWorkerPorts(Option<Vec<PortRange>>),
    /// Forgets that these nodes were removed. Their certificates must have expired.
    ForgetNodes(BTreeSet<NodeId>),
    /// Changes the options of the cluster that are given. [`super::Intent::command_for`] makes this command.
    SetOptions(ClusterOptions),
    /// Creates, changes or removes a policy.
    Policy(PolicyCommand),
    /// Creates or removes a floating address.
    Floating(FloatingCommand),
    /// Changes a network's multicast and its shared addresses. [`Command::of_update`] makes this command.
    UpdateNetwork {
        /// The network.
        id: NetworkId,
        /// The changes. It is no error if an address to remove is not shared.
        change: NetworkUpdate,
    },
    /// Executes all steps of a change of membership, or none.
    Membership(Box<Transition>),
    /// Makes and ends bans.
    Ban(BanCommand),
    /// Replaces the witnesses. A set stays as it is if its serial number is the higher one.
    SetWitnesses(WitnessSets),
    /// Changes a Compose project.
    ChangeProject {
        /// The project's name.
        project: String,
        /// The change.
        change: ProjectChange,
    },
    /// Sets or removes deadlines of the locks that a manager has granted.
    SetLockDeadlines {
        /// The manager.
        node: NodeId,
        /// The deadlines by the locks' names, in seconds since the Unix epoch.
        deadlines: BTreeMap<String, Option<u64>>,
    },
}

impl Command {
    /// Returns the node that this command removes for good, and whether it may be a manager.
    pub fn removal(&self) -> Option<(NodeId, bool)> {
        match self {
            Self::RemoveNode { id, force } => Some((*id, *force)),
            Self::Membership(transition) => match **transition {
                Transition::Remove { id, force } => Some((id, force)),
                Transition::Leave(id) => Some((id, true)),
                _ => None,
            },
            _ => None,
        }
    }
}

/// The arguments of [`Command::AdmitNode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitNode {
    /// The node, with the role that its token grants and the key of its certificate.
    pub node: Node,
    /// The certificate (PEM) of the CA that signed the node's certificate. It must be the cluster's current CA.
    pub issuer: String,
    /// A worker that the new node replaces. That worker is removed.
    pub replaces: Option<NodeId>,
}

/// The changes that [`Command::UpdateNode`] makes. A field that is `None` or empty changes nothing. Labels are removed
/// before others are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    /// The new availability.
    pub availability: Option<Availability>,
    /// The keys of the labels to remove.
    pub labels_rm: Vec<String>,
    /// The labels to set.
    pub labels_add: Labels,
    /// The fields to set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<NodeSetting>,
}

/// The new value of a node's field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeSetting {
    /// See [`Node::ephemeral`].
    Ephemeral(Option<Seconds>),
    /// See [`Node::unknown`].
    Unknown(Option<String>),
}

impl NodeChange {
    /// Changes a node. `at` is the time of the request, in seconds since the Unix epoch.
    pub fn apply_to(&self, node: &mut Node, at: u64) {
        let availability = self.availability.unwrap_or(node.availability);
        if availability == Availability::Drain && node.availability != Availability::Drain {
            node.drained_at = at;
        }
        node.availability = availability;
        node.labels.retain(|key, _| !self.labels_rm.contains(key));
        node.labels.extend(self.labels_add.clone());
        for setting in &self.settings {
            match setting {
                NodeSetting::Ephemeral(timeout) => node.ephemeral = timeout.filter(|_| !node.manager),
                NodeSetting::Unknown(cause) => node.unknown.clone_from(cause),
            }
        }
    }
}

/// The arguments of [`Command::CreateNetwork`]. `apply` chooses the VNI, and the subnet and gateways if none are given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateNetwork {
    /// The new network's id, drawn at random.
    pub id: NetworkId,
    /// The network's name.
    pub name: Name,
    /// At most one IPv4 and one IPv6 subnet. Without an IPv4 subnet, the network gets one from the default pool.
    pub subnets: Vec<IpNet>,
    /// At most one gateway address per subnet. The default is the subnet's first host address.
    pub gateways: Vec<IpAddr>,
    /// Its options.
    pub options: NetworkOptions,
    /// The user's labels.
    pub labels: Labels,
}

/// The arguments of [`Command::GrantBlock`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantBlock {
    /// The network.
    pub network: NetworkId,
    /// The node that will assign the addresses to its endpoints.
    pub node: NodeId,
    /// The subnet that contains the block, as in [`overlay_api::model::Subnet::net`].
    pub subnet: IpNet,
    /// An address that a user asked for. The new block then contains only this address.
    pub address: Option<IpAddr>,
}

/// The arguments of [`Command::GrantMac`].
///
/// The grant is a block that contains only the link-local IPv6 address of an interface with this MAC address. It is
/// released like any other block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantMac {
    /// The network.
    pub network: NetworkId,
    /// The node whose endpoint will have the MAC address.
    pub node: NodeId,
    /// The MAC address that a user asked for.
    pub mac: MacAddr,
}

/// The arguments of [`Command::ReleaseBlock`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseBlock {
    /// The network.
    pub network: NetworkId,
    /// The granted block or a part of it. Its node must have stopped assigning these addresses. Because of
    /// [`Block::granted`], a late or repeated command never releases a newer grant of the same addresses.
    pub block: Block,
}

/// The arguments of [`Command::CreateService`]. `apply` chooses the virtual addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateService {
    /// The new service's id, drawn at random.
    pub id: ServiceId,
    /// The service's name.
    pub name: Name,
    /// The service's networks, at least one.
    pub networks: Vec<NetworkId>,
    /// The published ports.
    pub publish: Vec<Publish>,
    /// How it serves its clients.
    pub options: ServiceOptions,
    /// The user's labels.
    pub labels: Labels,
}

impl From<Service> for CreateService {
    fn from(service: Service) -> Self {
        let labels = service.shown_labels();
        let Service { id, name, networks, publish, options, .. } = service;
        Self { id, name, networks, publish, options, labels }
    }
}

/// The changes that [`Command::UpdateService`] makes. A field that is `None` or empty changes nothing.
///
/// Removals come before additions. It is no error to add something that exists, or to remove a network or label that
/// does not: a proposal may arrive twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    /// The networks to leave.
    pub networks_rm: Vec<NetworkId>,
    /// The networks to join.
    pub networks_add: Vec<NetworkId>,
    /// The published ports to remove. Each must be a complete range, as it was published.
    pub publish_rm: Vec<(Protocol, PortRange)>,
    /// The ports to publish in addition.
    pub publish_add: Vec<Publish>,
    /// The options to change.
    pub options: ServiceOptionsChange,
    /// The constraints to remove.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints_rm: Vec<Constraint>,
    /// The constraints to add.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints_add: Vec<Constraint>,
    /// The keys of the labels to remove.
    pub labels_rm: Vec<String>,
    /// The labels to set.
    pub labels_add: Labels,
}

/// The result of a command that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a reply is never stored")]
pub enum Reply {
    /// The command succeeded and returns no value.
    Done,
    /// The network after the command.
    Network(Network),
    /// The granted block.
    Block(Block),
    /// The service after the command.
    Service(Service),
}
