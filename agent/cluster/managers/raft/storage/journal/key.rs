//! The keys of the journal's single values.

use crate::store::format::{FORMAT_KEY, WRITER_KEY};

/// The key of a single value in the journal.
#[derive(Debug, Clone, Copy)]
pub(in super::super) enum JournalKey {
    /// The version of the file's format.
    Format,
    /// The version of the agent that last opened the file.
    Writer,
    /// This manager's last vote.
    Vote,
    /// The last log entry that is known to be committed.
    Committed,
    /// The last entry that was removed from the start of the log.
    Purged,
    /// The last snapshot.
    Snapshot,
}

impl JournalKey {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Format => FORMAT_KEY,
            Self::Writer => WRITER_KEY,
            Self::Vote => "vote",
            Self::Committed => "committed",
            Self::Purged => "purged",
            Self::Snapshot => "snapshot",
        }
    }
}
