//! Why a file of the state directory cannot be used.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use overlay_api::{ApiError, ErrorCode};

use super::format::NewerFormat;

/// Why the store could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the file open.
    #[error("{} is in use by another agent", path.display())]
    Busy {
        /// The file.
        path: PathBuf,
    },
    /// The file, or a value in it, does not contain what was written.
    #[error("{} is damaged: {cause}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        cause: String,
    },
    /// A later version has written the file.
    #[error("{} {newer}", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format, and the version that reads it.
        newer: NewerFormat,
    },
    /// The Raft log is missing, although this node had one.
    #[error("{} is missing, and only this file records how this node has voted", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file system returned an error.
    #[error("{}: {cause}", path.display())]
    Io {
        /// The file or the state directory.
        path: PathBuf,
        /// The file system's error.
        cause: String,
    },
}

/// What to do about a Raft log that is damaged or missing. The node must not go on with an older or an empty log: it
/// could then vote a second time in the same term.
pub const NEW_LOG_HINT: &str = "have another manager demote this node and promote it again, which starts a new log; if \
                                there is no other manager, restore a backup of the cluster";

impl StoreError {
    /// The file system has refused something at `path`.
    pub(crate) fn io(path: &Path, cause: impl Display) -> Self {
        Self::Io { path: path.to_owned(), cause: cause.to_string() }
    }

    /// What to do about the error.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Busy { .. } => "stop the other agent, or give this one its own state_dir",
            Self::Damaged { .. } => {
                "restore the file from a backup, or move it away and keep it; this node can then join the cluster again, \
                 but the only manager needs `overlayctl cluster restore`"
            }
            Self::Newer { .. } => NewerFormat::HINT,
            Self::Missing { .. } => NEW_LOG_HINT,
            Self::Io { .. } => "the state directory must be on a writable file system with space left",
        }
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        Self::new(ErrorCode::Internal, error.to_string()).hint(error.hint())
    }
}
