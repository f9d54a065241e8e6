//! Reading and changing the packet that a program handles. Nothing here knows of maps, flows or services.
//!
//! | module | does |
//! |---|---|
//! | `skb` | reads, writes and redirects a packet in tc |
//! | `xdp` | reads and writes a packet in XDP |
//! | `context` | holds what a tc program knows of its packet |
//! | `headers` | reads, changes and writes back the Ethernet and IP headers |
//! | `transport` | finds and reads the TCP or UDP header |
//! | `extension` | follows IPv6 extension headers |
//! | `icmp_error` | reads and changes the packet that an ICMP error quotes |
//! | `rewrite` | changes an address and a port (NAT) |
//! | `address` | changes an address, whatever the packet carries |
//! | `family` | turns IPv6 into IPv4, and back |
//! | `global` | passes the results of functions that the kernel verifies only once |
//! | `checksum` | updates checksums through the kernel |
//! | `mss` | clamps TCP's maximum segment size |
//! | `outer` | writes the outer headers of VXLAN |
//! | `summary` | reads the headers that an event tells of |

pub mod address;
pub mod checksum;
pub mod context;
pub mod extension;
pub mod family;
pub mod global;
pub mod headers;
pub mod icmp_error;
pub mod mss;
pub mod outer;
pub mod rewrite;
pub mod skb;
pub mod summary;
pub mod transport;
pub mod xdp;
