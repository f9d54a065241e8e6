//! Services and flows, as the BPF programs know them.
//!
//! A published port or a virtual address leads to a service, the service to a Maglev table, and an entry of that table to
//! a backend's *slot*: its index in the BACKENDS array. A slot is reused when its backend is gone, so each backend also has a
//! *generation*. A flow stores the slot and the generation of its backend. If the slot has another generation by now, the
//! flow's backend is gone.

use crate::{Address, Mac};

/// Names and full sizes of the maps. Each name's comment says what the map's keys and values are.
pub mod map {
    use crate::pinned::{Group, Pinned, pinned_maps};

    pinned_maps! {
        /// Array of [`super::Port`], indexed by [`super::port_index`]: the ports that are open on all addresses.
        PORTS;
        /// [`super::BoundPortKey`] to [`super::Port`]: the ports that are open on one address only.
        BOUND_PORTS.grows(Group::Services, BOUND_PORTS_SIZE);
        /// LPM trie of [`super::ClientKey`] to 1 (`u32`): the clients that may use a service with [`super::port_flag::RESTRICTED`].
        CLIENTS;
        /// [`crate::NeighbourKey`] to [`super::Vip`].
        VIPS.grows(Group::Services, VIPS_SIZE).counted(VIPS_SIZE);
        /// [`super::DetourKey`] to [`super::Detour`].
        DETOURS.grows(Group::Services, DETOURS_SIZE);
        /// Array of [`super::Service`], indexed by a service's slot.
        SERVICES.grows(Group::Services, SERVICES_SIZE);
        /// Array of [`super::Backend`], indexed by a backend's slot.
        BACKENDS.grows(Group::Services, BACKENDS_SIZE);
        /// Array of [`super::MaglevElement`]: all Maglev tables, one after the other.
        MAGLEV.grows(Group::Services, MAGLEV_SIZE);
        /// [`crate::FdbKey`] of a backend on this node to its slot (`u32`). While the cluster has a floating address, it also has the
        /// backends on peers, whose replies may come here without a flow.
        LOCAL_BACKENDS.grows(Group::Services, LOCAL_BACKENDS_SIZE);
        /// [`crate::VtepKey`] of each address of the host to the index of the VPN that replaces its default route, or 0 (`u32`).
        /// It is filled while a port is published.
        HOST_ADDRESSES;
        /// Array of [`crate::flow_table::FlowSlot`].
        FLOW_ENTRIES;
        /// Array of [`crate::flow_table::FlowBucket`].
        FLOW_BUCKETS;
        /// Array of one [`crate::flow_table::FlowTable`].
        FLOW_TABLE;
        /// Array of [`crate::flow_table::FlowShare`], indexed by [`super::share::of_flow`].
        FLOW_SHARES;
        /// LRU hash map of [`super::FragmentKey`] to [`super::FragmentPorts`].
        FRAGMENTS;
        /// LRU hash map of [`super::AffinityKey`] to [`super::Affinity`].
        AFFINITY.grows(Group::Affinity, AFFINITY_SIZE);
        /// Per-CPU array of [`super::Counter`], indexed by a backend's slot.
        COUNTERS.grows(Group::Services, BACKENDS_SIZE);
        /// Per-CPU hash map of [`super::ServiceDropKey`] to a number of packets (`u64`).
        SERVICE_DROPS.grows(Group::Services, SERVICE_DROPS_SIZE);
    }

    /// The name under which the metrics show the flow table.
    pub const FLOWS: &str = "FLOWS";

    /// The ports of both protocols.
    pub const PORTS_SIZE: u32 = 2 * 65536;
    /// Ports that are open on one address.
    pub const BOUND_PORTS_SIZE: u32 = 131_072;
    /// Networks of clients, of all services.
    pub const CLIENTS_SIZE: u32 = 131_072;
    /// Virtual addresses in the networks that have an endpoint on this node.
    pub const VIPS_SIZE: u32 = 65_536;
    /// Pairs of a backend and a port on which it is out.
    pub const DETOURS_SIZE: u32 = 8192;
    /// Services. Slot 0 is never used.
    pub const SERVICES_SIZE: u32 = 16_384;
    /// Backends. Slot 0 is never used.
    pub const BACKENDS_SIZE: u32 = 65_536;
    /// Room for 2^22 entries of Maglev tables.
    pub const MAGLEV_SIZE: u32 = (1 << 22) / super::SLOTS_PER_ELEMENT;
    /// Backends that are found by their MAC address.
    pub const LOCAL_BACKENDS_SIZE: u32 = BACKENDS_SIZE;
    /// Addresses of the host.
    pub const HOST_ADDRESSES_SIZE: u32 = 4096;
    /// Flows on a host with little memory. The agent makes the table larger on others.
    pub const MIN_FLOWS: u32 = 65_536;
    /// Users of the flow table.
    pub const FLOW_SHARES_SIZE: u32 = super::share::ENDPOINTS + super::share::ENDPOINT_COUNT;
    /// Packets of which a fragment was seen lately. The agent makes the map smaller with a small flow table.
    pub const FRAGMENTS_SIZE: u32 = 16_384;
    /// Clients with session affinity.
    pub const AFFINITY_SIZE: u32 = 65_536;
    /// Pairs of a service and a drop reason.
    pub const SERVICE_DROPS_SIZE: u32 = 65_536;
}

/// The number of Maglev entries in one element of the MAGLEV array.
pub const SLOTS_PER_ELEMENT: u32 = 4;

/// Consecutive entries of a Maglev table. Each is the slot of a backend, or 0.
pub type MaglevElement = [u16; SLOTS_PER_ELEMENT as usize];

/// The index of a port in [`map::PORTS`]: TCP's ports come first, then UDP's.
#[inline(always)]
pub const fn port_index(udp: bool, port: u16) -> u32 {
    (udp as u32) << 16 | port as u32
}

/// Bits of [`crate::Node::flags`].
pub mod node_flag {
    /// A network with an endpoint on this node has a virtual address.
    pub const VIPS: u16 = 1;
    /// A port is published.
    pub const MESH: u16 = 2;
    /// A port is published on one address only.
    pub const BOUND_PORTS: u16 = 4;
    /// Clients behind the underlay device may use published ports.
    pub const UNDERLAY_CLIENTS: u16 = 8;
    /// The underlay device is a VPN, and packets to peers leave by no network card.
    pub const VPN_ONLY: u16 = 64;
    /// The cluster has a floating address.
    pub const FLOATING: u16 = 128;
    /// A backend is out on one port.
    pub const DETOURS: u16 = 256;
    /// All VXLAN goes into the tunnel. If there is none, it does not leave.
    pub const TUNNEL_SENDS: u16 = 16;
    /// VXLAN is accepted only from the tunnel.
    pub const TUNNEL_ONLY: u16 = 32;
    /// The bits about the tunnel.
    pub const TUNNEL: u16 = TUNNEL_SENDS | TUNNEL_ONLY;
    /// TCP between endpoints may cross the LAN without VXLAN.
    pub const DIRECT_ROUTING: u16 = 512;
    /// The host's firewall judges the new clients of published ports.
    pub const SCREENS: u16 = 1024;
    /// The host's own processes may not use published ports.
    pub const NO_LOOPBACK_CLIENTS: u16 = 2048;
    /// The bits about the way to peers. The others are about services.
    pub const PEERS: u16 = TUNNEL | DIRECT_ROUTING;
}

/// Bits of [`Port::flags`].
pub mod port_flag {
    /// SNAT: backends see the ingress node's address instead of the client's.
    pub const SNAT: u16 = 1;
    /// Only backends on this node serve the port.
    pub const LOCAL_ONLY: u16 = 2;
    /// Only clients in [`super::map::CLIENTS`] may use the port.
    pub const RESTRICTED: u16 = 4;
    /// The bits from this one on are the slot of the [`super::Service`] whose tables apply, or 0 for the port's service.
    pub const OWN_TABLES_SHIFT: u16 = 3;
}

/// Bits of [`Service::flags`].
pub mod service_flag {
    /// The slot is in use.
    pub const PRESENT: u32 = 1;
    /// SNAT: backends see the ingress node's address instead of the client's.
    pub const SNAT: u32 = 2;
    /// Clients get neither a reset nor an ICMP error when there is no backend.
    pub const DROP: u32 = 4;
    /// The service has not had SNAT since it got its slot. So no client outside has a flow with SNAT, and none is looked up.
    pub const NEVER_SNAT: u32 = 8;
    /// Replies take the direct way without a proof that they arrive.
    pub const DIRECT: u32 = 16;
    /// The host's firewall is not asked about its clients.
    pub const IGNORES_FIREWALL: u32 = 32;
    /// The bits from this one on are the number of containers that accept new flows, up to 2.
    pub const ACCEPTING_SHIFT: u32 = 30;
}

/// Values of [`Backend::accepts`], beside 0.
pub mod accepts {
    /// It accepts all new flows.
    pub const ALL: u16 = 1;
    /// It accepts those for its virtual address.
    pub const VIP: u16 = 2;
}

/// Kinds of flows. The *ingress node* is the node that a client outside the overlay sends its packets to.
pub mod scope {
    /// Ingress node: from a client to a published port.
    pub const INGRESS: u8 = 1;
    /// Backend's node: from the backend to a client outside.
    pub const REPLY: u8 = 2;
    /// Endpoint's node: from the endpoint to a virtual address.
    pub const VIP: u8 = 3;
    /// Endpoint's node: from a backend to the endpoint, which asked a virtual address, or whose port was changed.
    pub const VIP_REPLY: u8 = 4;
    /// Ingress node: from a backend to the address that SNAT put in the client's place.
    pub const SNAT_REPLY: u8 = 5;
    /// From a client whose port the backend already knows from another connection. On the backend's node, or on that of an endpoint
    /// that is the client.
    pub const SAME_PORT: u8 = 6;
    /// A container that a policy selects: from it to the other end. One flow stands for both directions.
    pub const GUARDED: u8 = 7;
}

/// The users of the flow table, as indices in [`map::FLOW_SHARES`].
pub mod share {
    use overlay_packet::ip;

    use super::scope;

    /// Everybody who sends packets to published ports. The senders' addresses may be forged.
    pub const ANYBODY: u32 = 0;
    /// Clients outside with TCP connections to backends on this node.
    pub const CLIENTS: u32 = 1;
    /// The first of those for endpoints on this node.
    pub const ENDPOINTS: u32 = 2;
    /// The number of those for endpoints. If there are more endpoints, some have one share together.
    pub const ENDPOINT_COUNT: u32 = 8192;

    /// The share that a flow belongs to. `endpoint` is its [`super::Flow::endpoint`].
    #[inline(always)]
    pub const fn of_flow(key: &super::FlowKey, endpoint: u32) -> u32 {
        match (key.scope, key.protocol) {
            _ if endpoint != 0 => of_endpoint(endpoint),
            (scope::REPLY | scope::SNAT_REPLY | scope::SAME_PORT | scope::GUARDED, ip::protocol::TCP) => {
                CLIENTS
            }
            _ => ANYBODY,
        }
    }

    /// The share of an endpoint. `ifindex` belongs to its host device.
    #[inline(always)]
    pub const fn of_endpoint(ifindex: u32) -> u32 {
        ENDPOINTS + ifindex % ENDPOINT_COUNT
    }
}

/// States of a flow. The programs of 0.2.0 share the maps, and read only the lowest three bits. So a state with higher bits counts
/// there as the one that it is made from.
pub mod state {
    /// Not TCP, after one packet.
    pub const NONE: u8 = 0;
    /// Not TCP, after several packets within one second, such as a question and its answer.
    pub const EXCHANGE: u8 = ESTABLISHED | REFINED;
    /// TCP after a SYN.
    pub const SYN: u8 = 1;
    /// TCP, established. Not TCP: a stream, whose packets have come for more than a second.
    pub const ESTABLISHED: u8 = 2;
    /// TCP, half-closed: the client has sent its FIN.
    pub const CLIENT_CLOSED: u8 = ESTABLISHED | REFINED;
    /// TCP, half-closed: the server has sent its FIN, and the client nothing since. It may have vanished.
    pub const SERVER_FIN: u8 = 5;
    /// TCP, half-closed: the client has answered the server's FIN.
    pub const SERVER_CLOSED: u8 = FIN | REFINED;
    /// TCP after the FINs of both ends, or after the client's where the node never sees the server's.
    pub const FIN: u8 = 3;
    /// TCP after a reset.
    pub const RST: u8 = 4;
    /// TCP after a reset that its receiver has probably accepted. The flow stays until that is known, or its slot is needed.
    pub const DOUBTED: u8 = 6;

    /// The higher bits.
    pub const REFINED: u8 = 0b11 << 3;

    /// Whether a TCP connection is over.
    #[inline(always)]
    pub const fn has_ended(state: u8) -> bool {
        matches!(state, FIN | RST)
    }

    /// Whether nothing more is expected from the server of a TCP connection that has not ended.
    #[inline(always)]
    pub const fn is_abandoned(state: u8) -> bool {
        matches!(state, SERVER_FIN | SERVER_CLOSED | DOUBTED)
    }

    /// Whether a flow is more than an attempt, and has not ended.
    #[inline(always)]
    pub const fn is_living(state: u8) -> bool {
        state == ESTABLISHED || state >= SERVER_FIN
    }
}

shared! {
    /// A published port.
    Port: 8 {
        /// The slot of its service; 0 if the port is not published.
        service: u32 = 0,
        /// The port that the backends listen on.
        target: u16 = 4,
        /// The bits of [`port_flag`].
        flags: u16 = 6,
    }

    /// A published port on one address.
    BoundPortKey: 20 {
        /// The address.
        address: Address = 0,
        /// The protocol and port, see [`port_index`].
        port: u32 = 16,
    }

    /// A client of a service.
    ClientKey: 20 {
        /// The slot of the service.
        service: u32 = 0,
        /// The client's address.
        client: Address = 4,
    }

    /// The place of a Maglev table in the MAGLEV array.
    Table: 16 {
        /// A digest of the backends that the table was computed from.
        digest: u64 = 0,
        /// The index of its first entry.
        offset: u32 = 8,
        /// The number of its entries; 0 if there is no table.
        size: u32 = 12,
    }

    /// A service's virtual address in one network.
    Vip: 24 {
        /// The table of the backends in this network and address family.
        table: Table = 0,
        /// The slot of the service.
        service: u32 = 16,
        /// Zero.
        padding: u32 = 20,
    }

    /// A backend, and a port on which it is out.
    DetourKey: 8 {
        /// The slot of the backend.
        backend: u32 = 0,
        /// The port that clients ask.
        port: u16 = 4,
        /// IP protocol number.
        protocol: u8 = 6,
        /// [`scope::INGRESS`] for a published port, or [`scope::VIP`].
        scope: u8 = 7,
    }

    /// The tables of the backends that take its clients.
    Detour: 32 {
        /// For IPv4 clients.
        v4: Table = 0,
        /// For IPv6 clients.
        v6: Table = 16,
    }

    /// A service.
    Service: 88 {
        /// The tables for its published ports, indexed by [`Service::table`].
        tables: [Table; 4] = 0,
        /// Its id.
        id: [u8; 16] = 64,
        /// How long a client keeps its backend (session affinity), in seconds; 0 disables it.
        affinity: u32 = 80,
        /// The bits of [`service_flag`].
        flags: u32 = 84,
    }

    /// A backend.
    Backend: 96 {
        /// Tells it from earlier backends in the same slot; 0 if the slot is empty.
        generation: u32 = 0,
        /// The slot of its service.
        service: u32 = 4,
        /// The VNI of its network.
        vni: u32 = 8,
        /// Index of its host device if it is on this node, else 0.
        ifindex: u32 = 12,
        /// The VTEP of its node if it is on a peer, else [`Address::NONE`].
        vtep: Address = 16,
        /// Its IPv4 address, or [`Address::NONE`].
        ip4: Address = 32,
        /// Its IPv6 address, or [`Address::NONE`].
        ip6: Address = 48,
        /// The id of the endpoint.
        endpoint: [u8; 16] = 64,
        /// Its MAC address.
        mac: Mac = 80,
        /// The largest inner IP packet that fits the path to it, in bytes; 0 if it is on this node.
        mtu: u16 = 86,
        /// Its share of new flows.
        weight: u16 = 88,
        /// Which new flows it accepts: none, or see [`accepts`].
        accepts: u16 = 90,
        /// 1 if its replies must return through this node, because the underlay would drop them on the direct way.
        returns: u32 = 92,
    }

    /// One direction of a flow: addresses and ports as the program sees them that looks the flow up.
    FlowKey: 44 {
        /// Source address.
        source: Address = 0,
        /// Destination address.
        destination: Address = 16,
        /// Source port.
        source_port: u16 = 32,
        /// Destination port.
        destination_port: u16 = 34,
        /// The VNI of the network that the packets are in; 0 outside of the overlay. In [`scope::GUARDED`], the device's index.
        vni: u32 = 36,
        /// IP protocol number.
        protocol: u8 = 40,
        /// The kind of flow: one of the values in [`scope`].
        scope: u8 = 41,
        /// Zero.
        padding: [u8; 2] = 42,
    }

    /// The fields that all fragments of a packet share.
    FragmentKey: 44 {
        /// Source address.
        source: Address = 0,
        /// Destination address.
        destination: Address = 16,
        /// The VNI of the network that the packet is in; 0 outside of the overlay.
        vni: u32 = 32,
        /// The identification in the fragments' headers.
        identification: u32 = 36,
        /// IP protocol number.
        protocol: u8 = 40,
        /// Zero.
        padding: [u8; 3] = 41,
    }

    /// The ports of a fragmented packet. Only its first fragment has them.
    FragmentPorts: 16 {
        /// When the first fragment was seen, in nanoseconds since the host's boot.
        seen: u64 = 0,
        /// Source port.
        source_port: u16 = 8,
        /// Destination port.
        destination_port: u16 = 10,
        /// Zero.
        padding: u32 = 12,
    }

    /// A client of a service with session affinity.
    AffinityKey: 28 {
        /// The client's address.
        client: Address = 0,
        /// The slot of the service.
        service: u32 = 16,
        /// The VNI of the network of the virtual address that it uses; 0 for a published port.
        vni: u32 = 20,
        /// 1 if only backends on this node serve the port.
        local: u32 = 24,
    }

    /// The backend of a client's latest flow.
    Affinity: 16 {
        /// When that flow began, in nanoseconds since the host's boot.
        seen: u64 = 0,
        /// The slot of the backend.
        backend: u32 = 8,
        /// The generation of the backend.
        generation: u32 = 12,
    }

    /// Traffic from clients to a backend that went through this node since the backend got its slot. Replies are not counted.
    Counter: 24 {
        /// Flows.
        flows: u64 = 0,
        /// Packets, before the kernel merged them (GRO).
        packets: u64 = 8,
        /// Bytes, without Ethernet headers.
        bytes: u64 = 16,
    }

    /// A service and the reason why its packets were dropped.
    ServiceDropKey: 8 {
        /// The slot of the service.
        service: u32 = 0,
        /// The number of a [`crate::DropReason`].
        reason: u32 = 4,
    }
}

#[cfg(not(feature = "next-abi"))]
shared! {
    /// How to treat the packets of a flow. The fields that every packet needs come first, to touch few cache lines.
    Flow: 64 {
        /// When its latest packet was seen, in nanoseconds since the host's boot.
        seen: u64 = 0,
        /// The slot of the backend that was chosen for it, or 0.
        backend: u32 = 8,
        /// The generation of that backend, or of the policies that have judged it.
        generation: u32 = 12,
        /// The port that NAT writes together with `address`.
        port: u16 = 16,
        /// How far the connection has come: one of the values in [`state`].
        state: u8 = 18,
        /// For replies: how many more resets that answer a SYN are dropped, so that the client tries another backend.
        resets_to_hold: u8 = 19,
        /// Index of the host device of the endpoint that has asked a virtual address, or 0.
        endpoint: u32 = 20,
        /// The address that NAT writes into the packets, or the other end's address that policies judge.
        address: Address = 24,
        /// The VTEP of the ingress node that replies must return through, or [`Address::NONE`].
        via: Address = 40,
        /// The client's port, if the backend sees another one; else 0.
        client_port: u16 = 56,
        /// In [`scope::GUARDED`]: see [`crate::policies::judged`].
        judged: u8 = 58,
        /// In that scope, unless the other end is an endpoint: one of the values in [`crate::policies::origin`].
        origin: u8 = 59,
        /// In that scope: the DNS name that has allowed it, as in [`crate::policies::Named::ids`], or 0. In [`scope::INGRESS`]: the
        /// hash that selects its entry in the service's Maglev table, or 0.
        name: u32 = 60,
    }
}

#[cfg(feature = "next-abi")]
shared! {
    /// A flow as a later release might lay it out, for the test of upgrades. It is larger, and every field has moved.
    #[allow(missing_docs, reason = "the fields are documented above")]
    Flow: 72 {
        via: Address = 0,
        address: Address = 16,
        seen: u64 = 32,
        endpoint: u32 = 40,
        generation: u32 = 44,
        backend: u32 = 48,
        client_port: u16 = 52,
        port: u16 = 54,
        resets_to_hold: u8 = 56,
        state: u8 = 57,
        reserved: [u8; 8] = 58,
        origin: u8 = 66,
        judged: u8 = 67,
        name: u32 = 68,
    }
}

/// A frame for [`crate::program::CARRY_FLOW`].
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct CarriedFlow {
    /// Zero. The kernel takes the start for an Ethernet header.
    pub header: [u8; 16],
    /// 1 to store the flow; 0 to get the one that has the key.
    pub stores: u32,
    /// The flow's key.
    pub key: FlowKey,
    /// The flow.
    pub flow: Flow,
}

const _: () = assert!(size_of::<CarriedFlow>() == 20 + size_of::<FlowKey>() + size_of::<Flow>());

// SAFETY: `repr(C)`, `Copy`, without implicit padding, and any bytes are a valid value.
#[cfg(feature = "user")]
unsafe impl aya::Pod for CarriedFlow {}

impl Port {
    /// The slot of the service that has the port's tables.
    #[inline(always)]
    pub const fn tables(&self) -> u32 {
        match self.flags >> port_flag::OWN_TABLES_SHIFT {
            0 => self.service,
            slot => slot as u32,
        }
    }
}

impl Service {
    /// The number of containers that accept new flows, up to 2.
    #[inline(always)]
    pub const fn accepting(&self) -> u32 {
        self.flags >> service_flag::ACCEPTING_SHIFT
    }

    /// The index in [`Service::tables`] of the table for an address family: with all backends, or with those on this node.
    #[inline(always)]
    pub const fn table(v6: bool, local: bool) -> usize {
        v6 as usize + 2 * local as usize
    }
}

impl FlowKey {
    /// The key of packets from one address and port to another.
    #[inline(always)]
    pub const fn new(
        scope: u8,
        vni: u32,
        protocol: u8,
        (source, source_port): (Address, u16),
        (destination, destination_port): (Address, u16),
    ) -> Self {
        let (source, destination) = (source.copy_by_words(), destination.copy_by_words());
        Self { source, destination, source_port, destination_port, vni, protocol, scope, padding: [0; 2] }
    }

    /// One of the key's 11 words, or 0 after them.
    #[inline(always)]
    pub const fn word(&self, n: usize) -> u32 {
        match n {
            0..4 => self.source.as_words()[n],
            4..8 => self.destination.as_words()[n - 4],
            8 => self.source_port as u32 | (self.destination_port as u32) << 16,
            9 => self.vni,
            10 => self.protocol as u32 | (self.scope as u32) << 8,
            _ => 0,
        }
    }
}
