//! Reports what may make an endpoint's namespace need [routing rules](super::rules_on_demand): new interfaces, and default routes.
//!
//! One socket in the agent's namespace hears of all namespaces that have an id there (`NETLINK_LISTEN_ALL_NSID`, netlink(7)), as
//! those at the far end of a veth pair do. A socket inside each namespace would keep that alive after its container's end.

use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;
use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use overlay_core::cluster::model::NetnsRef;
use socket2::{SockFilter, SockRef};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::exchange::{HEADER, attribute};
use super::{Netlink, is_errno};
use crate::netns;

const GROUPS: [u32; 5] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_RULE,
];

/// The offset of a message's type.
const TYPE_AT: usize = 4;
/// The length of `struct rtmsg`, which precedes a route's attributes.
const ROUTE_HEADER: usize = 12;
/// So much of a message is read. All that matters comes before.
const READ: usize = 512;

/// The attributes of `RTM_GETNSID` (linux/net_namespace.h).
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;

/// A change in another namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InsideChange {
    /// An Ethernet device has come or changed, or a default route leads to a device.
    Device {
        /// The id of the namespace.
        netns: i32,
        /// The device's index there, or 0 if the route names none.
        index: u32,
    },
    /// The namespace with this id has lost a default route, or a rule such as a VPN's.
    LostRoute(i32),
    /// The kernel could not report all changes.
    Unknown,
}

impl InsideChange {
    /// Whether it matters to the interface that has this index, in the namespace with this id.
    pub(super) fn concerns(self, own_netns: i32, own_index: u32) -> bool {
        match self {
            Self::Device { netns, index } => netns == own_netns && index != own_index,
            Self::LostRoute(netns) => netns == own_netns,
            Self::Unknown => true,
        }
    }

    fn parse(netns: i32, message: &[u8]) -> Option<Self> {
        let kind = u16::from_ne_bytes(*message.get(TYPE_AT..)?.first_chunk()?);
        let body = message.get(HEADER..)?;
        let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u32::from_ne_bytes);
        match (kind, body) {
            (libc::RTM_NEWLINK, [_, _, a, b, index @ ..]) => {
                let is_ethernet = u16::from_ne_bytes([*a, *b]) == libc::ARPHRD_ETHER;
                is_ethernet.then_some(Self::Device { netns, index: number(index)? })
            }
            (libc::RTM_NEWROUTE, [_, _, _, _, libc::RT_TABLE_MAIN, ..]) => {
                let index = attribute(body.get(ROUTE_HEADER..)?, libc::RTA_OIF).and_then(number);
                Some(Self::Device { netns, index: index.unwrap_or(0) })
            }
            (libc::RTM_DELROUTE, [_, _, _, _, libc::RT_TABLE_MAIN, ..]) => Some(Self::LostRoute(netns)),
            (libc::RTM_DELRULE, _) => Some(Self::LostRoute(netns)),
            _ => None,
        }
    }
}

/// The socket that hears of the changes.
pub(super) struct InsideWatch(AsyncFd<Socket>);

impl InsideWatch {
    /// Whether this process may watch. That takes `CAP_NET_BROADCAST`.
    pub(super) fn is_possible() -> bool {
        static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
            Socket::new(NETLINK_ROUTE).and_then(|socket| socket.set_listen_all_namespaces(true)).is_ok()
        });
        *IS_POSSIBLE
    }

    /// Starts to watch. It must be called within a runtime.
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.set_listen_all_namespaces(true)?;
        socket.set_non_blocking(true)?;
        SockRef::from(&socket).attach_filter(&filter())?;
        socket.bind_auto()?;
        GROUPS.into_iter().try_for_each(|group| socket.add_membership(group))?;
        // SAFETY: `Socket` owns the descriptor, and neither closes nor replaces it while it lives.
        Ok(Self(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?))
    }

    /// Waits for the next change. The future may be dropped at any moment.
    pub(super) async fn next(&self) -> io::Result<InsideChange> {
        loop {
            match self.0.async_io(Interest::READABLE, receive).await {
                Ok(Some(change)) => return Ok(change),
                Ok(None) => {}
                Err(error) if is_errno(&error, libc::ENOBUFS) => return Ok(InsideChange::Unknown),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Reads one message. Those of the socket's own namespace come without an id.
fn receive(socket: &Socket) -> io::Result<Option<InsideChange>> {
    let mut bytes = [0; READ];
    let mut space = nix::cmsg_space!(i32);
    let mut data = [IoSliceMut::new(&mut bytes)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut space), MsgFlags::empty())?;
    let netns = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Unknown(id) => id.data_bytes.first_chunk().copied().map(i32::from_ne_bytes),
        _ => None,
    });
    let length = message.bytes;
    Ok(netns.and_then(|netns| InsideChange::parse(netns, &bytes[..length])))
}

/// Accepts the messages about links, removed rules and default routes. A router has a million other routes.
fn filter() -> [SockFilter; 9] {
    let step =
        |code: u32, skipped: [u8; 2], value| SockFilter::new(code as u16, skipped[0], skipped[1], value);
    // The filter reads numbers in network byte order, and netlink has them in the host's.
    let is_type = |kind: u16, skipped| step(BPF_JMP | BPF_JEQ, skipped, kind.to_be().into());
    [
        step(BPF_LD | BPF_H | BPF_ABS, [0, 0], TYPE_AT as u32),
        is_type(libc::RTM_DELRULE, [5, 0]),
        is_type(libc::RTM_NEWLINK, [4, 0]),
        is_type(libc::RTM_NEWROUTE, [1, 0]),
        is_type(libc::RTM_DELROUTE, [0, 3]),
        // The length of the destination's prefix.
        step(BPF_LD | BPF_B | BPF_ABS, [0, 0], HEADER as u32 + 1),
        step(BPF_JMP | BPF_JEQ, [0, 1], 0),
        step(BPF_RET, [0, 0], u32::MAX),
        step(BPF_RET, [0, 0], 0),
    ]
}

impl Netlink {
    /// The id that this client's namespace has for another one, or -1.
    pub(super) fn id_of(&self, netns: &NetnsRef) -> Result<i32> {
        let file = netns::open(netns)?;
        let request =
            [&[0; 4][..], &8_u16.to_ne_bytes(), &NETNSA_FD.to_ne_bytes(), &file.as_raw_fd().to_ne_bytes()];
        let answer = self.dumps.lock().get(libc::RTM_GETNSID, &request.concat())?;
        let id = answer.body().get(4..).and_then(|rest| attribute(rest, NETNSA_NSID)?.first_chunk());
        Ok(i32::from_ne_bytes(*id.context("the kernel has named no id")?))
    }
}
