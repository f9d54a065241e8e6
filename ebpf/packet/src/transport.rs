//! The headers of TCP (RFC 9293) and UDP (RFC 768), and hashes of flows.

use crate::{Address, be16};

/// The length of the source port and the destination port, with which both headers begin.
pub const PORTS_LEN: usize = 4;

/// TCP: offsets, flags and options.
pub mod tcp {
    /// The length of a header without options.
    pub const LEN: usize = 20;
    /// The offset of the sequence number.
    pub const SEQUENCE_AT: usize = 4;
    /// The offset of the flags.
    pub const FLAGS_AT: usize = 13;
    /// The offset of the checksum.
    pub const CHECKSUM_AT: usize = 16;
    /// Option: the end of the list of options.
    pub const OPTION_END: u8 = 0;
    /// Option: no operation. It is a single byte, for padding.
    pub const OPTION_NOP: u8 = 1;
    /// Option: the maximum segment size.
    pub const OPTION_MSS: u8 = 2;
    /// The length of the option [`OPTION_MSS`].
    pub const OPTION_MSS_LEN: usize = 4;
    /// Flag: the sender has no more data.
    pub const FIN: u8 = 0x01;
    /// Flag: the segment opens a connection.
    pub const SYN: u8 = 0x02;
    /// Flag: the sender resets the connection.
    pub const RST: u8 = 0x04;
    /// Flag: the acknowledgement number is valid.
    pub const ACK: u8 = 0x10;
}

/// UDP.
pub mod udp {
    /// The offset of the checksum.
    pub const CHECKSUM_AT: usize = 6;
}

/// Reads the source port and the destination port.
#[inline(always)]
pub fn ports(header: &[u8; PORTS_LEN]) -> (u16, u16) {
    (be16(header, 0), be16(header, 2))
}

/// The hash that selects the entry of a new flow in a Maglev table. It must be the same on every node and in every
/// program.
///
/// It mixes 32-bit words as `MurmurHash3` does. Clients can choose addresses whose hashes collide, but they gain
/// nothing by that.
#[inline(always)]
pub fn flow_hash(source: &Address, destination: &Address, ports: u32, protocol: u8) -> u32 {
    let hash = mix_address(u32::from(protocol), source);
    finalize(mix(mix_address(hash, destination), ports))
}

/// A cheap hash of a flow, for uses that only need an even spread. Nodes do not have to agree on it.
#[inline(always)]
pub const fn quick_hash(source: &Address, destination: &Address, ports: u32) -> u32 {
    let ([a, b, c, d], [e, f, g, h]) = (*source.as_words(), *destination.as_words());
    let hash = (a ^ b ^ c ^ d).rotate_left(16) ^ e ^ f ^ g ^ h ^ ports;
    hash.wrapping_mul(0x9e37_79b1)
}

/// The hash that takes the place of [`flow_hash`] for services with session affinity. It is the same for all flows of a
/// client.
#[inline(always)]
pub fn client_hash(source: &Address) -> u32 {
    finalize(mix_address(0, source))
}

/// Adds an address to a hash. There is no loop, because BPF code would then need a copy of the address on the stack.
#[inline(always)]
const fn mix_address(hash: u32, address: &Address) -> u32 {
    let [a, b, c, d] = *address.as_words();
    let hash = mix(mix(hash, u32::from_be(a)), u32::from_be(b));
    mix(mix(hash, u32::from_be(c)), u32::from_be(d))
}

/// Adds a word to a hash.
#[inline(always)]
const fn mix(hash: u32, word: u32) -> u32 {
    let word = word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    (hash ^ word).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
}

/// Makes every bit of the hash depend on all words.
#[inline(always)]
const fn finalize(mut hash: u32) -> u32 {
    hash ^= hash >> 16;
    hash = hash.wrapping_mul(0x85eb_ca6b);
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_in_network_order() {
        assert_eq!(ports(&[0x1f, 0x90, 0, 80]), (8080, 80));
    }

    #[test]
    fn flow_hash_depends_on_the_ports_and_client_hash_on_the_client() {
        let (client, node) = (Address::v4([192, 0, 2, 1]), Address::v4([198, 51, 100, 7]));
        assert_eq!(flow_hash(&client, &node, 0x1f90_0050, 6), flow_hash(&client, &node, 0x1f90_0050, 6));
        assert_ne!(flow_hash(&client, &node, 0x1f90_0050, 6), flow_hash(&client, &node, 0x1f91_0050, 6));
        assert_ne!(client_hash(&client), client_hash(&node));
    }

    #[test]
    fn flows_from_consecutive_ports_spread_evenly() {
        let (client, node) = (Address::v4([192, 0, 2, 1]), Address::v4([198, 51, 100, 7]));
        let mut counts = [0_u32; 8];
        for port in 0..8000 {
            counts[(flow_hash(&client, &node, (32768 + port) << 16 | 80, 6) % 251 % 8) as usize] += 1;
        }
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
    }
}
