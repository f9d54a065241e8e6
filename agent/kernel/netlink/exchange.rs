//! Sends a request to the kernel and collects the whole answer, for any netlink protocol. All dumps go through here.
//!
//! The kernel sends a long dump in parts. If what it lists changes between two parts, entries may be left out, and it sets
//! `NLM_F_DUMP_INTR` on one message, which may be the last. rtnetlink's client shows neither the flag nor that message.

use std::io::{self, ErrorKind};

use netlink_packet_core::{
    DefaultNla, Emitable as _, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE,
    NLMSG_ERROR, NetlinkMessage,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;

use super::device::Device;

/// The length of a message's header.
pub(crate) const HEADER: usize = 16;
/// The size of the buffer for one part. The kernel's parts have at most 32 KiB, unless one message is longer.
const PART: usize = 1 << 16;
/// How often a dump is tried.
const MAX_ATTEMPTS: usize = 32;

/// Selects messages by their bodies.
type Filter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// A netlink socket. It stays in the network namespace where it was opened.
pub(crate) struct Exchange(Socket);

/// One message of an answer, with its header.
pub(crate) struct Message(Vec<u8>);

/// How an answer has ended.
#[derive(Default)]
struct End {
    is_interrupted: bool,
    /// The kernel has no such list. A routing table exists only from its first route on.
    is_missing: bool,
}

impl Message {
    /// What follows the header.
    pub(crate) fn body(&self) -> &[u8] {
        &self.0[HEADER..]
    }
}

impl Exchange {
    pub(crate) fn open(protocol: isize) -> io::Result<Self> {
        Socket::new(protocol).map(Self)
    }

    /// Makes the kernel apply the filters in a request for a dump.
    pub(super) fn filter_in_kernel(&self) -> io::Result<()> {
        self.0.set_netlink_get_strict_chk(true)
    }

    /// Asks for one thing.
    pub(crate) fn get(&self, kind: u16, body: &[u8]) -> io::Result<Message> {
        self.send(kind, 0, body)?;
        let mut answer = None;
        self.receive(false, &mut |message| answer = Some(Message(message.to_vec())))?;
        answer.ok_or_else(|| ErrorKind::InvalidData.into())
    }

    /// Asks for a change.
    pub(crate) fn command(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.send(kind, NLM_F_ACK, body)?;
        self.receive(false, &mut |_| {}).map(drop)
    }

    /// Asks for a list.
    pub(crate) fn dump(&self, kind: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        self.dump_where(kind, body, &|_| true)
    }

    /// Asks for a list, and keeps only the messages whose bodies are `wanted`.
    pub(crate) fn dump_where(&self, kind: u16, body: &[u8], wanted: Filter<'_>) -> io::Result<Vec<Message>> {
        self.repeat(wanted, || self.send(kind, NLM_F_DUMP, body))
    }

    /// Asks for a list, and calls `found` with each body, so the list is never in memory as a whole. Unlike [`Self::dump`], this
    /// does not take a missing list for an empty one, and does not ask again if the list changes.
    pub(crate) fn for_each(&self, kind: u16, body: &[u8], mut found: impl FnMut(&[u8])) -> io::Result<()> {
        self.send(kind, NLM_F_DUMP, body)?;
        let end = self.receive(true, &mut |message| found(&message[HEADER..]))?;
        if end.is_missing { Err(io::Error::from_raw_os_error(libc::ENOENT)) } else { Ok(()) }
    }

    /// Asks rtnetlink for a list.
    pub(crate) fn list(&self, request: RouteNetlinkMessage) -> io::Result<Vec<RouteNetlinkMessage>> {
        let mut request = NetlinkMessage::from(request);
        request.finalize();
        let mut bytes = vec![0; request.buffer_len()];
        request.serialize(&mut bytes);
        let decode = |message: Message| match NetlinkMessage::deserialize(&message.0).map(|it| it.payload) {
            Ok(netlink_packet_core::NetlinkPayload::InnerMessage(message)) => Some(message),
            Ok(_) => None,
            // One device of a kind that is newer than the library must not hide all others.
            Err(error) => {
                tracing::warn!(%error, "cannot decode a message of the kernel");
                None
            }
        };
        Ok(self.dump(request.header.message_type, &bytes[HEADER..])?.into_iter().filter_map(decode).collect())
    }

    fn repeat(
        &self,
        wanted: Filter<'_>,
        mut send: impl FnMut() -> io::Result<()>,
    ) -> io::Result<Vec<Message>> {
        for _ in 0..MAX_ATTEMPTS {
            send()?;
            let mut messages = Vec::new();
            let mut keep = |message: &[u8]| {
                if wanted(&message[HEADER..]) {
                    messages.push(Message(message.to_vec()));
                }
            };
            if !self.receive(true, &mut keep)?.is_interrupted {
                return Ok(messages);
            }
        }
        Err(io::Error::other(format!("the kernel's list changed {MAX_ATTEMPTS} times while it was read")))
    }

    fn send(&self, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(HEADER + body.len()).map_err(io::Error::other)?;
        let flags = NLM_F_REQUEST | flags;
        let request = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body];
        self.0.send(&request.concat(), 0).map(drop)
    }

    /// Reads an answer to its end, and calls `found` with each message.
    fn receive(&self, is_dump: bool, found: &mut dyn FnMut(&[u8])) -> io::Result<End> {
        let mut end = End::default();
        let mut part = Vec::with_capacity(PART);
        loop {
            part.clear();
            match self.0.recv(&mut part, 0) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            };
            let mut rest = &*part;
            while let [a, b, c, d, e, f, g, h, ..] = *rest {
                let length = u32::from_ne_bytes([a, b, c, d]) as usize;
                let body = rest.get(HEADER..length).ok_or(ErrorKind::InvalidData)?;
                end.is_interrupted |= u16::from_ne_bytes([g, h]) & NLM_F_DUMP_INTR != 0;
                let kind = u16::from_ne_bytes([e, f]);
                if [NLMSG_DONE, NLMSG_ERROR].contains(&kind) {
                    let errno =
                        body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code).saturating_neg());
                    end.is_missing = (kind, errno) == (NLMSG_DONE, libc::ENOENT);
                    if errno > 0 && !end.is_missing {
                        return Err(io::Error::from_raw_os_error(errno));
                    }
                    return Ok(end);
                }
                found(&rest[..length]);
                if !is_dump {
                    return Ok(end);
                }
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

/// The names of the devices in the calling thread's namespace.
pub(crate) fn device_names() -> io::Result<Vec<String>> {
    let messages =
        Exchange::open(NETLINK_ROUTE)?.list(RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
    let name = |message| match message {
        RouteNetlinkMessage::NewLink(link) => Some(Device::from(link).name),
        _ => None,
    };
    Ok(messages.into_iter().filter_map(name).collect())
}

/// An attribute of this type, with its padding.
pub(crate) fn encode(kind: u16, value: Vec<u8>) -> Vec<u8> {
    let attribute = DefaultNla::new(kind, value);
    let mut bytes = vec![0; attribute.buffer_len()];
    attribute.emit(&mut bytes);
    bytes
}

/// The value of the first attribute of this type in these bytes.
pub(crate) fn attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(kind, value)| (kind == wanted).then_some(value))
}

/// The attributes in these bytes, each with its type.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d, ..] = *bytes else { return None };
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16, value))
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::{in_own_netns, ip};

    /// The kernel fills the first part when it gets the request. It continues by counting, so it would skip an address.
    #[test]
    #[ignore = "needs root"]
    fn a_dump_is_repeated_if_the_list_changes_meanwhile() {
        in_own_netns(async || {
            let add = "for n in $(seq 250); do echo address add 192.0.2.$n/32 dev lo; done | ip -batch -";
            assert!(Command::new("sh").args(["-c", add]).status().unwrap().success());
            let exchange = Exchange::open(NETLINK_ROUTE).unwrap();
            let mut attempts = 0;
            let messages = exchange.repeat(&|_| true, || {
                exchange.send(libc::RTM_GETADDR, NLM_F_DUMP, &[libc::AF_INET as u8, 0, 0, 0, 0, 0, 0, 0])?;
                attempts += 1;
                if attempts == 1 {
                    ip("address delete 192.0.2.1/32 dev lo");
                }
                Ok(())
            });
            // With 127.0.0.1.
            assert_eq!((messages.unwrap().len(), attempts), (250, 2));
        });
    }
}
