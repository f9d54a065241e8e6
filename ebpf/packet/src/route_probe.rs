//! The probes of direct routing. A probe is a TCP segment between the addresses of two endpoints, so whatever filters their segments
//! by address or by connection state filters the probe too.
//!
//! Two nodes answer each other's probes in [`Step`]s. The destination port is the data port in both directions, so no probe is a reply
//! to a firewall. The source port gives the step, and the sequence number is the VNI.

use crate::reply::{RESET4_LEN, RESET6_LEN, ReplyAddresses};
use crate::transport::tcp;
use crate::{checksum, ethernet, ip};

/// The hop limit of a probe. No packet that has crossed a router arrives with it (RFC 5082).
pub const HOP_LIMIT: u8 = 255;
/// The length of the frame over IPv4.
pub const LEN4: usize = RESET4_LEN;
/// The length of the frame over IPv6.
pub const LEN6: usize = RESET6_LEN;

/// The source port of the first step.
const FIRST_PORT: u16 = 49_152;
const WINDOW: u16 = 1024;

/// The place of a probe in an exchange. Each node sends a SYN, then a segment from the middle of a connection, and then the answer to
/// a SYN that nobody has sent. A stateful firewall refuses one of them. It would also break a connection that changes between VXLAN
/// and direct routing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step(u16);

impl Step {
    /// The step with which an exchange begins.
    pub const FIRST: Self = Self(0);
    /// The step that tells the second node that its last segment has arrived.
    const LAST: u16 = 6;

    /// The step that answers this one.
    #[inline(always)]
    pub const fn next(self) -> Option<Self> {
        if self.0 < Self::LAST { Some(Self(self.0 + 1)) } else { None }
    }

    /// Whether its arrival shows that all three kinds have passed in both directions.
    #[inline(always)]
    pub const fn is_proof(self) -> bool {
        self.0 >= Self::LAST - 1
    }

    #[inline(always)]
    const fn flags(self) -> u8 {
        match self.0 {
            0 | 1 => tcp::SYN,
            4 | 5 => tcp::SYN | tcp::ACK,
            _ => tcp::ACK,
        }
    }
}

/// What a probe says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Probe {
    /// Its place in the exchange.
    pub step: Step,
    /// The data port.
    pub port: u16,
    /// The network of both endpoints.
    pub vni: u32,
}

impl Probe {
    /// Reads the first bytes of a TCP header. `None` if the source port is that of no step.
    #[inline(always)]
    pub const fn read([s0, s1, d0, d1, vni @ ..]: [u8; 8]) -> Option<Self> {
        let step = u16::from_be_bytes([s0, s1]).wrapping_sub(FIRST_PORT);
        if step > Step::LAST {
            return None;
        }
        Some(Self { step: Step(step), port: u16::from_be_bytes([d0, d1]), vni: u32::from_be_bytes(vni) })
    }

    /// Writes the frame over IPv4. If the checksum is `offloaded`, the kernel or a device completes it.
    #[inline(always)]
    pub fn write4(&self, frame: &mut [u8; LEN4], addresses: &ReplyAddresses, offloaded: bool) {
        const HOP_LIMIT_AT: usize = ethernet::LEN + 8;
        const CHECKSUM_AT: usize = ethernet::LEN + 10;
        const TCP_AT: usize = ethernet::LEN + ip::V4_LEN;
        frame[..ethernet::LEN].copy_from_slice(&addresses.ethernet(ethernet::IPV4));
        let total = (ip::V4_LEN + tcp::LEN) as u16;
        ip::write4(&mut frame[ethernet::LEN..], 0, total, ip::protocol::TCP, &addresses.from, &addresses.to);
        [frame[HOP_LIMIT_AT], frame[CHECKSUM_AT], frame[CHECKSUM_AT + 1]] = [HOP_LIMIT, 0, 0];
        let sum = checksum::finish(checksum::add(0, &frame[ethernet::LEN..TCP_AT]));
        [frame[CHECKSUM_AT], frame[CHECKSUM_AT + 1]] = sum.to_be_bytes();
        self.write_tcp(&mut frame[TCP_AT..], addresses, offloaded);
    }

    /// Writes the frame over IPv6.
    #[inline(always)]
    pub fn write6(&self, frame: &mut [u8; LEN6], addresses: &ReplyAddresses, offloaded: bool) {
        frame[..ethernet::LEN].copy_from_slice(&addresses.ethernet(ethernet::IPV6));
        let ends = (&addresses.from, &addresses.to);
        ip::write6(&mut frame[ethernet::LEN..], 0, tcp::LEN as u16, HOP_LIMIT, ip::protocol::TCP, ends);
        self.write_tcp(&mut frame[ethernet::LEN + ip::V6_LEN..], addresses, offloaded);
    }

    #[inline(always)]
    fn write_tcp(self, out: &mut [u8], addresses: &ReplyAddresses, offloaded: bool) {
        let Some(out) = out.first_chunk_mut::<{ tcp::LEN }>() else { return };
        *out = [0; tcp::LEN];
        [out[0], out[1]] = (FIRST_PORT + self.step.0).to_be_bytes();
        [out[2], out[3]] = self.port.to_be_bytes();
        [out[4], out[5], out[6], out[7]] = self.vni.to_be_bytes();
        [out[12], out[13]] = [(tcp::LEN as u8 / 4) << 4, self.step.flags()];
        [out[14], out[15]] = WINDOW.to_be_bytes();
        addresses.write_tcp_checksum(out, offloaded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Address;

    #[test]
    fn each_node_sends_three_kinds_before_either_has_its_proof() {
        let mut steps = core::iter::successors(Some(Step::FIRST), |step| step.next());
        for flags in [tcp::SYN, tcp::ACK, tcp::SYN | tcp::ACK] {
            let (first, answer) = (steps.next().unwrap(), steps.next().unwrap());
            assert_eq!((first.flags(), answer.flags()), (flags, flags));
            assert_eq!((first.is_proof(), answer.is_proof()), (false, flags == tcp::SYN | tcp::ACK));
        }
        assert!(steps.next().unwrap().is_proof() && steps.next().is_none());
    }

    #[test]
    fn a_probe_is_read_as_it_was_written_and_has_valid_checksums() {
        let (from, to) = (Address::v4([10, 0, 0, 2]), Address::v4([10, 0, 0, 3]));
        let addresses = ReplyAddresses { from_mac: [2; 6], from, to_mac: [4; 6], to };
        let (probe, mut frame) = (Probe { step: Step(4), port: 4789, vni: 0x01_0203 }, [0; LEN4]);
        probe.write4(&mut frame, &addresses, false);
        let (header, segment) = frame[ethernet::LEN..].split_at(ip::V4_LEN);
        assert_eq!((header[8], checksum::finish(checksum::add(0, header))), (HOP_LIMIT, 0));
        let pseudo = checksum::pseudo_header6(&from.0, &to.0, tcp::LEN as u16, ip::protocol::TCP);
        assert_eq!(checksum::finish(checksum::add(pseudo, segment)), 0);
        assert_eq!(Probe::read(*segment.first_chunk().unwrap()), Some(probe));
        assert_eq!(Probe::read([0xc0, 7, 0, 0, 0, 0, 0, 0]), None);
    }
}
