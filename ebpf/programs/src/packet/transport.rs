//! TCP's and UDP's headers, as far as flows need them.

use aya_ebpf::programs::TcContext;
use overlay_packet::{ip, transport};

use super::extension::{self, FRAGMENT_LEN, UpperLayer};
use super::headers::Headers;
use super::skb;

/// The transport header of a packet, and what else tells how its flow goes on.
#[derive(Clone, Copy)]
pub struct Transport {
    /// The IP protocol number.
    pub protocol: u8,
    /// The offset of the transport header from the start of the frame.
    pub at: usize,
    /// Host byte order.
    pub source_port: u16,
    /// Host byte order.
    pub destination_port: u16,
    /// TCP's flags; 0 for UDP.
    pub flags: u8,
    /// TCP's sequence and acknowledgment numbers, in network byte order. They mean nothing without flags.
    pub numbers: [u32; 2],
    /// Where the transport header was found.
    pub part: Part,
    /// The identification that all fragments of a packet share.
    pub identification: u32,
    /// When the packet came in.
    pub now: u64,
}

impl Transport {
    /// Whether the packet is a client's SYN.
    #[inline(always)]
    pub fn opens(&self) -> bool {
        self.flags & (transport::tcp::SYN | transport::tcp::ACK) == transport::tcp::SYN
            && self.part != Part::Quoted
    }

    /// Moves on to the header behind IPv6's options, if it is at these.
    #[inline(always)]
    pub fn skip_options(&mut self, ctx: &TcContext, v4: bool) {
        self.move_to(UpperLayer { protocol: self.protocol, at: self.at }.behind_options(ctx, v4));
    }

    #[inline(always)]
    const fn move_to(&mut self, header: UpperLayer) {
        (self.protocol, self.at) = (header.protocol, header.at);
    }

    /// Only the time of arrival is known yet.
    #[inline(always)]
    pub const fn unread(now: u64) -> Self {
        let (protocol, at, source_port, destination_port, flags, identification) = (0, 0, 0, 0, 0, 0);
        Self {
            protocol,
            at,
            source_port,
            destination_port,
            flags,
            numbers: [0; 2],
            part: Part::Whole,
            identification,
            now,
        }
    }
}

/// How much of the flow's packet this packet contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// All of it.
    Whole,
    /// Its first fragment, with the transport header.
    FirstFragment,
    /// Another fragment, without the transport header.
    LaterFragment,
    /// The start of it: this packet is an ICMP error that quotes it. See [`super::icmp_error`].
    Quoted,
}

/// Reads the transport header of a TCP or UDP packet. A later fragment has none, so its ports stay 0. False for any other
/// protocol.
#[inline(always)]
pub fn read(ctx: &TcContext, headers: &Headers, to: &mut Transport) -> bool {
    let header = &headers.ip;
    *to = Transport::unread(to.now);
    if !find(ctx, header, to) {
        return false;
    }
    if !matches!(to.protocol, ip::protocol::TCP | ip::protocol::UDP) {
        return false;
    }
    if to.part == Part::LaterFragment {
        return true;
    }
    if let Some([start @ .., _, _, _, _, _, _]) = headers.v4_payload_start() {
        read_start(start, to);
        return true;
    }
    // The cost of a read does not depend on its length, so TCP's flags are read together with the ports.
    if to.protocol == ip::protocol::TCP {
        let Ok(start) = skb::load(ctx, to.at) else { return false };
        read_start(&start, to);
    } else {
        let Ok(ports) = skb::load(ctx, to.at) else { return false };
        (to.source_port, to.destination_port) = transport::ports(&ports);
    }
    true
}

#[inline(always)]
fn read_start(start: &[u8; transport::tcp::FLAGS_AT + 1], to: &mut Transport) {
    let word = |at: usize| [start[at], start[at + 1], start[at + 2], start[at + 3]];
    (to.source_port, to.destination_port) = transport::ports(&word(0));
    if to.protocol == ip::protocol::TCP {
        to.flags = start[transport::tcp::FLAGS_AT];
        to.numbers = [u32::from_ne_bytes(word(4)), u32::from_ne_bytes(word(8))];
    }
}

/// Finds the transport header behind the IP header. IPv6's options and its fragment header may stand between them.
#[inline(always)]
fn find(ctx: &TcContext, header: &ip::Header, to: &mut Transport) -> bool {
    to.move_to(extension::behind_options(ctx, header));
    let (is_fragment, is_later) = if to.protocol == ip::protocol::FRAGMENT && !header.is_v4() {
        let Ok([next, _, high, low, a, b, c, d]) = skb::load(ctx, to.at) else { return false };
        to.protocol = next;
        to.at += FRAGMENT_LEN;
        to.identification = u32::from_be_bytes([a, b, c, d]);
        let offset_and_more = u16::from_be_bytes([high, low]);
        let is_later = offset_and_more & extension::FRAGMENT_OFFSET != 0;
        if !is_later {
            to.skip_options(ctx, false);
        } else if extension::is_options(next) {
            // Only the first fragment tells the protocol, and TCP needs no fragments.
            to.protocol = ip::protocol::UDP;
        }
        (offset_and_more & 0xfff9 != 0, is_later)
    } else {
        to.identification = header.identification();
        (header.is_fragment(), header.is_later_fragment())
    };
    to.part = match (is_fragment, is_later) {
        (_, true) => Part::LaterFragment,
        (true, false) => Part::FirstFragment,
        _ => Part::Whole,
    };
    true
}
