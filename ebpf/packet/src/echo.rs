//! Echo messages, with which a node tests whether VXLAN packets reach a peer and come back. The node sends a request to
//! the peer's data port, and the peer's BPF programs send a reply, even while the peer's agent is stopped.
//!
//! A *direct* request asks for a reply with a foreign source address, as replies of backends to clients have. It tells whether
//! the underlay drops such packets.
//!
//! An echo message is an Ethernet frame in VNI 0, which no network has. It may be padded to any size.

use crate::{Address, ethernet};

/// The VNI of echo messages.
pub const VNI: u32 = 0;

/// The ethertype of echo messages: IEEE 802's "local experimental ethertype 1", which no other protocol has.
pub const ETHERTYPE: u16 = 0x88b5;

/// The length of an echo message without padding: the Ethernet header, the kind, the id and the sender.
pub const LEN: usize = ethernet::LEN + 26;

/// The offset of the kind from the start of the frame.
pub const KIND_AT: usize = ethernet::LEN;

/// The offset of the sender from the start of the frame.
pub const FROM_AT: usize = LEN - 16;

/// The byte by which a node offers to take [translated](crate::translation) packets. It is a part of the destination MAC address,
/// which the programs of all releases clear in a reply.
pub mod offer {
    /// Its offset from the start of the frame.
    pub const AT: usize = 5;
    /// The node takes only VXLAN.
    pub const NONE: u8 = 0;
    /// The agent leaves it to its node's programs. To a peer, this is no offer.
    pub const WANTED: u8 = 1;
    /// The programs take translated packets from this peer.
    pub const MADE: u8 = 2;
}

/// The bits of an id that hold the time of its request.
pub const TIME_MASK: u64 = (1 << 48) - 1;

/// Whether the request with this id is a *probe*, which measures loss and round trip, and says nothing about liveness. Its id is
/// only its time, in microseconds since the boot of the requesting host.
#[inline(always)]
pub const fn is_probe(id: u64) -> bool {
    id <= TIME_MASK
}

/// The id of each probe that is sent past the tunnel of an encrypted cluster. Its reply comes through the tunnel like any other,
/// so only the id shows which way the request has gone.
pub const IN_CLEAR: u64 = 0;

/// The kind of an echo message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EchoKind {
    /// A request. The peer replies to it.
    Request,
    /// The reply to a request.
    Reply,
    /// A request for a reply that comes from the requesting node's own address.
    DirectRequest,
    /// The reply to a direct request.
    DirectReply,
}

impl EchoKind {
    /// The kind's two bytes on the wire.
    #[inline(always)]
    pub const fn bytes(self) -> [u8; 2] {
        match self {
            Self::Request => [0, 1],
            Self::Reply => [0, 2],
            Self::DirectRequest => [0, 3],
            Self::DirectReply => [0, 4],
        }
    }
}

/// An echo message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Echo {
    /// Whether it is a request or a reply.
    pub kind: EchoKind,
    /// The request's id, which the reply contains, too.
    pub id: u64,
    /// The VTEP of the node that sends this message.
    pub from: Address,
}

impl Echo {
    /// The frame, without padding. Its MAC addresses are zero, because no switch ever sees it.
    #[inline(always)]
    pub fn frame(self) -> [u8; LEN] {
        let ([e0, e1], [k0, k1]) = (ETHERTYPE.to_be_bytes(), self.kind.bytes());
        let mut frame = [0; LEN];
        [frame[12], frame[13], frame[14], frame[15]] = [e0, e1, k0, k1];
        frame[16..24].copy_from_slice(&self.id.to_be_bytes());
        frame[24..].copy_from_slice(&self.from.0);
        frame
    }

    /// Reads an echo message from the start of a frame. Returns `None` if it is anything else.
    #[inline(always)]
    pub fn read(frame: &[u8; LEN]) -> Option<Self> {
        let [_, _, _, _, _, _, _, _, _, _, _, _, e0, e1, k0, k1, t0, t1, t2, t3, t4, t5, t6, t7, from @ ..] =
            *frame;
        let kind = match [k0, k1] {
            [0, 1] => EchoKind::Request,
            [0, 2] => EchoKind::Reply,
            [0, 3] => EchoKind::DirectRequest,
            [0, 4] => EchoKind::DirectReply,
            _ => return None,
        };
        let id = u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
        let from = Address(from);
        if u16::from_be_bytes([e0, e1]) == ETHERTYPE { Some(Self { kind, id, from }) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_messages_are_written_and_read_as_on_the_wire() {
        let request =
            Echo { kind: EchoKind::Request, id: 0x0102_0304_0506_0708, from: Address::v4([192, 0, 2, 1]) };
        let bytes = [
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x88, 0xb5, 0, 1, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0, 0, 0, 0,
            0, 0, 0, 0, 0xff, 0xff, 192, 0, 2, 1,
        ];
        assert_eq!(request.frame(), bytes);
        assert_eq!(Echo::read(&bytes), Some(request));
        let reply = Echo { kind: EchoKind::Reply, ..request };
        assert_eq!(reply.frame()[KIND_AT..KIND_AT + 2], EchoKind::Reply.bytes());
        assert_eq!(Echo::read(&reply.frame()), Some(reply));
        for kind in [EchoKind::DirectRequest, EchoKind::DirectReply] {
            let direct = Echo { kind, ..request };
            assert_eq!(Echo::read(&direct.frame()), Some(direct));
        }
        for (at, byte) in [(12, 8), (14, 1), (15, 5)] {
            let mut other = bytes;
            other[at] = byte;
            assert_eq!(Echo::read(&other), None);
        }
    }
}
