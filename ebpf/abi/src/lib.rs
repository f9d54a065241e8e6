//! The interface between the BPF programs and the agent: names, sizes, keys and values of the maps, and the reasons for
//! drops.
//!
//! Never change a layout in place. Raise [`ABI_VERSION`] instead: the maps then get new pins, and programs of the old
//! version keep running on the old maps until the agent has replaced them. It carries the flows over field by field,
//! see [`layout`]. Only padding and unused bits may get a meaning, if 0 stands for what earlier releases do.
//!
//! Numbers are in host byte order; IP and MAC addresses are in network byte order. Padding is explicit and zero, because
//! hash maps compare keys byte by byte.
#![no_std]

macro_rules! shared {
    ($($(#[$doc:meta])* $name:ident: $size:literal { $($(#[$field_doc:meta])* $field:ident: $type:ty = $offset:literal,)* })*) => {
        $(
            $(#[$doc])*
            #[repr(C)]
            #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
            pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }

            const _: () = {
                assert!(size_of::<$name>() == $size);
                $(assert!(core::mem::offset_of!($name, $field) == $offset);)*
                // There is no implicit padding: the fields fill the struct.
                assert!($size == 0 $(+ size_of::<$type>())*);
            };

            impl $crate::layout::Described for $name {
                const NAME: &str = stringify!($name);
                const FIELDS: &[(&str, usize)] = &[$((stringify!($field), size_of::<$type>())),*];
            }

            // SAFETY: `repr(C)`, `Copy`, without implicit padding, and any bytes are a valid value.
            #[cfg(feature = "user")]
            unsafe impl aya::Pod for $name {}
        )*
    };
}

pub mod attempts;
pub mod bans;
pub mod cache;
pub mod direct_routing;
mod drop_reason;
pub mod events;
pub mod floating;
pub mod flow_table;
pub mod layout;
pub mod multicast;
pub mod notes;
mod pinned;
pub mod policies;
pub mod services;
pub mod stage;

pub use drop_reason::DropReason;
pub use overlay_packet::{Address, Mac};

/// The version of these layouts. The directory of the pinned maps is named after it.
pub const ABI_VERSION: u32 = 13 + cfg!(feature = "next-abi") as u32;

/// The names of the programs, and where each is attached.
pub mod program {
    /// tc ingress of the host end of an endpoint's veth pair.
    pub const TC_ENDPOINT: &str = "tc_endpoint";
    /// tc ingress of the underlay device.
    pub const TC_UNDERLAY: &str = "tc_underlay";
    /// tc ingress of the VXLAN device.
    pub const TC_OVERLAY: &str = "tc_overlay";
    /// tc egress of the underlay device.
    pub const TC_GUARD: &str = "tc_guard";
    /// tc egress of a VPN that leads to peers.
    pub const TC_VPN_GUARD: &str = "tc_vpn_guard";
    /// tc egress of the VXLAN device.
    pub const TC_HOST: &str = "tc_host";
    /// tc ingress of the loopback device, and of the host's other devices with an address.
    pub const TC_CLIENT: &str = "tc_client";
    /// tc ingress of devices without Ethernet headers, before `tc_client`.
    pub const TC_ETHERNET: &str = "tc_ethernet";
    /// tc ingress of the gateway device.
    pub const TC_GATEWAY: &str = "tc_gateway";
    /// tc ingress of the host end of a guarded container's veth pair on a bridge.
    pub const TC_BRIDGE_OUT: &str = "tc_bridge_out";
    /// tc egress of the same device.
    pub const TC_BRIDGE_IN: &str = "tc_bridge_in";
    /// XDP on the underlay device.
    pub const XDP_ENTRY: &str = "xdp_entry";
    /// In the map [`crate::map::XDP_SLOT`].
    pub const XDP_UNDERLAY: &str = "xdp_underlay";
    /// Attached nowhere. The agent runs it on a [`crate::services::CarriedFlow`], and it returns 1 if it has stored or found the flow.
    pub const CARRY_FLOW: &str = "carry_flow";
    /// Attached nowhere. The agent runs it on a [`crate::policies::OpenConnection`].
    pub const ADOPT_FLOW: &str = "adopt_flow";
    /// Attached nowhere. The agent runs it on a frame, and it returns 1 if the underlay device has received a copy.
    pub const SEND_PROBE: &str = "send_probe";
    /// The tracepoints `xdp_exception` and `xdp_redirect_err`.
    pub const XDP_PACKET_LOST: &str = "xdp_packet_lost";
    /// The tracepoint `xdp_devmap_xmit`.
    pub const XDP_BATCH_SENT: &str = "xdp_batch_sent";
}

/// Names and full sizes of the maps. Each name's comment says what the map's keys and values are.
pub mod map {
    use crate::pinned::pinned_maps;
    pub use crate::pinned::{Group, Pinned};
    pub use crate::services::map::*;
    use crate::{cache, floating, multicast, policies, services};

    pinned_maps! {
        /// Array of one [`crate::Node`]. An underlay index of 0 means that the node is not configured yet.
        NODE;
        /// VNI (`u32`) to [`crate::Network`].
        NETWORKS.counted(NETWORKS_SIZE);
        /// [`crate::FdbKey`] to [`crate::Destination`].
        FDB.grows(Group::Endpoints, FDB_SIZE).counted(FDB_SIZE);
        /// [`crate::NeighbourKey`] to [`crate::Neighbour`].
        NEIGHBOURS.grows(Group::Endpoints, NEIGHBOURS_SIZE).counted(NEIGHBOURS_SIZE);
        /// [`crate::VtepKey`] to [`crate::Vtep`].
        VTEPS.counted(VTEPS_SIZE);
        /// Index of an endpoint's host device (`u32`) to [`crate::LocalEndpoint`].
        ENDPOINTS.counted(ENDPOINTS_SIZE);
        /// [`crate::VtepKey`] to [`crate::Echoes`].
        ECHOES;
        /// Per-CPU array, indexed by [`crate::DropReason`]: number of dropped packets (`u64`).
        DROPS;
        /// Array of [`crate::layout::Field`]. No program reads it.
        LAYOUT;
    }

    /// Per-CPU array of one [`crate::XdpSent`]. It is not pinned.
    pub const XDP_SENT: &str = "XDP_SENT";
    /// [`crate::FdbKey`] to the time (`u64`) until which SYNs for this local endpoint are dropped. It is not pinned.
    pub const HOLDS: &str = "HOLDS";
    /// Trie from the index of an endpoint's host device to the id (`u32`) of its network namespace, unless that is the host's. It is
    /// not pinned.
    pub const NAMESPACES: &str = "NAMESPACES";
    /// Trie of the indexes of the host's bridges that have an address. Its values (`u32`) mean nothing. It is not pinned.
    pub const BRIDGES: &str = "BRIDGES";
    /// Array of one [`crate::Tunnel`]. It is not pinned.
    pub const TUNNEL: &str = "TUNNEL";
    /// The [number](overlay_packet::translation::number) of a peer (`u32`) to [`crate::Translation`]. It is not pinned.
    pub const TRANSLATIONS: &str = "TRANSLATIONS";
    /// Array of one program: the one that `xdp_entry` jumps to. It is pinned beside the links.
    pub const XDP_SLOT: &str = "XDP_SLOT";
    /// Array of one `u64`: a digest of the programs and of the pinned maps that they use. No program reads it, and it is not pinned.
    pub const STAMP: &str = "STAMP";

    const LISTS: [&[Pinned]; 8] = [
        PINNED,
        services::map::PINNED,
        policies::map::PINNED,
        floating::map::PINNED,
        multicast::map::PINNED,
        cache::map::PINNED,
        crate::bans::map::PINNED,
        crate::direct_routing::map::PINNED,
    ];

    /// The names of all pinned maps.
    pub const ALL: [&str; crate::pinned::count(&LISTS)] = crate::pinned::names(&LISTS);

    /// All pinned maps.
    pub fn pinned() -> impl Iterator<Item = &'static Pinned> {
        LISTS.into_iter().flatten()
    }

    /// Networks that have an endpoint on this node.
    pub const NETWORKS_SIZE: u32 = 8192;
    /// Endpoints, on any node, of those networks.
    pub const FDB_SIZE: u32 = 131_072;
    /// IP addresses of those endpoints, in both families.
    pub const NEIGHBOURS_SIZE: u32 = 2 * FDB_SIZE;
    /// Peers.
    pub const VTEPS_SIZE: u32 = 16_384;
    /// Peers that get translated packets.
    pub const TRANSLATIONS_SIZE: u32 = 4096;
    /// Endpoints on this node.
    pub const ENDPOINTS_SIZE: u32 = 8192;
    /// Fields of the structs that are carried over.
    pub const LAYOUT_SIZE: u32 = 256;
    /// Drop reasons. There are fewer, so that a new one does not change the map.
    pub const DROPS_SIZE: u32 = 128;
}

/// The mark of a packet that the agent sends through a packet socket without a next hop. `tc_guard` has the kernel find the
/// next hop, as it does for endpoints' packets. `mark` is [`Node::mark`].
#[inline(always)]
pub const fn mark_to_route(mark: u32) -> u32 {
    mark ^ 1 << 31
}

/// The mark of a packet that the VXLAN device sends into the tunnel. A routing rule leads it there, and no other device lets it
/// out. `mark` is [`Node::mark`].
#[inline(always)]
pub const fn mark_for_tunnel(mark: u32) -> u32 {
    mark ^ 1 << 7
}

/// The mark of the copy of an endpoint's segment that `tc_guard` turns into a probe of direct routing. `mark` is [`Node::mark`].
#[inline(always)]
pub const fn mark_to_probe(mark: u32) -> u32 {
    mark ^ 1 << 30
}

/// The MAC address of a network's gateway. Its lower 24 bits are the VNI.
#[inline(always)]
pub const fn gateway_mac(vni: u32) -> Mac {
    let [_, high, middle, low] = vni.to_be_bytes();
    [0x02, 0x6f, 0x76, high, middle, low]
}

/// The VNI of the network whose gateway has this MAC address.
#[inline(always)]
pub const fn vni_of_gateway(mac: Mac) -> Option<u32> {
    match mac {
        [0x02, 0x6f, 0x76, high, middle, low] => Some(u32::from_be_bytes([0, high, middle, low])),
        _ => None,
    }
}

/// The source MAC address of a client's packet whose replies must return through the node that sends it.
#[inline(always)]
pub const fn ingress_mac(vni: u32) -> Mac {
    let [_, high, middle, low] = vni.to_be_bytes();
    [0x02, 0x6f, 0x78, high, middle, low]
}

/// The ports of the gateway that the agent's gateway host serves. A packet to any other port of the gateway is dropped.
pub mod gateway_port {
    /// DNS, over UDP and TCP.
    pub const DNS: u16 = 53;
    /// DNS, for queries that a container sent to Docker's resolver. That resolver knows further names.
    pub const DOCKER_DNS: u16 = 5311;
    /// The first of the ports from which the gateway itself connects to endpoints.
    pub const FIRST_CLIENT: u16 = 49_152;
}

/// Bits of [`LocalEndpoint::flags`].
pub mod endpoint_flag {
    /// The endpoint forwards packets for others. Its source IP addresses are not checked.
    pub const FORWARDS: u8 = 1;
    /// The endpoint's interface is in the host's own namespace. The host may forward what it gets there.
    pub const OF_HOST: u8 = 2;
}

/// The priority that the host's firewall gives to a reply between two of its processes if the client's port is published.
/// `tc_client` lets such a packet pass. Any number that no traffic class has would do.
pub const OWN_REPLY_PRIORITY: u32 = 0x6f76_6f76;
/// The priority of a new client's packet while the host's firewall judges it.
pub const SCREENED_PRIORITY: u32 = 0x6f76_6f77;

/// In place of a device's index: the endpoint is held, and has no container at the moment. The kernel drops what is sent there.
pub const NO_DEVICE: u32 = i32::MAX as u32;

/// The first byte of the source MAC address, if the host's NAT is to keep the packet's source port although that is published.
pub const KEEPS_PORT: u8 = 0x06;

/// The MAC address of the VXLAN device.
pub const HOST_MAC: Mac = [0x02, 0x6f, 0x77, 0, 0, 1];

/// The addresses under which the host sees its own endpoints. They end with the index of the endpoint's host device, so
/// endpoints with the same overlay address differ, and nobody has to remember which address belongs to whom.
pub mod node_local {
    use super::Address;

    /// The first byte of the IPv4 addresses, 240.0.0.0/8. This part of the reserved range is on no other network.
    pub const V4_PREFIX: u8 = 240;
    /// The first of the IPv6 addresses, fd6f:7665:726c:6179::/96.
    pub const V6_PREFIX: Address = Address(*b"\xfdoverlay\0\0\0\0\0\0\0\0");
    /// The addresses that end with this number or a higher one are not those of devices, but of [`crate::floating::EgressClient`]s.
    pub const FIRST_EGRESS_CLIENT: u32 = 1 << 23;

    /// The address of the endpoint behind a host device. `None` if the device's index does not fit into an IPv4 address.
    #[inline(always)]
    pub const fn address(ifindex: u32, v4: bool) -> Option<Address> {
        let [first, a, b, c] = ifindex.to_be_bytes();
        match (v4, first) {
            (true, 0) => Some(Address::v4([V4_PREFIX, a, b, c])),
            (true, _) => None,
            (false, _) => {
                let [d, e, f, _] = V6_PREFIX.words();
                Some(Address::from_words([d, e, f, ifindex.to_be()]))
            }
        }
    }

    /// The index of the host device that the address contains. `None` if it is no node-local address.
    #[inline(always)]
    pub fn ifindex(address: &Address) -> Option<u32> {
        let ([a, b, c, last], [d, e, f, _]) = (address.words(), V6_PREFIX.words());
        let last = u32::from_be(last);
        if address.is_v4() && last >> 24 == V4_PREFIX as u32 {
            Some(last & 0x00ff_ffff)
        } else if a == d && b == e && c == f {
            Some(last)
        } else {
            None
        }
    }
}

shared! {
    /// Idle timeouts of flows, in seconds.
    Idle: 24 {
        /// TCP after a SYN.
        syn: u32 = 0,
        /// TCP, established or half-closed.
        established: u32 = 4,
        /// TCP after the FINs of both ends, or after one without an answer.
        fin: u32 = 8,
        /// TCP after a reset.
        rst: u32 = 12,
        /// Other protocols, after one packet.
        single: u32 = 16,
        /// Other protocols, after more packets.
        stream: u32 = 20,
    }

    /// This node.
    Node: 80 {
        /// Index of the underlay device; 0 means that the node is not configured.
        underlay_ifindex: u32 = 0,
        /// The mark by which `tc_guard` recognizes the data path's own packets.
        mark: u32 = 4,
        /// The address of this node's VTEP.
        vtep: Address = 8,
        /// The UDP port for VXLAN.
        data_port: u16 = 24,
        /// The bits of [`services::node_flag`].
        flags: u16 = 26,
        /// Index of the VXLAN device, or 0.
        vxlan_ifindex: u32 = 28,
        /// Idle timeouts of flows.
        idle: Idle = 32,
        /// Index of the gateway device, or 0.
        gateway_ifindex: u32 = 56,
        /// 1 if XDP sends with `XDP_TX`, 0 if it sends with `bpf_redirect`.
        xdp_tx: u16 = 60,
        /// 1 if IPsec protects packets to peers: then the kernel must send and receive VXLAN.
        ipsec: u16 = 62,
        /// Indices of further devices that lead to peers; the rest is 0.
        uplinks: [u32; 4] = 64,
    }

    /// A network.
    Network: 36 {
        /// The gateway's IPv4 address, or [`Address::NONE`].
        gateway4: Address = 0,
        /// The gateway's IPv6 address, or [`Address::NONE`].
        gateway6: Address = 16,
        /// The MTU of its endpoints, in bytes.
        mtu: u16 = 32,
        /// 1 for an internal network, whose endpoints cannot reach the outside.
        internal: u8 = 34,
        /// 1 if its endpoints may ask the cloud's metadata service.
        metadata: u8 = 35,
    }

    /// A MAC address in a network: the key of the forwarding database (FDB).
    FdbKey: 12 {
        /// The network's VNI.
        vni: u32 = 0,
        /// The endpoint's MAC address.
        mac: Mac = 4,
        /// Zero.
        padding: [u8; 2] = 10,
    }

    /// An IP address in a network.
    NeighbourKey: 20 {
        /// The network's VNI.
        vni: u32 = 0,
        /// The IP address.
        address: Address = 4,
    }

    /// The MAC address that belongs to an IP address.
    Neighbour: 8 {
        /// The MAC address.
        mac: Mac = 0,
        /// Zero.
        padding: [u8; 2] = 6,
    }

    /// The address of a VTEP.
    VtepKey: 16 {
        /// The address.
        address: Address = 0,
    }

    /// A peer.
    Vtep: 8 {
        /// The largest inner IP packet that fits the path to this peer, in bytes.
        mtu: u16 = 0,
        /// 1 if both nodes may probe for [direct routing](direct_routing).
        may_route_directly: u8 = 2,
        /// Zero.
        padding: u8 = 3,
        /// The index of the VPN that the host's routes choose for this peer, or 0.
        vpn: u32 = 4,
    }

    /// An endpoint on this node, and the addresses that it may send from.
    LocalEndpoint: 44 {
        /// The VNI of its network.
        vni: u32 = 0,
        /// Its MAC address.
        mac: Mac = 4,
        /// The bits of [`endpoint_flag`].
        flags: u8 = 10,
        /// 1 if it is a service's backend.
        serves: u8 = 11,
        /// Its IPv4 address, or [`Address::NONE`].
        ip4: Address = 12,
        /// Its IPv6 address, or [`Address::NONE`].
        ip6: Address = 28,
    }
}

#[cfg(not(feature = "next-abi"))]
shared! {
    /// The place of an endpoint: a device of this node, or a peer.
    Destination: 24 {
        /// Index of its host device if it is on this node, else 0.
        ifindex: u32 = 0,
        /// The VTEP of its node if it is on a peer, else [`Address::NONE`].
        vtep: Address = 4,
        /// 1 if it is on a peer and forwards packets for others. Its source IP addresses are then not checked.
        forward: u8 = 20,
        /// Zero.
        padding: [u8; 3] = 21,
    }
}

shared! {
    /// What the echoes of one peer have shown about the path. Times are in nanoseconds.
    Echoes: 48 {
        /// The number of replies to probes, see [`overlay_packet::echo::is_probe`].
        replies: u64 = 0,
        /// The round trip of the latest one.
        round_trip: u64 = 8,
        /// When the peer's latest request arrived, since the host's boot.
        last_request: u64 = 16,
        /// The number of replies to [probes in clear](overlay_packet::echo::IN_CLEAR). They are not among `replies`.
        replies_in_clear: u64 = 24,
        /// The id of the latest request that the peer has replied to, or 0.
        answered: u64 = 32,
        /// The same for direct requests, see [`overlay_packet::echo`].
        answered_directly: u64 = 40,
    }

    /// The WireGuard device of an encrypted cluster. [`Node::flags`] decide whether it is used.
    Tunnel: 24 {
        /// Its index, or 0.
        ifindex: u32 = 0,
        /// This node's address inside of it. It differs from [`Node::vtep`] if a router translates that.
        address: Address = 4,
        /// The port of the gossip protocol.
        gossip_port: u16 = 20,
        /// The port of the manager API.
        api_port: u16 = 22,
    }

    /// A peer from which the tunnel takes [translated](overlay_packet::translation) packets.
    Translation: 20 {
        /// The address of its VTEP.
        vtep: Address = 0,
        /// 1 if the agent's latest echo request to the peer has asked for translated packets. The programs write this field and the
        /// next.
        is_wanted: u16 = 16,
        /// 1 if its latest echo has offered to take such packets, too.
        is_offered: u16 = 18,
    }

    /// What XDP has sent on one CPU.
    XdpSent: 24 {
        /// Packets that the program has handed to a device.
        packets: u64 = 0,
        /// The part of them that lost nothing or is in `lost`.
        settled: u64 = 8,
        /// Packets that the device has refused.
        lost: u64 = 16,
    }
}

#[cfg(feature = "next-abi")]
shared! {
    /// A destination as a later release might lay it out, for the test of upgrades. Every field has moved.
    Destination: 28 {
        /// A value that no program of the present layout takes for an interface.
        added: u32 = 0,
        /// Index of its host device if it is on this node, else 0.
        ifindex: u32 = 4,
        /// The VTEP of its node if it is on a peer, else [`Address::NONE`].
        vtep: Address = 8,
        /// 1 if it is on a peer and forwards packets for others. Its source IP addresses are then not checked.
        forward: u8 = 24,
        /// Zero.
        padding: [u8; 3] = 25,
    }
}

impl Destination {
    /// An endpoint on this node, behind this device.
    #[inline(always)]
    pub const fn local(ifindex: u32) -> Self {
        Self::new(ifindex, Address::NONE, false)
    }

    /// An endpoint on the peer with this VTEP. `forward` disables the check of its source IP addresses.
    #[inline(always)]
    pub const fn remote(vtep: Address, forward: bool) -> Self {
        Self::new(0, vtep, forward)
    }

    #[inline(always)]
    const fn new(ifindex: u32, vtep: Address, forward: bool) -> Self {
        Self {
            #[cfg(feature = "next-abi")]
            added: u32::MAX,
            ifindex,
            vtep,
            forward: forward as u8,
            padding: [0; 3],
        }
    }
}

impl FdbKey {
    /// The key of an endpoint.
    #[inline(always)]
    pub const fn new(vni: u32, mac: Mac) -> Self {
        Self { vni, mac, padding: [0; 2] }
    }
}

impl NeighbourKey {
    /// The key of an IP address.
    #[inline(always)]
    pub const fn new(vni: u32, address: Address) -> Self {
        Self { vni, address }
    }
}

impl Node {
    /// Whether all VXLAN goes into the tunnel.
    #[inline(always)]
    pub const fn sends_into_tunnel(&self) -> bool {
        self.flags & services::node_flag::TUNNEL_SENDS != 0
    }

    /// Whether VXLAN is accepted only from the tunnel.
    #[inline(always)]
    pub const fn refuses_clear(&self) -> bool {
        self.flags & services::node_flag::TUNNEL_ONLY != 0
    }

    /// Whether the node has the setting for [direct routing](direct_routing).
    #[inline(always)]
    pub const fn routes_directly(&self) -> bool {
        self.flags & services::node_flag::DIRECT_ROUTING != 0
    }

    /// Whether the device with this index leads to peers.
    #[inline(always)]
    pub fn is_uplink(&self, ifindex: u32) -> bool {
        let [a, b, c, d] = self.uplinks;
        ifindex == self.underlay_ifindex || ifindex == a || ifindex == b || ifindex == c || ifindex == d
    }
}
