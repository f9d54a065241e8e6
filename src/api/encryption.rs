//! The encryption of packets between the nodes.

use serde::{Deserialize, Serialize};

use crate::model::{Tunnel, TunnelStage};

/// Whether packets between the nodes are encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EncryptionState {
    /// They are not.
    #[default]
    Off,
    /// Some nodes may still send or accept packets in clear.
    TurningOn,
    /// No node sends or accepts packets in clear.
    On,
    /// Some nodes may already send or accept packets in clear.
    TurningOff,
}

/// Turns encryption on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionChange {
    /// `true` for on.
    pub on: bool,
}

/// The state of the cluster's encryption, and what a change waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionProgress {
    /// Whether packets between the nodes are encrypted.
    pub state: EncryptionState,
    /// The stage at which the nodes should be.
    pub stage: TunnelStage,
    /// The nodes that have not reached it.
    pub waiting_for: Vec<AwaitedNode>,
}

/// A node that a change of the encryption waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedNode {
    /// Its host name.
    pub hostname: String,
    /// What it lacks, as text for users.
    pub cause: String,
}

/// This node's WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelStatus {
    /// The device's name.
    pub device: String,
    /// Whether a program in user space is behind it, and not the kernel's WireGuard.
    pub in_user_space: bool,
    /// What the other nodes know of it, once the managers have its key.
    pub announced: Option<Tunnel>,
    /// The host names of the nodes with which no handshake has succeeded in the last three minutes.
    pub without_session: Vec<String>,
}
