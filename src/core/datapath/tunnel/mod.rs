//! The tunnel of an encrypted cluster: one WireGuard device on each node, with all other nodes as its peers.
//!
//! VXLAN goes through it with the addresses that it has in clear, so no table and no flow changes when encryption is turned on or
//! off. A peer may send VXLAN only from its node's address, which therefore proves the sender.
//!
//! | module | decides |
//! |---|---|
//! | `peers` | which peers the device has, and where their packets go |
//! | `numbers` | from which addresses a peer may send TCP without VXLAN |
//! | `endpoints` | at which addresses a peer may be |
//! | `shortcuts` | whether a peer is reached through a private network |
//! | `lockout` | when a node replaces its key, because its handshakes are taken for replays |
//! | [`uapi`] | the text with which a WireGuard in user space is configured |

mod endpoints;
mod lockout;
mod numbers;
mod peers;
mod shortcuts;
#[cfg(test)]
mod tests;
pub mod uapi;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;

pub use self::endpoints::{is_of_use_elsewhere, may_be_behind_router, public_address};
pub use self::lockout::{Access, Contacts, Lockout};
pub use self::numbers::{number, prefix, translating};
pub use self::peers::Peers;
pub use self::shortcuts::{Shortcuts, TRIAL, shortcuts};
use overlay_api::model::{NodeId, TunnelKey, UnderlayFamily};

use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// The address of a device that needs none. It is link-local, because Calico would take any other for the node's own. No host
/// gives itself an address in 169.254.255.0/24 (RFC 3927, section 2.1).
pub const UNUSED_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 255, 241));

/// WireGuard uses the keys of a handshake for this long.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);

/// A private key of WireGuard. `Debug` does not print it.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SecretKey(pub [u8; 32]);

impl SecretKey {
    /// Makes a key of random bytes, with the bits that WireGuard would change (RFC 7748, section 5).
    pub const fn new(mut random: [u8; 32]) -> Self {
        random[0] &= 0xf8;
        random[31] = random[31] & 0x7f | 0x40;
        Self(random)
    }
}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretKey(…)")
    }
}

/// The state of a WireGuard device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    /// Its private key.
    pub secret: Option<SecretKey>,
    /// Its port, UDP.
    pub port: u16,
    /// Its peers.
    pub peers: BTreeMap<TunnelKey, Peer>,
}

/// The state of a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// The addresses that it has inside of the tunnel.
    pub allowed: Vec<IpNet>,
    /// Where its packets go. WireGuard changes this to where its latest packet came from.
    pub endpoint: Option<SocketAddr>,
    /// After how many idle seconds it gets an empty packet; 0 for never.
    pub keepalive: u16,
    /// The time of the latest handshake, since the Unix epoch.
    pub handshake: Option<Duration>,
    /// The bytes that it has sent.
    pub received: u64,
    /// The bytes that were sent to it.
    pub sent: u64,
}

impl Peer {
    /// Whether a handshake has succeeded whose keys are still in use. `now` is since the Unix epoch.
    pub fn has_session(&self, now: Duration) -> bool {
        self.handshake.is_some_and(|handshake| now.saturating_sub(handshake) < SESSION_LIFETIME)
    }
}

/// One change of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Sets its private key.
    SetSecret(SecretKey),
    /// Sets its port.
    SetPort(u16),
    /// Adds or changes a peer.
    PutPeer {
        /// The peer's key.
        key: TunnelKey,
        /// Its address inside of the tunnel.
        allowed: IpAddr,
        /// Whether it may also send from the [`prefix`] of that address.
        has_prefix: bool,
        /// Its new endpoint, if that changes.
        endpoint: Option<SocketAddr>,
        /// After how many idle seconds it gets an empty packet; 0 for never.
        keepalive: u16,
    },
    /// Removes a peer, and ends its session.
    RemovePeer(TunnelKey),
}

/// All addresses from which the peer of a [`Step::PutPeer`] may send.
pub fn allowed_addresses(allowed: IpAddr, has_prefix: bool) -> Vec<IpNet> {
    [allowed.into()].into_iter().chain(has_prefix.then(|| prefix(allowed))).collect()
}

/// The MTU of a tunnel over an underlay with this MTU. WireGuard pads packets to a multiple of 16 bytes, up to the sender's
/// MTU. With such a multiple, a larger node's padding does not exceed a smaller node's card.
pub const fn mtu(underlay: u16, family: UnderlayFamily) -> u16 {
    const IPV6_MIN_MTU: u16 = 1280;
    match (family, underlay.saturating_sub(overhead(family)) & !15) {
        (UnderlayFamily::V6, ..IPV6_MIN_MTU) => IPV6_MIN_MTU,
        (_, mtu) => mtu,
    }
}

/// The bytes that the tunnel adds to a packet: the headers of IP, UDP and WireGuard, and the authentication tag.
pub const fn overhead(family: UnderlayFamily) -> u16 {
    let ip = match family {
        UnderlayFamily::V4 => 20,
        UnderlayFamily::V6 => 40,
    };
    ip + 8 + 16 + 16
}

/// The address of a node's device. Behind NAT, that is the node's own. Others get one that no node has, because the kernel's check of
/// source addresses lets nothing pass on a device without an IPv4 address, not even in its loose mode.
pub fn device_address(node: &Node) -> Option<IpAddr> {
    match node.nat() {
        Some(_) => Some(node.addr),
        None => node.addr.is_ipv4().then_some(UNUSED_ADDRESS),
    }
}

/// The other nodes with which the node `me` has no session, by their host names.
pub fn without_session(intent: &Intent, me: NodeId, device: &Device, now: Duration) -> Vec<String> {
    let others = intent.nodes.values().filter(|node| node.id != me);
    let lacking = others.filter(|node| {
        let peer = node.tunnel.as_ref().and_then(|tunnel| device.peers.get(&tunnel.key));
        !peer.is_some_and(|peer| peer.has_session(now))
    });
    let mut hostnames: Vec<String> = lacking.map(|node| node.hostname.clone()).collect();
    hostnames.sort_unstable();
    hostnames
}
