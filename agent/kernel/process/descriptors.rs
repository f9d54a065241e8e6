//! Passes a descriptor to another process, with one byte on a Unix socket (`SCM_RIGHTS`, unix(7)).

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Sends a descriptor, or says that there is none.
///
/// # Errors
/// The other end has gone.
pub async fn send(socket: &UnixStream, descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let raw = descriptor.map(|descriptor| [descriptor.as_raw_fd()]);
    let attempt = || {
        let rights = Vec::from_iter(raw.iter().map(|raw| ControlMessage::ScmRights(raw)));
        Ok(sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&[0])], &rights, MsgFlags::MSG_NOSIGNAL, None)?)
    };
    socket.async_io(Interest::WRITABLE, attempt).await.map(drop)
}

/// Receives what [`send`] has sent.
///
/// # Errors
/// The other end has gone.
pub async fn receive(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let attempt = || {
        let (mut byte, mut space) = ([0], nix::cmsg_space!(RawFd));
        let mut data = [IoSliceMut::new(&mut byte)];
        let message =
            recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
        if message.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let rights = message.cmsgs()?.flat_map(|control| match control {
            ControlMessageOwned::ScmRights(raw) => raw,
            _ => Vec::new(),
        });
        // SAFETY: the kernel has just made these descriptors for this process.
        Ok(rights.map(|raw| unsafe { OwnedFd::from_raw_fd(raw) }).collect::<Vec<_>>().pop())
    };
    socket.async_io(Interest::READABLE, attempt).await
}
