//! The names of the agent's files in the state directory. `packaging/debian/postrm` repeats them, because it runs when overlayd is
//! gone; a test compares both.

use std::path::{Path, PathBuf};

use super::format::{FILE, LOG_FILE};

/// The published ports that processes of the host have had lately.
pub const YIELDED_PORTS_FILE: &str = "yielded-ports";

const COPY: &str = ".format-";
const PARTIAL: &str = ".partial";

/// The copy that a migration keeps of a database.
pub(super) fn copy_of(database: &Path, format: u8) -> PathBuf {
    with_suffix(database, &format!("{COPY}{format}"))
}

/// The file that a migration writes before it gets its name.
pub(super) fn partial(database: &Path) -> PathBuf {
    with_suffix(database, PARTIAL)
}

/// Whether this is a database, one of the files of its migration, a list of bans, or that of the yielded ports.
pub fn is_own(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some(suffix) = [FILE, LOG_FILE].iter().find_map(|database| name.strip_prefix(database)) else {
        let has_ports = matches!(name.strip_prefix(YIELDED_PORTS_FILE), Some("" | PARTIAL));
        return !path.is_dir() && (has_ports || super::ban_lists::split(&name).is_some());
    };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    !path.is_dir() && (matches!(suffix, "" | PARTIAL) || suffix.strip_prefix(COPY).is_some_and(is_number))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}
