//! The packet formats of the data path. The BPF programs and userspace share this code.
//!
//! | module | contains |
//! |---|---|
//! | `ethernet`, `ip`, `transport` | the headers of a packet; `transport` also has the hashes of flows |
//! | `icmp`, `arp`, `ndp` | ICMP messages, ARP and Neighbour Discovery |
//! | `vxlan` | the VXLAN header, and all outer headers of a packet to a peer |
//! | `translation` | TCP as IPv6, which takes the place of VXLAN in the tunnel |
//! | `nat64` | IPv6 clients as IPv4, for backends that have nothing else |
//! | `echo` | the messages with which nodes test whether VXLAN reaches their peers |
//! | `reply` | ICMP errors and TCP resets for packets that cannot be delivered |
//! | `checksum` | the Internet checksum |
//!
//! All functions work on their arguments alone, and never panic. They take and return numbers in host byte order. A
//! constant that ends in `_AT` is the offset of a field in bytes, from the start of its header unless its comment says
//! otherwise.
//!
//! Some functions handle words "as the CPU reads them": the bytes in memory are in the order of the wire, so on a
//! little-endian CPU, the word has another value than the field. BPF code handles such words faster than single bytes.
#![no_std]

pub mod arp;
pub mod checksum;
pub mod echo;
pub mod ethernet;
pub mod icmp;
pub mod ip;
pub mod nat64;
pub mod ndp;
pub mod reply;
pub mod route_probe;
pub mod translation;
pub mod transport;
pub mod vxlan;

mod address;

pub use address::Address;
pub use ethernet::Mac;

/// Reads a big-endian 16-bit number at an offset. Returns 0 if the slice ends before it.
#[inline(always)]
pub(crate) fn be16(bytes: &[u8], at: usize) -> u16 {
    match (bytes.get(at), bytes.get(at + 1)) {
        (Some(high), Some(low)) => u16::from_be_bytes([*high, *low]),
        _ => 0,
    }
}
