//! The outer headers of VXLAN, written from a template.
//!
//! Nearly all bytes in front of the inner IP packet are the same for every packet to a peer. So a next hop keeps them as a
//! template, and each packet gets a copy in which a few words differ.

use overlay_packet::{checksum, ethernet, ip, vxlan};

use crate::shared::Shared;

/// The offset of the outer IP header.
const IP_AT: usize = ethernet::LEN;

/// All headers in front of an inner IP packet, its Ethernet header included, as 16-bit words. Over IPv4 they are shorter, and
/// the last words are unused.
///
/// In a template, lengths, ports, the VNI, ECN and the inner Ethernet header are those of [`vxlan::OuterHeaders`] with zeros.
pub type Template = Shared<[u16; vxlan::HEADERS6_WORDS]>;

/// The fields of the outer headers that differ from packet to packet.
pub struct Fields {
    /// The inner packet's ECN field.
    pub ecn: u8,
    /// UDP's source port, host byte order.
    pub source_port: u16,
    pub vni: u32,
    /// The inner frame's length in bytes.
    pub inner_length: usize,
}

/// Copies a template to `to`, with the largest words that its length is a multiple of.
///
/// # Safety
/// There is room for all headers at `to`.
#[inline(always)]
pub unsafe fn copy<const V4: bool>(template: &Template, to: *mut u8) {
    let from = template.as_ptr();
    // SAFETY: the template is that long, and aligned for these words. BPF writes at any address.
    unsafe {
        if V4 {
            for n in 0..vxlan::HEADERS4_WORDS / 4 {
                to.cast::<u64>().add(n).write(from.cast::<u64>().add(n).read_volatile());
            }
        } else {
            for n in 0..vxlan::HEADERS6_WORDS / 2 {
                to.cast::<u32>().add(n).write(from.cast::<u32>().add(n).read_volatile());
            }
        }
    }
}

/// Calls `put` with the offset and the value of each word in which a packet's headers differ from the template.
#[inline(always)]
pub fn patch<const V4: bool>(
    template: &Template,
    fields: &Fields,
    inner: &ethernet::Header,
    mut put: impl FnMut(usize, u16),
) {
    let room = if V4 { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN };
    // The length from an offset to the packet's end, as a header's length field has it.
    let length = |from: usize| u16::try_from(room + fields.inner_length - from).unwrap_or(0).to_be();
    let known = |at: usize| template.at(at / 2).get();
    if V4 {
        let (first, total) = (u16::from_ne_bytes([0x45, fields.ecn]), length(IP_AT));
        let checksum = checksum::update(known(IP_AT + 10), known(IP_AT), first);
        put(IP_AT, first);
        put(IP_AT + 2, total);
        put(IP_AT + 10, checksum::update(checksum, known(IP_AT + 2), total));
    } else {
        put(IP_AT, u16::from_ne_bytes([0x60, fields.ecn << 4]));
        put(IP_AT + 4, length(IP_AT + ip::V6_LEN));
    }
    let udp = room - vxlan::LEN - vxlan::UDP_LEN;
    put(udp, fields.source_port.to_be());
    put(udp + 4, length(udp));
    let [_, high, middle, low] = fields.vni.to_be_bytes();
    put(room - 4, u16::from_ne_bytes([high, middle]));
    put(room - 2, u16::from_ne_bytes([low, 0]));
    for (n, word) in inner.words().into_iter().enumerate() {
        put(room + 2 * n, word);
    }
}
