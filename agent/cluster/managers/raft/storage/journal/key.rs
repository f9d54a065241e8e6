//! The keys of the journal's single values, besides those that every file of the state directory has.

/// This manager's last vote.
pub(crate) const VOTE: &str = "vote";
/// The last log entry that is known to be committed.
pub(crate) const COMMITTED: &str = "committed";
/// The last entry that was removed from the start of the log.
pub(crate) const PURGED: &str = "purged";
/// The last snapshot.
pub(crate) const SNAPSHOT: &str = "snapshot";
