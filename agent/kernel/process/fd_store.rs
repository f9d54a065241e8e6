//! systemd's store of file descriptors, which keeps them open while the agent restarts (sd_notify(3)). Without systemd,
//! the store is always empty.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

use sd_notify::NotifyState;

/// Returns the descriptor that the previous run has stored under this name.
pub fn get(name: &str) -> io::Result<Option<OwnedFd>> {
    let stored = sd_notify::listen_fds_with_names()?.find(|(_, stored)| stored == name);
    // SAFETY: systemd has opened this descriptor for this process, and nothing closes it.
    stored.map(|(fd, _)| unsafe { BorrowedFd::borrow_raw(fd) }.try_clone_to_owned()).transpose()
}

/// Stores a descriptor in place of the one with this name.
pub fn put(name: &str, fd: BorrowedFd<'_>) -> io::Result<()> {
    sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)])?;
    sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(name)], &[fd])
}
