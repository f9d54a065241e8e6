//! The gateway device: a persistent TAP device. Its packets go to the agent.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use anyhow::{Context as _, Result};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use overlay_api::text::Hinted;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tun_tap::{Iface, Mode};

nix::ioctl_write_int!(
    /// Keeps a TAP device when the process that created it ends (linux/if_tun.h).
    set_persistent,
    b'T',
    203
);

/// The removal of the device shows as an error, and not as something to read.
const FRAME_OR_REMOVAL: Interest = Interest::READABLE.add(Interest::ERROR);

/// The agent's end of a TAP device. Several processes may share it, and each frame goes to one of them.
pub struct Tap(AsyncFd<File>);

/// Creates a TAP device that stays when the agent ends.
///
/// # Errors
/// The kernel has no TAP devices, or a device with this name exists and is in use.
pub(super) fn create(name: &str) -> Result<()> {
    let device = attach(name)?;
    // SAFETY: the descriptor is open, and the argument is a number.
    unsafe { set_persistent(device.as_raw_fd(), 1) }.context("making it persistent")?;
    Ok(())
}

fn attach(name: &str) -> Result<Iface> {
    Iface::without_packet_info(name, Mode::Tap).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Hinted::new(
            format!("/dev/net/tun: {error}"),
            "load the kernel module tun; if the agent runs in a container, start it with `--privileged`",
        )
        .into(),
        _ => anyhow::Error::new(error).context("attaching to the TAP device"),
    })
}

impl Tap {
    /// Attaches to an existing device.
    ///
    /// # Errors
    /// Another process is attached to it.
    pub fn open(name: &str) -> Result<Self> {
        let device = attach(name)?;
        device.set_non_blocking().context("making its reads non-blocking")?;
        // SAFETY: `device` keeps the descriptor open until this function returns.
        Ok(Self::shared(unsafe { BorrowedFd::borrow_raw(device.as_raw_fd()) }.try_clone_to_owned()?)?)
    }

    /// Uses the descriptor of another `Tap`.
    ///
    /// # Errors
    /// The runtime cannot watch it.
    pub fn shared(descriptor: OwnedFd) -> io::Result<Self> {
        // SAFETY: `File` owns the descriptor, and neither closes nor replaces it while it lives.
        Ok(Self(unsafe { AsyncFd::register_with_interest(File::from(descriptor), FRAME_OR_REMOVAL) }?))
    }

    /// Waits until a frame is there, and leaves it there. The removal of the device also ends the wait.
    pub async fn has_frame(&self) {
        let is_ready = |device: &File| match poll(
            &mut [PollFd::new(device.as_fd(), PollFlags::POLLIN)],
            PollTimeout::ZERO,
        )? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        };
        drop(self.0.async_io(FRAME_OR_REMOVAL, is_ready).await);
    }

    /// Waits for a frame, and returns its length.
    ///
    /// # Errors
    /// The device was removed.
    pub async fn receive(&self, frame: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(FRAME_OR_REMOVAL, |mut device| device.read(frame)).await
    }

    /// Sends a frame. The kernel takes it at once or drops it, as any network does. Returns whether it has taken it.
    pub fn send(&self, frame: &[u8]) -> bool {
        let sent = self.0.get_ref().write(frame);
        sent.inspect_err(|error| tracing::debug!(%error, "cannot send a frame to an endpoint")).is_ok()
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
