//! ICMP (RFC 792) and ICMPv6 (RFC 4443): the messages that the data path handles.

/// The length of the header, which is the same in ICMP and ICMPv6.
pub const LEN: usize = 8;
/// The offset of the checksum.
pub const CHECKSUM_AT: usize = 2;
/// The offset of the MTU in an error about a packet that is too big. In ICMPv6, this is the lower half of a 32-bit
/// field.
pub(crate) const MTU_AT: usize = 6;

/// Types and codes of ICMP messages.
pub mod v4 {
    /// Type: echo reply, which answers a ping.
    pub const ECHO_REPLY: u8 = 0;
    /// Type: destination unreachable.
    pub const UNREACHABLE: u8 = 3;
    /// Code of [`UNREACHABLE`]: nothing listens on the port.
    pub const PORT_UNREACHABLE: u8 = 3;
    /// Code of [`UNREACHABLE`]: the packet is too big and must not be fragmented.
    pub const FRAGMENTATION_NEEDED: u8 = 4;
    /// Type: echo request, a ping.
    pub const ECHO_REQUEST: u8 = 8;
    /// Type: the time to live ran out, or fragments did not arrive in time.
    pub const TIME_EXCEEDED: u8 = 11;
    /// Type: the IP header is invalid.
    pub const PARAMETER_PROBLEM: u8 = 12;

    /// Whether a message of this type is an error, which quotes the packet that it is about.
    #[inline(always)]
    pub const fn is_error(message_type: u8) -> bool {
        matches!(message_type, UNREACHABLE | TIME_EXCEEDED | PARAMETER_PROBLEM)
    }
}

/// Types and codes of ICMPv6 messages, also those of Neighbour Discovery (RFC 4861) and of Multicast Listener Discovery
/// (RFC 2710, RFC 3810).
pub mod v6 {
    /// Type: destination unreachable.
    pub const UNREACHABLE: u8 = 1;
    /// Code of [`UNREACHABLE`]: nothing listens on the port.
    pub const PORT_UNREACHABLE: u8 = 4;
    /// Type: packet too big.
    pub const TOO_BIG: u8 = 2;
    /// Type: echo request, a ping.
    pub const ECHO_REQUEST: u8 = 128;
    /// Type: echo reply, which answers a ping.
    pub const ECHO_REPLY: u8 = 129;
    /// Type: multicast listener query.
    pub const LISTENER_QUERY: u8 = 130;
    /// Type: multicast listener done. The type between it and the query is the report of version 1.
    pub const LISTENER_DONE: u8 = 132;
    /// Type: multicast listener report of version 2.
    pub const LISTENER_REPORT_V2: u8 = 143;
    /// Type: router solicitation.
    pub const ROUTER_SOLICITATION: u8 = 133;
    /// Type: router advertisement.
    pub const ROUTER_ADVERTISEMENT: u8 = 134;
    /// Type: neighbour solicitation.
    pub const NEIGHBOUR_SOLICITATION: u8 = 135;
    /// Type: neighbour advertisement.
    pub const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    /// Type: redirect.
    pub const REDIRECT: u8 = 137;

    /// Whether a message of this type is an error, which quotes the packet that it is about (RFC 4443, section 2.1).
    #[inline(always)]
    pub const fn is_error(message_type: u8) -> bool {
        message_type < 128
    }
}
