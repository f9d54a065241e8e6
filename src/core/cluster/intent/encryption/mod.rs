//! Whether the cluster encrypts, and the commands that change that.
//!
//! A change goes through the [stages](TunnelStage) one by one. The leader begins the next one when all nodes have confirmed the
//! current one, so no two nodes are more than one stage apart.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use overlay_api::EncryptionState;
use overlay_api::model::{Nat, NodeId, Tunnel, TunnelKey, TunnelStage, UnderlayFamily};
use serde::{Deserialize, Serialize};

use super::{EncryptionError, Intent, IntentError, services};
use crate::cluster::model::Node;

/// The state of a cluster's encryption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// Whether the user wants it.
    pub wanted: bool,
    /// The stage at which the nodes should be.
    pub stage: TunnelStage,
    /// While a change is under way: the version of the intent with which its current step began.
    pub step: Option<u64>,
}

impl Encryption {
    /// The state of a cluster whose nodes all refuse packets in clear.
    pub const ON: Self = Self { wanted: true, stage: TunnelStage::Exclusive, step: None };

    /// Whether the cluster does not encrypt, and no change is under way.
    pub fn is_off(&self) -> bool {
        *self == Self::default()
    }

    /// Whether nodes have a tunnel.
    pub fn has_tunnel(&self) -> bool {
        self.stage != TunnelStage::Off
    }

    /// Whether nodes send through the tunnel.
    pub fn sends(&self) -> bool {
        self.stage >= TunnelStage::Sending
    }

    /// Whether nodes need keys and WireGuard.
    pub fn needs_tunnel(&self) -> bool {
        self.wanted || self.has_tunnel()
    }
}

/// The arguments of [`super::Command::SetTunnel`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTunnel {
    /// The node.
    pub node: NodeId,
    /// Its public key.
    pub key: TunnelKey,
    /// The port of its WireGuard device.
    pub port: u16,
    /// See [`Nat::private`]. It is ignored unless the node is behind NAT.
    pub private: Option<IpAddr>,
}

impl From<Encryption> for EncryptionState {
    fn from(encryption: Encryption) -> Self {
        match (encryption.wanted, encryption.step) {
            (false, None) => Self::Off,
            (true, Some(_)) => Self::TurningOn,
            (true, None) => Self::On,
            (false, Some(_)) => Self::TurningOff,
        }
    }
}

impl Intent {
    /// The state of the cluster's encryption.
    pub fn encryption(&self) -> Encryption {
        self.cluster.as_ref().map(|cluster| cluster.encryption).unwrap_or_default()
    }

    /// The UDP port at which endpoints' packets reach a node: that of its tunnel, or else its data port.
    pub fn traffic_port(&self, node: &Node) -> u16 {
        let tunnel = node.tunnel.as_ref().filter(|_| self.encryption().sends());
        tunnel.map_or(node.data_port, |tunnel| tunnel.port)
    }

    /// The nodes that are behind NAT.
    pub fn nodes_behind_nat(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.nat().is_some())
    }
}

pub(super) fn set(intent: &mut Intent, wanted: bool) -> Result<bool, IntentError> {
    let now = intent.encryption();
    if now.wanted == wanted {
        return Ok(false);
    }
    let hostnames: Vec<String> = intent.nodes_behind_nat().map(|node| node.hostname.clone()).collect();
    if !wanted && !hostnames.is_empty() {
        return Err(EncryptionError::NeededForNat { hostnames }.into());
    }
    store(intent, Encryption { wanted, step: Some(intent.version + 1), ..now })
}

/// Ends a step that all nodes have confirmed. A step that has ended already changes nothing.
pub(super) fn advance(intent: &mut Intent, step: u64) -> Result<bool, IntentError> {
    let now = intent.encryption();
    if now.step != Some(step) {
        return Ok(false);
    }
    let next = match now.stage.next(now.wanted) {
        Some(stage) => Encryption { stage, step: Some(intent.version + 1), ..now },
        None => Encryption { step: None, ..now },
    };
    if next.is_off() {
        intent.nodes.values_mut().for_each(|node| node.tunnel = None);
    }
    store(intent, next)
}

fn store(intent: &mut Intent, encryption: Encryption) -> Result<bool, IntentError> {
    intent.cluster.as_mut().ok_or(IntentError::NotInitialized)?.encryption = encryption;
    Ok(true)
}

pub(super) fn set_tunnel(intent: &mut Intent, request: &SetTunnel) -> Result<bool, IntentError> {
    let &SetTunnel { node, key, port, private } = request;
    let known = intent.nodes.get(&node).ok_or(IntentError::NoSuchNode { node })?;
    if !intent.encryption().needs_tunnel() {
        return Err(EncryptionError::NotEncrypted.into());
    }
    let nat = known.nat().map(|nat| Nat { private, public: nat.public });
    let changed = Node { tunnel: Some(Tunnel { key, port, nat }), ..known.clone() };
    if changed == *known {
        return Ok(false);
    }
    check_node(intent, &changed)?;
    services::check_node_ports(intent, &changed)?;
    intent.nodes.insert(node, changed);
    Ok(true)
}

pub(super) fn locate(intent: &mut Intent, node: NodeId, public: SocketAddr) -> bool {
    let nat = intent.nodes.get_mut(&node).and_then(|node| node.tunnel.as_mut()?.nat.as_mut());
    nat.is_some_and(|nat| nat.public.replace(public) != Some(public))
}

/// Checks a node's end of the tunnel. With another node's key, it would get that node's packets dropped.
pub(super) fn check_node(intent: &Intent, node: &Node) -> Result<(), EncryptionError> {
    let Some(tunnel) = &node.tunnel else { return Ok(()) };
    let hostname = || node.hostname.clone();
    let has_key = |other: &Node| other.tunnel.as_ref().is_some_and(|other| other.key == tunnel.key);
    if intent.nodes.values().any(|other| other.id != node.id && has_key(other)) {
        return Err(EncryptionError::KeyTaken { hostname: hostname() });
    }
    match &tunnel.nat {
        Some(_) if node.manager => Err(EncryptionError::ManagerBehindNat { hostname: hostname() }),
        Some(_) if !Nat::is_granted(node.addr) => {
            Err(EncryptionError::AddressIsGranted { hostname: hostname() })
        }
        _ => Ok(()),
    }
}

/// Completes a node that joins. One behind NAT gets its address here.
pub(super) fn admit(intent: &Intent, node: Node) -> Result<Node, EncryptionError> {
    let encryption = intent.encryption();
    match (&node.tunnel, node.nat()) {
        _ if !encryption.needs_tunnel() => Ok(Node { tunnel: None, ..node }),
        (None, _) => Err(EncryptionError::NoTunnel { hostname: node.hostname }),
        (_, None) => Ok(node),
        (_, Some(_)) if encryption != Encryption::ON => Err(EncryptionError::ChangeUnderWay),
        (_, Some(_)) => Ok(Node { addr: free_address(intent, &node)?, ..node }),
    }
}

/// The search starts where the node's id leads, so that it hardly gets the address of a node that was just removed.
fn free_address(intent: &Intent, node: &Node) -> Result<IpAddr, EncryptionError> {
    let taken: BTreeSet<IpAddr> = intent.nodes.values().map(|node| node.addr).collect();
    let first = Nat::subnet(UnderlayFamily::of(node.addr)).addr();
    let nth = |n: u16| match first {
        IpAddr::V4(first) => IpAddr::V4(Ipv4Addr::from_bits(first.to_bits() + u32::from(n))),
        IpAddr::V6(first) => IpAddr::V6(Ipv6Addr::from_bits(first.to_bits() + u128::from(n))),
    };
    let [high, low, ..] = *node.id.as_bytes();
    let start = u16::from_be_bytes([high, low]).max(1);
    let mut addresses = (start..u16::MAX).chain(1..start).map(nth);
    addresses.find(|address| !taken.contains(address)).ok_or(EncryptionError::NoAddressLeft)
}

#[cfg(test)]
mod tests;
