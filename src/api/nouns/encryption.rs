//! The encryption of packets between the nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Tunnel, TunnelStage};

routes! {
    /// Returns the state of the cluster's encryption. During a change, all nodes are asked what they lack.
    ENCRYPTION_PROGRESS: GET "/v1/cluster/encryption", gives Json<EncryptionProgress>;
    /// Begins to turn encryption on or off. Nothing changes if a node answers that it cannot encrypt. To turn it off is to choose clear
    /// text, also between public addresses.
    CHANGE_ENCRYPTION: POST "/v1/cluster/encryption",
        takes Json<EncryptionChange>, gives Json<EncryptionProgress>;
    /// Replaces this node's key for the tunnel, and returns what the other nodes know of its tunnel now.
    ROTATE_TUNNEL_KEY: POST "/v1/local/rotate-key", gives Json<Tunnel>;
}

/// Whether packets between the nodes are encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EncryptionChange {
    /// `true` for on.
    pub on: bool,
}

/// The state of the cluster's encryption, and what a change waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EncryptionProgress {
    /// Whether packets between the nodes are encrypted.
    pub state: EncryptionState,
    /// The stage at which the nodes should be.
    pub stage: TunnelStage,
    /// The nodes that have not reached it.
    pub waiting_for: Vec<AwaitedNode>,
}

/// A node that a change of the encryption waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AwaitedNode {
    /// Its host name.
    pub hostname: String,
    /// What it lacks, as text for users.
    pub cause: String,
}

/// This node's WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
