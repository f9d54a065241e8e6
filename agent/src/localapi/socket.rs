//! Removes the socket that an agent has left behind, and never another file at its path.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Removes the socket at `path` if no process uses it. Returns whether the path is free now.
pub(crate) fn remove_unused(path: &Path) -> io::Result<bool> {
    let kind = match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(true);
        }
        metadata => metadata?.file_type(),
    };
    // A socket of another type that is in use gives EPROTOTYPE (unix(7)).
    let is_unused = kind.is_socket()
        && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if is_unused {
        std::fs::remove_file(path)?;
    }
    Ok(is_unused)
}
