//! Replies to packets that cannot be delivered: ICMP errors (RFC 792, RFC 4443) and TCP resets (RFC 9293).
//!
//! The functions write into a given frame, because the stack of a BPF program has no room for copies.

use crate::transport::tcp;
use crate::{Address, Mac, checksum, ethernet, icmp, ip};

/// The largest number of bytes that an ICMP error quotes of a packet, from the IP header on. The error then stays below
/// the 576 bytes of RFC 1812 (section 4.3.2.3), and the quote contains all headers by which the sender finds its
/// socket.
pub const MAX_QUOTE_LEN: usize = 512;
/// The length of all headers in front of the quote in an ICMP error over IPv4.
pub const ERROR4_HEADERS_LEN: usize = ethernet::LEN + ip::V4_LEN + icmp::LEN;
/// The length of all headers in front of the quote in an ICMP error over IPv6.
pub const ERROR6_HEADERS_LEN: usize = ethernet::LEN + ip::V6_LEN + icmp::LEN;
/// The length of a frame with a TCP reset over IPv4.
pub const RESET4_LEN: usize = ethernet::LEN + ip::V4_LEN + tcp::LEN;
/// The length of a frame with a TCP reset over IPv6.
pub const RESET6_LEN: usize = ethernet::LEN + ip::V6_LEN + tcp::LEN;

/// Offsets from the start of the frame. The payload is that of the IP packet.
const PAYLOAD4_AT: usize = ethernet::LEN + ip::V4_LEN;
const PAYLOAD6_AT: usize = ethernet::LEN + ip::V6_LEN;
const CHECKSUM4_AT: usize = PAYLOAD4_AT + icmp::CHECKSUM_AT;
const CHECKSUM6_AT: usize = PAYLOAD6_AT + icmp::CHECKSUM_AT;
const MTU4_AT: usize = PAYLOAD4_AT + icmp::MTU_AT;
const MTU6_AT: usize = PAYLOAD6_AT + icmp::MTU_AT;

/// The addresses of a reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplyAddresses {
    /// The reply's source MAC address.
    pub from_mac: Mac,
    /// The reply's source address.
    pub from: Address,
    /// The reply's destination MAC address.
    pub to_mac: Mac,
    /// The reply's destination address.
    pub to: Address,
}

/// The ICMP errors that the data path sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IcmpError {
    /// The packet does not fit. The number is the path's MTU in bytes.
    TooBig(u16),
    /// Nothing listens on the port.
    PortUnreachable,
}

/// The part of a packet that an ICMP error quotes.
#[derive(Clone, Copy, Debug)]
pub struct Quote {
    /// Its length in bytes.
    pub length: u16,
    /// Its running sum, see [`checksum::add`].
    pub sum: u32,
}

impl ReplyAddresses {
    #[inline(always)]
    pub(crate) const fn ethernet(&self, ethertype: u16) -> [u8; ethernet::LEN] {
        ethernet::Header::new(self.to_mac, self.from_mac, ethertype).bytes()
    }

    /// Writes the headers of an ICMP error over IPv4 (RFC 792; RFC 1191 for the MTU). The quote must follow them.
    #[inline(always)]
    pub fn write_error4(&self, frame: &mut [u8; ERROR4_HEADERS_LEN], error: IcmpError, quote: &Quote) {
        let (code, mtu) = match error {
            IcmpError::TooBig(mtu) => (icmp::v4::FRAGMENTATION_NEEDED, mtu),
            IcmpError::PortUnreachable => (icmp::v4::PORT_UNREACHABLE, 0),
        };
        let total = (ip::V4_LEN + icmp::LEN) as u16 + quote.length;
        frame[..ethernet::LEN].copy_from_slice(&self.ethernet(ethernet::IPV4));
        ip::write4(&mut frame[ethernet::LEN..], 0, total, ip::protocol::ICMP, &self.from, &self.to);
        [frame[PAYLOAD4_AT], frame[PAYLOAD4_AT + 1]] = [icmp::v4::UNREACHABLE, code];
        // The checksum counts as 0 until it is known. The two bytes between it and the MTU are unused.
        [frame[CHECKSUM4_AT], frame[CHECKSUM4_AT + 1], frame[MTU4_AT - 2], frame[MTU4_AT - 1]] = [0; 4];
        [frame[MTU4_AT], frame[MTU4_AT + 1]] = mtu.to_be_bytes();
        let checksum = checksum::finish(checksum::add(quote.sum, &frame[PAYLOAD4_AT..]));
        [frame[CHECKSUM4_AT], frame[CHECKSUM4_AT + 1]] = checksum.to_be_bytes();
    }

    /// Writes the headers of an ICMP error over IPv6 (RFC 4443, sections 3.1 and 3.2). The quote must follow them.
    #[inline(always)]
    pub fn write_error6(&self, frame: &mut [u8; ERROR6_HEADERS_LEN], error: IcmpError, quote: &Quote) {
        let (message_type, code, mtu) = match error {
            // Hosts ignore an error with less than the minimum (RFC 8201, section 4).
            IcmpError::TooBig(mtu) => (icmp::v6::TOO_BIG, 0, mtu.max(ip::V6_MIN_MTU as u16)),
            IcmpError::PortUnreachable => (icmp::v6::UNREACHABLE, icmp::v6::PORT_UNREACHABLE, 0),
        };
        let length = icmp::LEN as u16 + quote.length;
        frame[..ethernet::LEN].copy_from_slice(&self.ethernet(ethernet::IPV6));
        let ends = (&self.from, &self.to);
        ip::write6(&mut frame[ethernet::LEN..], 0, length, ip::DEFAULT_HOP_LIMIT, ip::protocol::ICMPV6, ends);
        [frame[PAYLOAD6_AT], frame[PAYLOAD6_AT + 1]] = [message_type, code];
        [frame[CHECKSUM6_AT], frame[CHECKSUM6_AT + 1], frame[MTU6_AT - 2], frame[MTU6_AT - 1]] = [0; 4];
        [frame[MTU6_AT], frame[MTU6_AT + 1]] = mtu.to_be_bytes();
        let pseudo = checksum::pseudo_header6(&self.from.0, &self.to.0, length, ip::protocol::ICMPV6);
        let sum = pseudo + u32::from(checksum::fold(quote.sum));
        let checksum = checksum::finish(checksum::add(sum, &frame[PAYLOAD6_AT..]));
        [frame[CHECKSUM6_AT], frame[CHECKSUM6_AT + 1]] = checksum.to_be_bytes();
    }

    /// Writes a TCP reset over IPv4, as the reply to a segment with this TCP header and `payload` bytes of data. See
    /// `write_tcp_checksum` for `offloaded`.
    #[inline(always)]
    pub fn write_reset4(
        &self,
        frame: &mut [u8; RESET4_LEN],
        header: &[u8; tcp::LEN],
        payload: u32,
        offloaded: bool,
    ) {
        frame[..ethernet::LEN].copy_from_slice(&self.ethernet(ethernet::IPV4));
        let total = (ip::V4_LEN + tcp::LEN) as u16;
        ip::write4(&mut frame[ethernet::LEN..], 0, total, ip::protocol::TCP, &self.from, &self.to);
        self.write_reset(&mut frame[PAYLOAD4_AT..], header, payload, offloaded);
    }

    /// Writes a TCP reset over IPv6, as the reply to a segment with this TCP header and `payload` bytes of data.
    #[inline(always)]
    pub fn write_reset6(
        &self,
        frame: &mut [u8; RESET6_LEN],
        header: &[u8; tcp::LEN],
        payload: u32,
        offloaded: bool,
    ) {
        frame[..ethernet::LEN].copy_from_slice(&self.ethernet(ethernet::IPV6));
        let ends = (&self.from, &self.to);
        ip::write6(
            &mut frame[ethernet::LEN..],
            0,
            tcp::LEN as u16,
            ip::DEFAULT_HOP_LIMIT,
            ip::protocol::TCP,
            ends,
        );
        self.write_reset(&mut frame[PAYLOAD6_AT..], header, payload, offloaded);
    }

    /// Writes the TCP header of a reset (RFC 9293, section 3.10.7.1). A slice that is too short stays as it is.
    #[inline(always)]
    fn write_reset(&self, out: &mut [u8], header: &[u8; tcp::LEN], payload: u32, offloaded: bool) {
        let Some(out) = out.first_chunk_mut::<{ tcp::LEN }>() else { return };
        let [f0, f1, t0, t1, s0, s1, s2, s3, a0, a1, a2, a3, _, flags, ..] = *header;
        let (sequence, acknowledged, reply_flags) = if flags & tcp::ACK != 0 {
            ([a0, a1, a2, a3], [0; 4], tcp::RST)
        } else {
            // SYN and FIN each take a sequence number, as a byte of data does.
            let flags_length = u32::from(flags & tcp::SYN != 0) + u32::from(flags & tcp::FIN != 0);
            let next = u32::from_be_bytes([s0, s1, s2, s3]).wrapping_add(payload).wrapping_add(flags_length);
            ([0; 4], next.to_be_bytes(), tcp::RST | tcp::ACK)
        };
        *out = [0; tcp::LEN];
        [out[0], out[1], out[2], out[3]] = [t0, t1, f0, f1];
        [out[4], out[5], out[6], out[7]] = sequence;
        [out[8], out[9], out[10], out[11]] = acknowledged;
        [out[12], out[13]] = [(tcp::LEN as u8 / 4) << 4, reply_flags];
        self.write_tcp_checksum(out, offloaded);
    }

    /// Fills in the checksum of a segment without data. If it is `offloaded`, the kernel or a device computes it later. Until then
    /// the field holds the sum of the pseudo-header.
    #[inline(always)]
    pub(crate) fn write_tcp_checksum(&self, out: &mut [u8; tcp::LEN], offloaded: bool) {
        // This is right for IPv4, too: the bytes in front of an IPv4 address, ::ffff, add nothing to a checksum.
        let pseudo = checksum::pseudo_header6(&self.from.0, &self.to.0, tcp::LEN as u16, ip::protocol::TCP);
        let sum =
            if offloaded { checksum::fold(pseudo) } else { checksum::finish(checksum::add(pseudo, out)) };
        [out[tcp::CHECKSUM_AT], out[tcp::CHECKSUM_AT + 1]] = sum.to_be_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTED: [u8; MAX_QUOTE_LEN] = [0xa5; MAX_QUOTE_LEN];
    const ADDRESSES: ReplyAddresses = ReplyAddresses {
        from_mac: [2; 6],
        from: Address([0xfd; 16]),
        to_mac: [4; 6],
        to: Address([0xfc; 16]),
    };
    /// Each error, with its type and code in ICMP and in ICMPv6.
    const ERRORS: [(IcmpError, [u8; 2], [u8; 2]); 2] =
        [(IcmpError::TooBig(1400), [3, 4], [2, 0]), (IcmpError::PortUnreachable, [3, 3], [1, 4])];

    fn quote(length: usize) -> Quote {
        Quote { length: length as u16, sum: checksum::add(0, &QUOTED[..length]) }
    }

    fn mtu(error: IcmpError) -> u16 {
        if let IcmpError::TooBig(mtu) = error { mtu } else { 0 }
    }

    #[test]
    fn ipv4_errors_have_valid_checksums_lengths_and_codes() {
        for (error, type_and_code, _) in ERRORS {
            for length in [28, 512] {
                let mut frame = [0xee; ERROR4_HEADERS_LEN];
                ADDRESSES.write_error4(&mut frame, error, &quote(length));
                assert_eq!(checksum::fold(checksum::add(0, &frame[14..34])), 0xffff);
                let sum = checksum::add(checksum::add(0, &frame[34..]), &QUOTED[..length]);
                assert_eq!(checksum::fold(sum), 0xffff);
                assert_eq!(frame[16..18], (28 + length as u16).to_be_bytes());
                assert_eq!(frame[34..36], type_and_code);
                assert_eq!(frame[38..42], u32::from(mtu(error)).to_be_bytes());
            }
        }
    }

    #[test]
    fn ipv6_errors_have_valid_checksums_lengths_and_codes() {
        for (error, _, type_and_code) in ERRORS {
            for length in [48, 512] {
                let mut frame = [0xee; ERROR6_HEADERS_LEN];
                ADDRESSES.write_error6(&mut frame, error, &quote(length));
                let pseudo =
                    checksum::pseudo_header6(&ADDRESSES.from.0, &ADDRESSES.to.0, 8 + length as u16, 58);
                let sum = checksum::add(checksum::add(pseudo, &frame[54..]), &QUOTED[..length]);
                assert_eq!(checksum::fold(sum), 0xffff);
                assert_eq!(frame[18..20], (8 + length as u16).to_be_bytes());
                assert_eq!(frame[54..56], type_and_code);
                assert_eq!(frame[58..62], u32::from(mtu(error)).to_be_bytes());
            }
        }
    }

    /// A TCP header from port 0x0102 to 0x0304 without options. Its sequence number is 1,000, and it acknowledges
    /// 2,000.
    fn segment(flags: u8) -> [u8; tcp::LEN] {
        [1, 2, 3, 4, 0, 0, 3, 0xe8, 0, 0, 7, 0xd0, 0x50, flags, 1, 1, 9, 9, 0, 0]
    }

    fn reset6(header: &[u8; tcp::LEN], payload: u32) -> [u8; tcp::LEN] {
        let mut frame = [0xee; RESET6_LEN];
        ADDRESSES.write_reset6(&mut frame, header, payload, false);
        *frame.last_chunk().unwrap()
    }

    #[test]
    fn a_reset_has_the_numbers_that_the_sender_accepts() {
        for (flags, sequence, acknowledged, reply_flags) in [
            (tcp::ACK, 2000_u32, 0_u32, tcp::RST),
            (tcp::ACK | tcp::SYN, 2000, 0, tcp::RST),
            (0, 0, 1010, tcp::RST | tcp::ACK),
            (tcp::SYN, 0, 1011, tcp::RST | tcp::ACK),
            (tcp::FIN, 0, 1011, tcp::RST | tcp::ACK),
        ] {
            let reset = reset6(&segment(flags), 10);
            assert_eq!(reset[..4], [3, 4, 1, 2]);
            assert_eq!(reset[4..8], sequence.to_be_bytes(), "{flags:#x}");
            assert_eq!(reset[8..12], acknowledged.to_be_bytes(), "{flags:#x}");
            assert_eq!(reset[12..14], [0x50, reply_flags], "{flags:#x}");
            let pseudo = checksum::pseudo_header6(&ADDRESSES.from.0, &ADDRESSES.to.0, 20, 6);
            assert_eq!(checksum::fold(checksum::add(pseudo, &reset)), 0xffff);
        }
        let mut highest = segment(tcp::SYN);
        highest[4..8].fill(0xff);
        assert_eq!(reset6(&highest, 0)[8..12], [0; 4]);
    }

    #[test]
    fn an_offloaded_checksum_is_the_sum_of_the_pseudo_header() {
        let (from, to) = (Address::v4([10, 0, 0, 1]), Address::v4([10, 0, 0, 2]));
        let addresses = ReplyAddresses { from, to, ..ADDRESSES };
        let [complete, offloaded] = [false, true].map(|offloaded| {
            let mut frame = [0xee; RESET4_LEN];
            addresses.write_reset4(&mut frame, &segment(tcp::SYN), 0, offloaded);
            frame
        });
        assert_eq!(checksum::fold(checksum::add(0, &complete[14..34])), 0xffff);
        // IPv4's pseudo-header contains both addresses, the protocol and the length (RFC 9293, section 3.1).
        let pseudo = checksum::add(6 + 20, &[10, 0, 0, 1, 10, 0, 0, 2]);
        assert_eq!(checksum::fold(checksum::add(pseudo, &complete[34..])), 0xffff);
        assert_eq!(offloaded[50..52], checksum::fold(pseudo).to_be_bytes());
    }
}
