//! The Internet checksum (RFC 1071) and its incremental update (RFC 1624).
//!
//! To compute a checksum, [`add`] all bytes to a running sum, and then [`finish`] it.

/// Adds big-endian 16-bit words to a running sum. An odd last byte counts as the high half of a word.
///
/// It is never inlined, because the compiler would unroll the loop and hold a whole frame in registers. The stack of a
/// BPF program is too small to spill them.
#[inline(never)]
pub fn add(mut sum: u32, bytes: &[u8]) -> u32 {
    let (words, odd) = bytes.as_chunks();
    for word in words {
        sum += u32::from(u16::from_be_bytes(*word));
    }
    sum + odd.first().map_or(0, |high| u32::from(*high) << u8::BITS)
}

/// Folds a running sum to 16 bits. The sum over data with a valid checksum is then 0xffff.
#[inline(always)]
pub const fn fold(mut sum: u32) -> u16 {
    sum = (sum & 0xffff) + (sum >> 16);
    sum = (sum & 0xffff) + (sum >> 16);
    sum as u16
}

/// The checksum for a running sum.
#[inline(always)]
pub const fn finish(sum: u32) -> u16 {
    !fold(sum)
}

/// Updates a checksum for one 16-bit word that has changed in the data (RFC 1624, equation 3). Either all three numbers
/// are in host byte order, or all are as the CPU reads them.
#[inline(always)]
pub const fn update(checksum: u16, old: u16, new: u16) -> u16 {
    !fold(!checksum as u32 + !old as u32 + new as u32)
}

/// The difference between the sums of four 32-bit words and of the four that replace them. [`apply_difference`] updates
/// a checksum with it. The words and the checksum are as the CPU reads them, which is correct in either byte order (RFC
/// 1071, section 2).
#[inline(always)]
pub const fn difference(old: [u32; 4], new: [u32; 4]) -> u64 {
    let ([a, b, c, d], [e, f, g, h]) = (old, new);
    (!a as u64 + e as u64) + (!b as u64 + f as u64) + (!c as u64 + g as u64) + (!d as u64 + h as u64)
}

/// Updates a checksum for a change of the data, given as a [`difference`]. A few differences may be added up and
/// applied at once.
#[inline(always)]
pub const fn apply_difference(checksum: u16, difference: u64) -> u16 {
    let sum = !checksum as u64 + difference;
    let sum = (sum & 0xffff) + (sum >> 16 & 0xffff) + (sum >> 32);
    !fold(sum as u32)
}

/// The running sum of IPv6's pseudo-header (RFC 8200, section 8.1).
#[inline(always)]
pub fn pseudo_header6(source: &[u8; 16], destination: &[u8; 16], length: u16, protocol: u8) -> u32 {
    u32::from(length) + u32::from(protocol) + sum_of_address(source) + sum_of_address(destination)
}

/// Without a loop, which costs a BPF program's verifier more. Not inlined, for the same reason as [`add`].
#[inline(never)]
fn sum_of_address(address: &[u8; 16]) -> u32 {
    address.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    // RFC 1071, section 3.
    const EXAMPLE: [u8; 8] = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];

    #[test]
    fn the_sum_of_the_rfcs_example_is_correct() {
        assert_eq!(fold(add(0, &EXAMPLE)), 0xddf2);
        assert_eq!(add(0, &[0xab]), 0xab00);
    }

    #[test]
    fn an_update_equals_a_recomputation() {
        for (old, new) in [(0x0001, 0xffff), (0xf203, 0), (0xf4f5, 0xf4f5), (0xf6f7, 0x1234)] {
            let mut changed = EXAMPLE;
            for word in changed.chunks_mut(2) {
                if word == u16::to_be_bytes(old) {
                    word.copy_from_slice(&u16::to_be_bytes(new));
                }
            }
            assert_eq!(
                update(finish(add(0, &EXAMPLE)), old, new),
                finish(add(0, &changed)),
                "{old:x} {new:x}"
            );
        }
    }

    #[test]
    fn a_difference_equals_a_recomputation() {
        let (before, after) = ([1, 2, 3, 0xffff_fffe], [0xffff_ffff, 0, 7, 0x1234_5678]);
        let sum = |words: [u32; 4], rest: &[u8]| {
            let words = words.iter().fold(0, |sum, word| add(sum, &word.to_be_bytes()));
            finish(add(words, rest))
        };
        for rest in [&EXAMPLE[..], &[], &[0xff; 6]] {
            let checksum = apply_difference(sum(before, rest), difference(before, after));
            assert_eq!(checksum, sum(after, rest), "{rest:?}");
            assert_eq!(apply_difference(checksum, difference(after, before)), sum(before, rest), "{rest:?}");
        }
    }

    #[test]
    fn an_update_gives_0_where_rfc_1141_gives_0xffff() {
        // The example of RFC 1624, section 4.
        assert_eq!(update(0xdd2f, 0x5555, 0x3285), 0x0000);
    }
}
