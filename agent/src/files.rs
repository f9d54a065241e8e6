//! Reads files that other programs write, and that may be anything.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use overlay_core::config::SizeLimit;

/// Reads a whole file. A pipe without a writer does not block the agent.
pub(crate) fn read(file: &Path, limit: SizeLimit) -> io::Result<Vec<u8>> {
    limit.read(OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(file)?)
}
