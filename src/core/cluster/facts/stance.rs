//! What a node announces about a floating address. It travels in the node's own record.

use overlay_api::model::{MoveReason, NodeId};
use serde::{Deserialize, Serialize};

/// What one node says about one floating address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stance {
    /// Why it should not have the address.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// The highest claim that it knows, if it is the holder or a witness.
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// Whether it announces the address.
    #[serde(rename = "a", skip_serializing_if = "std::ops::Not::not")]
    pub announces: bool,
    /// The MAC address of another machine that answers for the address.
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    pub rival: Option<[u8; 6]>,
    /// Whether one of its containers leaves from the address, if that is announced by BGP.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub is_exit: bool,
}

/// A node's claim to an address. The highest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// One more than that of the claim before.
    #[serde(rename = "t")]
    pub term: u64,
    /// The node.
    #[serde(rename = "h")]
    pub holder: NodeId,
    /// Why it has made the claim.
    #[serde(rename = "r")]
    pub reason: MoveReason,
    /// When, in seconds since the Unix epoch.
    #[serde(rename = "s")]
    pub since: u64,
}

/// Why a node should not have an address. The messages follow its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain them")]
pub enum Obstacle {
    #[error("does not meet the constraints")]
    Unmet,
    #[error("is drained")]
    Drained,
    #[error("is shutting down")]
    ShuttingDown,
    #[error("has no card in the address's subnet")]
    NoLan,
    #[error("has no link in the address's subnet")]
    NoLink,
    #[error("gets no answer from its router")]
    NoRouter,
    #[error("has the address on a device of its own")]
    HostHasIt,
    #[error("lacks the setting address_hook")]
    NoHook,
    #[error("has an address_hook that fails; its log has the error")]
    HookFails,
    #[error("knows no healthy backend of a published port")]
    NoBackend,
    #[error("is not ready")]
    #[serde(other)]
    NotReady,
}

impl Obstacle {
    /// Whether the node could still announce the address, if no other one can.
    pub const fn is_mild(self) -> bool {
        matches!(self, Self::Drained | Self::ShuttingDown | Self::NoRouter | Self::HookFails)
    }
}
