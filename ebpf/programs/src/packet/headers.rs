//! The Ethernet and IP headers of a packet, in memory.
//!
//! Each call of a kernel helper costs more than everything that a program does between two calls. So the headers are read
//! with one call, changed in memory, and written back with one call, together with outer headers if there are any.

use core::mem::offset_of;
use overlay_packet::transport::tcp;

use aya_ebpf::helpers::{bpf_skb_load_bytes, bpf_skb_store_bytes};
use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_packet::{ethernet, ip, transport, vxlan};

use super::outer::{self, Fields, Template};

/// The headers, one behind the other as on the wire. Of an IPv4 header with options, only the fixed part is here.
#[repr(C, align(8))]
pub struct Headers {
    /// 1 if the bytes behind IPv4's fixed header were read as well.
    has_transport: u16,
    /// 1 if a port was changed in them.
    port_changed: u16,
    /// Room for the outer headers of a packet to a peer. Those over IPv4 are shorter and take the end of it.
    outer: [u16; vxlan::OUTER6_LEN / 2],
    pub ethernet: ethernet::Header,
    pub ip: ip::Header,
}

/// Offsets in [`Headers`]. The IP header is aligned for access by words, and the outer headers for copying them.
const ETHERNET: usize = offset_of!(Headers, ethernet);
const OUTER4: usize = ETHERNET - vxlan::OUTER4_LEN;
const OUTER6: usize = ETHERNET - vxlan::OUTER6_LEN;
const _: () = assert!(offset_of!(Headers, ip) == ETHERNET + ethernet::LEN);
const _: () = assert!(offset_of!(Headers, outer) == OUTER6 && OUTER4 % 8 == 0 && OUTER6 % 4 == 0);

/// The offset of the two aligned words that end with the Ethernet header, and the bits of the first one that belong to it.
const LINK: usize = offset_of!(Headers, ip) - size_of::<[u64; 2]>();
const LINK_BITS: u64 = u64::from_ne_bytes([0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);

/// Lengths with the Ethernet header.
const WITH_IP4: usize = ethernet::LEN + ip::V4_LEN;
const WITH_IP6: usize = ethernet::LEN + ip::V6_LEN;

impl Headers {
    /// Reads the Ethernet header at `offset` from the start of the frame, and as much of an IP header behind it as there is.
    #[inline(always)]
    pub fn read(&mut self, ctx: &TcContext, offset: usize) -> Result<(), DropReason> {
        let bytes = core::ptr::from_mut(self).cast::<u8>();
        // SAFETY: the context is valid. No length that is read goes beyond the end of this struct, for which any bytes are a
        // valid value.
        let read = |length: usize| unsafe {
            let to = bytes.add(ETHERNET).cast();
            bpf_skb_load_bytes(ctx.skb.skb.cast(), offset as u32, to, length as u32) == 0
        };
        // The kernel clears the destination of a read that fails, so a shorter one follows.
        let whole = read(WITH_IP6);
        (self.has_transport, self.port_changed) = (whole.into(), 0);
        if whole || read(WITH_IP4) || read(ethernet::LEN) { Ok(()) } else { Err(DropReason::Truncated) }
    }

    /// The Ethernet header behind two zeros.
    #[inline(always)]
    pub const fn link(&self) -> [u64; 2] {
        // SAFETY: the words lie in this struct, and end where the aligned IP header begins.
        let [first, second] = unsafe { *core::ptr::from_ref(self).byte_add(LINK).cast::<[u64; 2]>() };
        [first & LINK_BITS, second]
    }

    /// Sets what [`Self::link`] returns. The outer headers must be filled in later.
    #[inline(always)]
    pub const fn set_link(&mut self, &[first, second]: &[u64; 2]) {
        // SAFETY: as in `link`, and any bytes are a valid value.
        unsafe { *core::ptr::from_mut(self).byte_add(LINK).cast() = [first, second] };
    }

    /// For a caller that fills in the headers in place of [`Self::read`]. `length` is that of the IP packet.
    #[inline(always)]
    pub const fn set_read(&mut self, length: usize) {
        (self.has_transport, self.port_changed) = ((length >= ip::V6_LEN) as u16, 0);
    }

    /// The memory of the IP header, for the same caller.
    #[inline(always)]
    pub const fn ip_words(&mut self) -> &mut [u64; ip::V6_LEN / 8] {
        // SAFETY: the header has this size and alignment, and any bytes are a valid value.
        unsafe { &mut *core::ptr::from_mut(&mut self.ip).cast() }
    }

    /// The first bytes behind an IPv4 header without options, if they were read: those of most packets' transport header.
    #[inline(always)]
    pub fn v4_payload_start(&self) -> Option<&[u8; ip::V6_LEN - ip::V4_LEN]> {
        let payload = self.ip.v4_payload_start()?;
        if self.has_transport == 0 { None } else { Some(payload) }
    }

    /// False if it surely is no TCP segment, or has neither SYN nor RST. This costs no call of the kernel. The frame starts with its
    /// Ethernet header.
    #[inline(always)]
    pub fn may_open_or_reset(&self, ctx: &TcContext) -> bool {
        const FLAGS6_AT: usize = WITH_IP6 + tcp::FLAGS_AT;
        if self.ip.protocol() != ip::protocol::TCP {
            return !self.ip.is_v4() && super::extension::is_options(self.ip.protocol());
        }
        let flags = match self.v4_payload_start() {
            Some(start) => start[tcp::FLAGS_AT],
            None if self.ip.is_v4() || ctx.data() + FLAGS6_AT + 1 > ctx.data_end() => return true,
            // SAFETY: the byte lies between the packet's start and end. The comparison proves it to the verifier.
            None => unsafe { *((ctx.data() + FLAGS6_AT) as *const u8) },
        };
        flags & (tcp::SYN | tcp::RST) != 0
    }

    /// Checks that it is an IP packet, and not shorter than it says.
    #[inline(always)]
    pub fn check(&self, ctx: &TcContext, offset: usize) -> Result<(), DropReason> {
        let (v4, fixed) = match self.ethernet.ethertype() {
            ethernet::IPV4 => (true, ip::V4_LEN),
            ethernet::IPV6 => (false, ip::V6_LEN),
            tag if ethernet::VLAN_TAGS.contains(&tag) => return Err(DropReason::Vlan),
            _ => return Err(DropReason::NotIp),
        };
        let present = (ctx.len() as usize).saturating_sub(offset + ethernet::LEN);
        if present < fixed {
            return Err(DropReason::Truncated);
        }
        let header = &self.ip;
        if !header.is_valid(v4) {
            return Err(DropReason::Malformed);
        }
        if header.total_length() > present || header.length() > present {
            return Err(DropReason::Truncated);
        }
        Ok(())
    }

    /// Changes a port, given in host byte order, if the transport header was read with the others; else it returns false.
    #[inline(always)]
    pub fn set_port(&mut self, destination: bool, port: u16) -> bool {
        if self.has_transport == 0 {
            return false;
        }
        let Some([a, b, c, d, ..]) = self.ip.v4_payload_start_mut() else { return false };
        let bytes = if destination { [c, d] } else { [a, b] };
        let [high, low] = port.to_be_bytes();
        (*bytes[0], *bytes[1]) = (high, low);
        self.port_changed = 1;
        true
    }

    /// Fills in the outer headers from a next hop's template.
    #[inline(always)]
    pub fn encap<const V4: bool>(&mut self, template: &Template, fields: &Fields) {
        let inner = self.ethernet;
        let start = if V4 { OUTER4 } else { OUTER6 };
        let bytes = core::ptr::from_mut(self).cast::<u8>();
        let put = |at: usize, word: u16| {
            // SAFETY: every offset is even and within the headers.
            unsafe { *bytes.add(start + at).cast::<u16>() = word };
        };
        // SAFETY: the outer headers and the Ethernet header are that long.
        unsafe { outer::copy::<V4>(template, bytes.add(start)) };
        outer::patch::<V4>(template, fields, &inner, put);
    }

    /// Fills in the outer headers where the kernel will find the next hop.
    #[inline(always)]
    pub fn encap_without_next_hop<const V4: bool>(&mut self, outer: &vxlan::OuterHeaders) {
        let inner = self.ethernet;
        let bytes = core::ptr::from_mut(self).cast::<u8>();
        // SAFETY: the outer headers and the Ethernet header are that long.
        unsafe {
            if V4 {
                *bytes.add(OUTER4).cast() = outer.v4(&inner);
            } else {
                *bytes.add(OUTER6).cast() = outer.v6(&inner);
            }
        }
    }

    /// Writes the Ethernet and IP headers to the start of the frame.
    #[inline(always)]
    pub fn write(&self, ctx: &TcContext) -> Result<(), DropReason> {
        self.write_from(ctx, ETHERNET)
    }

    /// Writes the outer headers to the start of the frame, and the inner ones behind them.
    #[inline(always)]
    pub fn write_encapped(&self, ctx: &TcContext, outer4: bool) -> Result<(), DropReason> {
        self.write_from(ctx, if outer4 { OUTER4 } else { OUTER6 })
    }

    /// Writes everything from an offset in [`Headers`] on.
    #[inline(always)]
    fn write_from(&self, ctx: &TcContext, start: usize) -> Result<(), DropReason> {
        let ports = if self.port_changed == 0 { 0 } else { transport::PORTS_LEN };
        let end = ETHERNET + if self.ip.is_v4() { WITH_IP4 + ports } else { WITH_IP6 };
        let bytes = core::ptr::from_ref(self).cast::<u8>();
        // SAFETY: the context is valid, and the bytes lie in this struct.
        let result =
            unsafe { bpf_skb_store_bytes(ctx.skb.skb, 0, bytes.add(start).cast(), (end - start) as u32, 0) };
        if result == 0 { Ok(()) } else { Err(DropReason::RewriteFailed) }
    }
}
