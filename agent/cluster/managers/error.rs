//! Why a cluster could not be created or recovered, in words for the person at the node.

use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::IntentError;

use crate::identity::IdentityError;
use crate::store::{NewerFormat, StoreError};

/// Why a cluster could not be created or recovered.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The store or the Raft log cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A certificate or a key could not be made.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// This node belongs to a cluster.
    #[error("this node is a member of a cluster already, as {0}")]
    AlreadyMember(NodeId),
    /// This node belongs to no cluster.
    #[error("this node is not a member of a cluster")]
    NotMember,
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The first command is in conflict with the state.
    #[error(transparent)]
    Refused(#[from] IntentError),
}

impl ClusterError {
    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Store(error) => error.hint(),
            Self::AlreadyMember(_) => "give it a new state_dir to make it a member of another cluster",
            Self::NotMember => "run it on a manager that is left",
            Self::Backup(error) => error.hint(),
            Self::Refused(error) => return error.hint(),
            Self::Identity(_) => return None,
        };
        Some(hint.to_owned())
    }
}

impl From<ClusterError> for ApiError {
    fn from(error: ClusterError) -> Self {
        let code = match &error {
            ClusterError::AlreadyMember(_) => ErrorCode::Conflict,
            ClusterError::Backup(_) => ErrorCode::Invalid,
            ClusterError::Refused(error) => error.code(),
            ClusterError::Store(_) | ClusterError::Identity(_) | ClusterError::NotMember => {
                ErrorCode::Internal
            }
        };
        Self { code, error: error.to_string(), hint: error.hint() }
    }
}

/// Why a backup cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// A later version has written the backup.
    #[error("the backup {0}")]
    Newer(NewerFormat),
    /// The backup has changed since it was written, or is incomplete.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
}

impl BackupError {
    /// What the user can do about it.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Newer(_) => NewerFormat::HINT,
            Self::Damaged(_) => "use another copy of it, or an older backup",
        }
    }
}
