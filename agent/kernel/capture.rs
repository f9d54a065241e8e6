//! Copies the packets of an endpoint's interface, with a packet socket in its network namespace (packet(7)).
//!
//! The host's end of the veth pair would show one direction: `bpf_redirect_peer` delivers past it. The kernel queues the
//! copies up to a limit, and counts the rest as dropped. The original packets never wait for the reader.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use overlay_core::cluster::model::NetnsRef;
use socket2::{Domain, Socket, Type};

use super::link_address::link_address;
use super::netlink::Netlink;
use super::netns;

/// The limit of the kernel's queue in bytes, with its overhead.
const QUEUE_BYTES: usize = 8 << 20;

/// A packet socket on one interface.
pub struct PacketSocket {
    socket: Socket,
    dropped: u64,
}

/// A packet whose start is in the reader's buffer.
pub struct Received {
    /// When it passed the interface, since the Unix epoch.
    pub time: Duration,
    /// Its whole length in bytes.
    pub length: usize,
}

/// The control message of `SO_TIMESTAMP` (socket(7)).
#[repr(C)]
struct Timestamp {
    header: libc::cmsghdr,
    time: libc::timeval,
}

/// Binds a packet socket to an interface, on which it then receives this ethertype; with 0, it only sends.
pub(crate) fn bind(socket: &Socket, ifindex: u32, ethertype: u16) -> Result<()> {
    socket.bind(&link_address(ifindex, ethertype, [0; 6])).context("binding a packet socket")
}

impl PacketSocket {
    /// Opens a socket on the far end of a veth pair, whatever name the container's runtime has given it. Returns `None` if
    /// the pair does not exist.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses.
    pub async fn open(host_ifname: &str, netns: &NetnsRef) -> Result<Option<Self>> {
        let Some(ifindex) = Netlink::open()?.far_end_index(host_ifname).await? else { return Ok(None) };
        // Without a protocol, it receives nothing until it is bound, so nothing of the namespace's other interfaces.
        let socket = netns::run_in(netns, || Ok(Socket::new(Domain::PACKET, Type::RAW, None)?)).await;
        let socket = socket.context("opening a packet socket")?;
        // The kernel doubles the number. An agent in a user namespace has to keep to the host's `rmem_max`.
        setsockopt(&socket, sockopt::RcvBufForce, &(QUEUE_BYTES / 2))
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &(QUEUE_BYTES / 2)))?;
        setsockopt(&socket, sockopt::ReceiveTimestamp, &true)?;
        bind(&socket, ifindex, libc::ETH_P_ALL as u16)?;
        Ok(Some(Self { socket, dropped: 0 }))
    }

    /// Sends a frame as if the container had. This socket gets no copy.
    pub(crate) fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.socket.send(frame).map(drop)
    }

    /// Blocks until a packet is queued, for at most `timeout`.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(_) | Err(nix::Error::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes the next packet from the queue, if there is one.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<Received>> {
        let mut data = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        // SAFETY: both consist of numbers and pointers, which may be zero.
        let (mut message, mut stamp): (libc::msghdr, Timestamp) = unsafe { std::mem::zeroed() };
        message.msg_iov = &raw mut data;
        message.msg_iovlen = 1;
        message.msg_control = (&raw mut stamp).cast();
        message.msg_controllen = size_of::<Timestamp>() as _;
        let flags = libc::MSG_DONTWAIT | libc::MSG_TRUNC;
        // SAFETY: the message points to `buffer` and `stamp`, with their lengths.
        let length = unsafe { libc::recvmsg(self.socket.as_raw_fd(), &raw mut message, flags) };
        let Ok(length) = usize::try_from(length) else {
            let error = io::Error::last_os_error();
            return match error.kind() {
                ErrorKind::WouldBlock => Ok(None),
                // The kernel says this once, and goes on when the interface is up again.
                ErrorKind::NetworkDown => self.receive(buffer),
                _ => Err(error),
            };
        };
        let libc::timeval { tv_sec, tv_usec } = stamp.time;
        let time = Duration::from_secs(tv_sec.unsigned_abs()) + Duration::from_micros(tv_usec.unsigned_abs());
        Ok(Some(Received { time, length }))
    }

    /// The number of packets for which the queue had no room, since the socket was opened.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn dropped(&mut self) -> io::Result<u64> {
        let mut stats = libc::tpacket_stats { tp_packets: 0, tp_drops: 0 };
        let socket = self.socket.as_raw_fd();
        let mut length = size_of_val(&stats) as libc::socklen_t;
        // SAFETY: the pointer is valid for the given length.
        let result = unsafe {
            libc::getsockopt(
                socket,
                libc::SOL_PACKET,
                libc::PACKET_STATISTICS,
                (&raw mut stats).cast(),
                &raw mut length,
            )
        };
        if result < 0 {
            return Err(io::Error::last_os_error());
        }
        // Reading resets the counters.
        self.dropped += u64::from(stats.tp_drops);
        Ok(self.dropped)
    }

    /// Whether the interface still exists. The kernel unbinds the socket when it goes.
    pub fn has_interface(&self) -> bool {
        // SAFETY: a `sockaddr_ll` of zeros is valid.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        let mut length = size_of_val(&address) as libc::socklen_t;
        // SAFETY: the pointer is valid for the given length. If the call fails, the index stays 0.
        unsafe { libc::getsockname(self.socket.as_raw_fd(), (&raw mut address).cast(), &raw mut length) };
        address.sll_ifindex > 0
    }
}
