//! What a node announces about a floating address. It travels in the node's own record, except for the [`SelfTest`].

use overlay_api::model::{MoveReason, NodeId};
use serde::{Deserialize, Serialize};

use super::SelfTest;

/// What one node says about one floating address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Advertisement {
    /// Why it should not have the address.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Ineligibility>,
    /// The highest claim that it knows, if it is a witness, or the claim's holder.
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// Whether it is a witness, and the holder of that claim does not answer it. The node's list of unreached peers may be full,
    /// and has no dead ones.
    #[serde(rename = "m", skip_serializing_if = "std::ops::Not::not")]
    pub misses_holder: bool,
    /// Whether it announces the address. With a hook, that means that the address is known to lead to it.
    #[serde(rename = "a", skip_serializing_if = "std::ops::Not::not")]
    pub announces: bool,
    /// The MAC address of another machine that answers for the address.
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    pub rival: Option<[u8; 6]>,
    /// Whether one of its containers leaves from the address, if that is announced by BGP.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub is_egress_ip: bool,
    /// The results of its tests.
    #[serde(skip)]
    pub self_test: Option<SelfTest>,
}

/// A node's claim to an address. The highest wins. Nodes repeat and compare claims, so a claim gets no further field.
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
pub enum Ineligibility {
    #[error("does not meet the constraints")]
    Unmet,
    #[error("is drained")]
    Drained,
    #[error("is shutting down")]
    ShuttingDown,
    #[error("has no NIC in the address's subnet")]
    NoLan,
    #[error("has no link in the address's subnet")]
    NoLink,
    #[error("is cut off from the address's LAN, or is on another LAN with the same subnet")]
    OtherLan,
    #[error("has the address on a device of its own")]
    HostHasIt,
    #[error("lacks the setting address_hook")]
    NoHook,
    /// No node announces this. It follows from the report of its hook.
    #[error("has an address_hook that fails; its log has the error")]
    HookFails,
    #[error("knows no healthy backend of a published port")]
    NoBackend,
    #[error("loses packets")]
    Lossy,
    #[error("is not ready")]
    #[serde(other)]
    NotReady,
}

impl Ineligibility {
    /// Whether the node could still announce the address, if no other one can.
    pub const fn is_mild(self) -> bool {
        matches!(self, Self::Drained | Self::ShuttingDown | Self::Lossy)
    }
}
