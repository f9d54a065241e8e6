//! What all formats of the state directory have in common, so that every version can tell which one it has found.

use overlay_api::model::Level;
use redb::TableDefinition;

use crate::version;

/// The name of the store's file in the state directory.
pub const FILE: &str = "overlay.redb";
/// The name of the managers' log in the state directory.
pub const LOG_FILE: &str = "raft.redb";

/// The table of single values. They are JSON in [`FILE`], and MessagePack in [`LOG_FILE`].
pub(crate) const VALUES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");
/// The table of the entries in [`LOG_FILE`], by index.
pub(crate) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

/// The key of the format's number.
pub(crate) const FORMAT_KEY: &str = "format";
/// The key of the version of the agent that last opened the file.
pub(crate) const WRITER_KEY: &str = "written-by";

/// The error for data that only a later version can read. The text follows the name of that data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "has format {format} and needs {} or later; this is overlayd {}",
    writer.as_ref().map_or_else(|| format!("an overlayd of level {format}"), |writer| format!("overlayd {writer}")),
    version::current()
)]
pub struct NewerFormat {
    format: u32,
    writer: Option<String>,
}

impl NewerFormat {
    /// What to do about the error.
    pub const HINT: &str = "install that version; the data was left as it is";

    /// Checks that this build reads a format. `writer` is the version that wrote the data, if it is known.
    ///
    /// # Errors
    /// The format is a later one.
    pub fn check(format: u32, writer: Option<String>) -> Result<(), Self> {
        let writer = writer.filter(|writer| writer != version::current());
        if format <= Level::SUPPORTED.format().into() { Ok(()) } else { Err(Self { format, writer }) }
    }
}
