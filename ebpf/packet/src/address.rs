//! IPv4 and IPv6 addresses in one type.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An IP address in network byte order: the 16 bytes of IPv6, or an IPv4 address as `::ffff:a.b.c.d` (RFC 4291, section
/// 2.5.5.2). All zero means that there is no address.
///
/// The alignment lets BPF code handle an address by 32-bit words, and not byte by byte.
#[repr(C, align(4))]
#[derive(Clone, Copy, Debug, Default)]
pub struct Address(pub [u8; 16]);

impl PartialEq for Address {
    #[inline(always)]
    fn eq(&self, other: &Self) -> bool {
        // For a comparison of arrays, the compiler would call a function that compares single bytes.
        let ([a, b, c, d], [e, f, g, h]) = (self.as_words(), other.as_words());
        a == e && b == f && c == g && d == h
    }
}

impl Eq for Address {}

impl Address {
    /// No address. It has the same bytes as IPv6's unspecified address.
    pub const NONE: Self = Self([0; 16]);

    /// Creates an IPv4 address from its four bytes.
    #[inline(always)]
    pub const fn v4(bytes: [u8; 4]) -> Self {
        let [a, b, c, d] = bytes;
        Self([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, a, b, c, d])
    }

    /// The four bytes of an IPv4 address. They mean nothing for IPv6.
    #[inline(always)]
    pub const fn v4_octets(self) -> [u8; 4] {
        [self.0[12], self.0[13], self.0[14], self.0[15]]
    }

    /// The address as four 32-bit words, as the CPU reads them. The kernel's structs have IPv6 addresses in this form.
    #[inline(always)]
    pub const fn words(self) -> [u32; 4] {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = self.0;
        [
            u32::from_ne_bytes([a, b, c, d]),
            u32::from_ne_bytes([e, f, g, h]),
            u32::from_ne_bytes([i, j, k, l]),
            u32::from_ne_bytes([m, n, o, p]),
        ]
    }

    /// Whether it is an IPv4 address.
    #[inline(always)]
    pub fn is_v4(&self) -> bool {
        let [first, second, third, _] = self.as_words();
        *first == 0 && *second == 0 && *third == 0xffff_u32.to_be()
    }

    /// A view of the address as four 32-bit words, as the CPU reads them.
    #[inline(always)]
    pub const fn as_words(&self) -> &[u32; 4] {
        // SAFETY: both types have 16 bytes, the address is aligned for words, and any bytes are a valid value.
        unsafe { &*core::ptr::from_ref(self).cast() }
    }

    /// Creates an address from four 32-bit words, as the CPU reads them.
    #[inline(always)]
    pub const fn from_words(words: [u32; 4]) -> Self {
        // SAFETY: both types have 16 bytes, and any bytes are a valid value.
        unsafe { core::mem::transmute(words) }
    }

    /// Creates an IPv4 address from its four bytes as one word, as the CPU reads it.
    #[inline(always)]
    pub const fn from_v4_word(word: u32) -> Self {
        Self::from_words([0, 0, 0xffff_u32.to_be(), word])
    }

    /// A view of the address as eight 16-bit words, as the CPU reads them.
    #[inline(always)]
    pub(crate) const fn as_half_words(&self) -> &[u16; 8] {
        // SAFETY: as in `as_words`.
        unsafe { &*core::ptr::from_ref(self).cast() }
    }

    /// Copies the address word by word. Where the source and the destination may overlap in memory, the compiler would
    /// otherwise call a function that copies byte by byte.
    #[inline(always)]
    pub const fn copy_by_words(&self) -> Self {
        let [a, b, c, d] = *self.as_words();
        Self::from_words([a, b, c, d])
    }

    /// Whether it is [`Self::NONE`].
    #[inline(always)]
    pub fn is_none(&self) -> bool {
        *self == Self::NONE
    }

    /// Whether it is an IPv6 link-local address, fe80::/10 (RFC 4291, section 2.5.6).
    #[inline(always)]
    pub const fn is_link_local6(&self) -> bool {
        self.0[0] == 0xfe && self.0[1] & 0xc0 == 0x80
    }

    /// The MAC address from which a link-local address derives, if it does (RFC 4291, appendix A).
    #[inline(always)]
    pub const fn link_local_mac(&self) -> Option<crate::Mac> {
        match self.0 {
            [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a, b, c, 0xff, 0xfe, d, e, f] => Some([a ^ 0x02, b, c, d, e, f]),
            _ => None,
        }
    }

    /// Whether it is a group that never leaves its link, and that switches give to everybody (RFC 4541, sections 2.1.2 and 3).
    #[inline(always)]
    pub fn is_group_of_link(&self) -> bool {
        if self.is_v4() {
            matches!(self.v4_octets(), [224, 0, 0, _])
        } else {
            matches!(self.0, [0xff, 0x02, ..])
        }
    }

    /// The address by which a host's processes reach their own host.
    #[inline(always)]
    pub const fn loopback(v4: bool) -> Self {
        if v4 { Self::v4([127, 0, 0, 1]) } else { Self([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]) }
    }

    /// Whether it is [`Self::loopback`].
    #[inline(always)]
    pub fn is_loopback(&self) -> bool {
        *self == Self::loopback(true) || *self == Self::loopback(false)
    }

    /// Whether no router may forward a packet to it, because it is unspecified, loopback, or IPv6 link-local (RFC 1122,
    /// section 3.2.1.3; RFC 4291, section 2.5). An [alias](crate::nat64::alias) means nothing outside of its node either.
    #[inline(always)]
    pub fn is_never_forwarded(&self) -> bool {
        if self.is_v4() {
            return matches!(self.0[12], 0 | 127 | 248..=251);
        }
        let [a, b, c, d] = *self.as_words();
        self.is_link_local6() || (a == 0 && b == 0 && c == 0 && u32::from_be(d) <= 1)
    }

    /// Whether it is a multicast address, or in IPv4's reserved range 240.0.0.0/4, which ends with the broadcast
    /// address. 241.0.0.0/8 does not count: nodes behind NAT have such addresses, and their own processes ask them. Nor do
    /// the [aliases](crate::nat64::alias) of IPv6 clients.
    #[inline(always)]
    pub fn is_multicast_or_broadcast(&self) -> bool {
        if self.is_v4() {
            self.0[12] >= 224 && !matches!(self.0[12], 241 | 248..=251)
        } else {
            self.0[0] == 0xff
        }
    }
}

impl From<IpAddr> for Address {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(v4) => Self::v4(v4.octets()),
            IpAddr::V6(v6) => Self(v6.octets()),
        }
    }
}

impl From<Address> for IpAddr {
    fn from(address: Address) -> Self {
        if address.is_v4() {
            Ipv4Addr::from(address.v4_octets()).into()
        } else {
            Ipv6Addr::from(address.0).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_both_families_convert_to_ip_addr_and_back() {
        for text in ["10.1.2.3", "0.0.0.0", "fd00::1", "fe80::1"] {
            let address: IpAddr = text.parse().unwrap();
            assert_eq!(IpAddr::from(Address::from(address)), address, "{text}");
        }
    }

    #[test]
    fn all_zero_means_no_address_except_in_ipv4() {
        assert!(Address::NONE.is_none());
        assert!(!Address::v4([0; 4]).is_none());
    }

    #[test]
    fn multicast_broadcast_and_link_local_addresses_are_recognized() {
        let kinds = |text: &str| {
            let address = Address::from(text.parse::<IpAddr>().unwrap());
            (address.is_multicast_or_broadcast(), address.is_link_local6())
        };
        assert_eq!(kinds("224.0.0.1"), (true, false));
        assert_eq!(kinds("255.255.255.255"), (true, false));
        assert_eq!(kinds("223.255.255.255"), (false, false));
        assert_eq!(kinds("241.0.7.1"), (false, false));
        assert_eq!(kinds("ff02::1"), (true, false));
        assert_eq!(kinds("febf::1"), (false, true));
        assert_eq!(kinds("fec0::1"), (false, false));
    }

    #[test]
    fn addresses_that_no_router_forwards_to_are_recognized() {
        let is_never_forwarded =
            |text: &str| Address::from(text.parse::<IpAddr>().unwrap()).is_never_forwarded();
        for address in ["0.1.2.3", "127.0.0.1", "127.9.9.9", "::", "::1", "fe80::1"] {
            assert!(is_never_forwarded(address), "{address}");
        }
        for address in ["1.0.0.1", "128.0.0.1", "169.254.169.254", "::2", "1::1", "fd00::1"] {
            assert!(!is_never_forwarded(address), "{address}");
        }
    }
}
