//! Errors of commands about encryption and about nodes behind NAT.

use serde::{Deserialize, Serialize};

use crate::cluster::awaited;

/// The reason why a command about encryption was refused. Such a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum EncryptionError {
    /// The command needs an encrypted cluster.
    #[error("the cluster does not encrypt")]
    NotEncrypted,
    /// A node wants to join an encrypted cluster without a key.
    #[error("the cluster encrypts, and {hostname} has no key for its tunnel")]
    NoTunnel { hostname: String },
    /// Another node has the same public key.
    #[error("another node has the key of {hostname}")]
    KeyTaken { hostname: String },
    /// Encryption cannot be turned off, because nodes are behind NAT.
    #[error("these nodes are behind NAT, and only the tunnel reaches them: {}", awaited::names(hostnames))]
    NeededForNat { hostnames: Vec<String> },
    /// A node behind NAT cannot be a manager.
    #[error("{hostname} is behind NAT, and a manager needs an address that all nodes reach")]
    ManagerBehindNat { hostname: String },
    /// A node behind NAT cannot take another address.
    #[error("{hostname} is behind NAT, and keeps the address that the managers have granted it")]
    AddressIsGranted { hostname: String },
    /// A node behind NAT wants to join before all nodes use the tunnel.
    #[error("this node is behind NAT, and the cluster's encryption is being turned on or off")]
    ChangeUnderWay,
    /// All addresses for nodes behind NAT are granted.
    #[error("no address is left for a node behind NAT")]
    NoAddressLeft,
}

impl EncryptionError {
    /// What the user can do about the error.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NotEncrypted => "run `overlayctl cluster encryption on` on a manager",
            Self::NoTunnel { .. } => "install the version that `overlayctl node ls` shows for the managers",
            Self::KeyTaken { .. } => "run `overlayctl node rotate-key` on it",
            Self::NeededForNat { .. } => {
                "let them leave the cluster first; `overlayctl node prune` removes those that are gone for good"
            }
            Self::ManagerBehindNat { .. } => {
                "choose another node; if a cloud translates a public address to this one, join with --advertise-addr and \
                 --listen-addr"
            }
            Self::AddressIsGranted { .. } => {
                "the other nodes find it by themselves; for an address of its own, let it leave and join again"
            }
            Self::ChangeUnderWay => "wait until `overlayctl cluster encryption on` has ended, and try again",
            Self::NoAddressLeft => awaited::PRUNE,
        }
    }
}
