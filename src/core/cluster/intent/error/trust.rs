//! Errors of commands about certificates, keys, and the creation and recovery of the cluster.

use overlay_api::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::cluster::awaited;

/// The reason why a command about certificates, keys or the cluster itself was refused. Such a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum TrustError {
    /// A new gossip key was added before the previous rotation ended.
    #[error("the gossip key is being rotated already")]
    KeyRotationUnderWay,
    /// No gossip key has that id.
    #[error("no gossip key has the id {id}")]
    NoSuchGossipKey { id: u8 },
    /// Nodes still encrypt with the gossip key, so it can't be removed.
    #[error("the gossip key {id} is in use")]
    GossipKeyInUse { id: u8 },
    /// A new CA was added before the previous rotation ended.
    #[error("the cluster's CA is being rotated already")]
    CaRotationUnderWay,
    /// The certificate belongs to none of the cluster's CAs, or to another one than the command needs.
    #[error("the certificate does not belong to the CA that this command needs")]
    WrongCa,
    /// Nodes still use certificates that the previous CA signed.
    #[error(
        "the old CA signed the certificates of nodes that have not renewed them yet: {}",
        awaited::names(hostnames)
    )]
    CaStillNeeded { hostnames: Vec<String> },
    /// The lifetime of certificates is too short for nodes to renew them in time.
    #[error("a certificate lifetime of {seconds} s is too short: the minimum is {min} s")]
    LifetimeTooShort { seconds: u32, min: u32 },
    /// The epoch of a recovered cluster is not higher than the current epoch.
    #[error("epoch {epoch} is not newer than the cluster's, which is {current}")]
    StaleEpoch { epoch: u64, current: u64 },
    /// The backup's state contains no cluster.
    #[error("the backup contains no cluster")]
    EmptyBackup,
}

impl TrustError {
    /// The error's code, for programs.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NoSuchGossipKey { .. } => ErrorCode::NotFound,
            Self::LifetimeTooShort { .. } | Self::EmptyBackup => ErrorCode::Invalid,
            _ => ErrorCode::Conflict,
        }
    }

    /// What the user can do about the error, unless the message says it already.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::KeyRotationUnderWay => "the rotation ends by itself within a minute",
            Self::CaRotationUnderWay => "`overlayctl cluster ca rotate` shows which nodes it waits for",
            Self::CaStillNeeded { .. } => awaited::WAY_ON,
            Self::StaleEpoch { .. } => "set this host's clock, and try again",
            Self::EmptyBackup => "give a file that `overlayctl cluster backup` wrote",
            Self::NoSuchGossipKey { .. }
            | Self::GossipKeyInUse { .. }
            | Self::WrongCa
            | Self::LifetimeTooShort { .. } => return None,
        };
        Some(hint.to_owned())
    }
}
