//! The reasons for which the data path drops packets.

macro_rules! reasons {
    ($($name:ident = $number:literal, $text:literal, $meaning:literal;)*) => {
        /// The reason for which a program dropped a packet. Numbers and names never change: the numbers are indices of the
        /// map DROPS, and the names are labels of the metrics.
        #[repr(u32)]
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum DropReason {
            $(#[doc = $meaning] $name = $number,)*
        }

        impl DropReason {
            /// All reasons, sorted by number.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The name that users and metrics see.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// The explanation for users: what was dropped, why, and what to do about it.
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => $meaning,)* }
            }
        }
    };
}

reasons! {
    UnknownSource = 1, "unknown_source",
        "A packet came from a device whose endpoint is not set up yet; this stops when the endpoint is attached.";
    NoNode = 2, "no_node",
        "A packet came before the data path knew this node's underlay; if this continues, check `overlayctl status`.";
    Truncated = 3, "truncated",
        "A packet was shorter than its headers say; find the program that sends it.";
    Malformed = 4, "malformed",
        "A packet had an invalid IP header; find the program that sends it.";
    SpoofedMac = 5, "spoofed_mac",
        "An endpoint sent from a MAC address that is not its own; do not change its MAC address, and do not bridge other devices through it.";
    SpoofedAddress = 6, "spoofed_address",
        "An endpoint sent from an IP address that is not its own; use the address that Overlay has assigned. If the endpoint is a router, masquerade the packets in it, or attach it with `--forward`.";
    LinkLocalSource = 7, "link_local_source",
        "An endpoint sent from an IPv6 link-local address, which only a network with `--multicast` carries, and only if it derives from the MAC address; make the program use the address that Overlay has assigned.";
    SpoofedNeighbour = 8, "spoofed_neighbour",
        "An endpoint claimed an address that is not its own in ARP or Neighbour Discovery; find the program in it that does so.";
    NotIp = 9, "not_ip",
        "A packet was neither IPv4 nor IPv6 nor ARP, and the overlay carries nothing else; this is usually harmless.";
    Vlan = 10, "vlan",
        "A packet had a VLAN tag, which the overlay does not carry; create a network for each VLAN instead.";
    Broadcast = 11, "broadcast",
        "An endpoint sent a broadcast, which only a network with `--multicast` carries; if it was for DHCP, turn that off, because Overlay assigns the addresses.";
    Multicast = 12, "multicast",
        "A packet was for a multicast address, which only a network with `--multicast` carries; if a program needs that, run `overlayctl network update NETWORK --multicast`.";
    RouterSolicitation = 13, "router_solicitation",
        "An endpoint searched for IPv6 routers; this is harmless, because Overlay sets its addresses and routes.";
    RouterAdvertisement = 14, "router_advertisement",
        "An endpoint announced itself as an IPv6 router; stop the program in it that sends router advertisements.";
    MulticastListener = 15, "multicast_listener",
        "An endpoint reported its IPv6 multicast groups; this is harmless, and every Linux interface does it.";
    DuplicateProbe = 16, "duplicate_probe",
        "An endpoint checked whether its address is already in use; this is harmless, because Overlay assigns each address only once.";
    Announcement = 17, "announcement",
        "An endpoint announced its own address in ARP or Neighbour Discovery; this is harmless, because the overlay needs no such announcements.";
    MalformedNeighbour = 18, "malformed_neighbour",
        "An ARP or Neighbour Discovery packet was invalid, had IPv6 extension headers, or was a redirect; find the program that sends it.";
    UnknownNeighbour = 19, "unknown_neighbour",
        "An endpoint asked for the MAC address of an IP address that nobody in its network has; check the address that it connects to.";
    NoEgress = 20, "no_egress",
        "An endpoint's packet could not leave its network: no router forwards packets to its destination, or it came from an address behind the endpoint. If the endpoint is a router, masquerade in it what leaves the network.";
    UnknownDestination = 21, "unknown_destination",
        "A packet was for a MAC address that nobody in its network has; this is normal for a short time after an endpoint was removed.";
    UnknownNetwork = 22, "unknown_network",
        "A packet belonged to a network that has no endpoint on this node; this is normal for a short time after an endpoint has moved or was removed.";
    UnknownVtep = 23, "unknown_vtep",
        "A packet came from or was for a node that is not a live member of the cluster; check `overlayctl node ls`.";
    TooBig = 24, "too_big",
        "A packet was too big for the path to its destination, and its sender could not be told; lower the sender's MTU to that of the network.";
    EncapFailed = 25, "encap_failed",
        "The kernel could not encapsulate a packet, and the VXLAN device could not do it either; check `overlayctl status`.";
    DecapFailed = 26, "decap_failed",
        "The kernel could not remove the outer headers of a packet; report this as a bug, with the kernel's version.";
    RewriteFailed = 27, "rewrite_failed",
        "The kernel could not change a packet, usually because it was short of memory; otherwise report this as a bug, with the kernel's version.";
    NoVni = 28, "no_vni",
        "A VXLAN packet had no VNI; find out what else sends to the data port.";
    NotOwner = 29, "not_owner",
        "A node sent a packet from an endpoint that is not on that node. This is normal for a short time after an endpoint has moved; if it continues, somebody forges packets.";
    SpoofedInner = 30, "spoofed_inner",
        "A node sent a packet from an IP address that does not belong to the sending endpoint. This is normal for a short time after an endpoint was replaced; if it continues, somebody forges packets.";
    NotHere = 31, "not_here",
        "A packet was for an endpoint that is on another node; this is normal for a short time after an endpoint has moved.";
    CongestionUnmarked = 32, "congestion_unmarked",
        "The underlay reported congestion in a packet whose sender does not support that (ECN), so the packet had to be dropped (RFC 6040); this is normal, and TCP slows down.";
    NoTunnelKey = 33, "no_tunnel_key",
        "A packet reached the VXLAN device without a tunnel; find the program on this node that sends packets to that device.";
    NotOurVtep = 34, "not_our_vtep",
        "A VXLAN packet was for another address than that of this node's VTEP; check the setting `advertise_addr`.";
    ForeignSender = 35, "foreign_sender",
        "A program on this node sent a packet to the data port, or with the addresses of two containers that route directly. Only Overlay may do that; find the program with `ss -uap`.";
    Unreadable = 36, "unreadable",
        "A packet had too many IPv6 extension headers to be checked; find the program that sends it.";
    NotFromUnderlay = 37, "not_from_underlay",
        "A VXLAN packet did not come through the underlay device, but for example from a process or container on this node; find the program that sends to the data port.";
    NoBackend = 38, "no_backend",
        "A client's packet was for a service that has no backend available; check `overlayctl service ps`.";
    NotPublished = 39, "not_published",
        "A node forwarded a client's packet to an endpoint that does not serve the port. This is normal for a short time after a service has changed; if it continues, somebody forges packets.";
    NoHopsLeft = 40, "no_hops_left",
        "A packet to the outside had reached its hop limit (TTL); check the routes for a loop, and the sender's hop limit.";
    NotServed = 41, "not_served",
        "A packet to a service's virtual address was neither TCP nor UDP nor a ping; send it to the address of a backend instead.";
    NoPort = 42, "no_port",
        "All ports that this node may use in place of a client's are taken; spread the clients over more nodes.";
    BackendGone = 43, "backend_gone",
        "A packet belonged to a connection whose backend is gone; this is normal after a backend was removed, and the client can connect again.";
    NotAnswer = 44, "not_answer",
        "A node sent a reply that no client on this node waits for. This is normal for a short time after a connection has ended; if it continues, somebody forges packets.";
    UnknownFragment = 45, "unknown_fragment",
        "A fragment came before the first fragment of its packet, which contains the ports; if this happens often, make the sender send smaller packets.";
    Internal = 46, "internal",
        "An endpoint of an internal network sent a packet to the outside; if it needs access, attach it to a network without `--internal`.";
    UnknownError = 47, "unknown_error",
        "An ICMP error was about a connection that this node does not know; this is usually harmless, because the connection has ended.";
    GatewayBusy = 48, "gateway_busy",
        "An endpoint sent more packets to its gateway than the gateway accepts from one endpoint; find the program in it that sends so many DNS queries.";
    NotGateway = 49, "not_gateway",
        "A program on this node sent a packet through the gateway device, which only the agent may use; find the program.";
    Metadata = 50, "metadata",
        "An endpoint asked the cloud's metadata service, which hands out the host's credentials; if it needs them, attach it to a network with `--metadata`.";
    NotAllowed = 51, "not_allowed",
        "A client asked a published port that its service opens to other clients only; if it may use the service, add its address to `--allow-from`.";
    NoRoute = 52, "no_route",
        "This host has no route to a client or to another node, or a route forbids the packet; check `ip route get ADDRESS`.";
    ResetHeld = 53, "reset_held",
        "A backend refused a connection while others were healthy, so its client tries again and gets another one; this is normal while a container stops.";
    InClear = 54, "in_clear",
        "A packet of the overlay was about to enter or leave this node in clear, although the cluster encrypts; if it continues, somebody forges packets, or a removed node still runs.";
    NoTunnel = 55, "no_tunnel",
        "A packet for another node found no WireGuard device, or no route to it; the agent repairs both, and `overlayctl status` says if it cannot.";
    NotForTunnel = 56, "not_for_tunnel",
        "Another node sent a packet through the tunnel that was neither VXLAN nor for this node's agent; find the program on that node.";
    Policy = 57, "policy",
        "A policy does not allow a packet's connection; `overlayctl connections` lists what is denied, and `overlayctl policy check` names the rule that would allow it.";
    Bandwidth = 58, "bandwidth",
        "A container sent or got more than its limit on bandwidth allows; this is how the limit works, and TCP slows down.";
    NoExit = 59, "no_exit",
        "A container must leave from a floating IP that does not exist, that lacks the packet's address family, or that no node has at the moment; see `overlayctl address ls`.";
    BesideExit = 60, "beside_exit",
        "A container must leave from a floating IP, but its route to the outside leads over a bridge; take it out of that network, or give its network of Overlay the highest `gw_priority`.";
    MulticastRate = 61, "multicast_rate",
        "A container's broadcasts and multicasts needed more copies on this node than the setting `multicast_rate` allows; find the program that sends so much, or raise the setting.";
    TooManyReceivers = 62, "too_many_receivers",
        "A broadcast or multicast was for more than 256 containers on this node, or for more than 256 other nodes, and the rest did not get it; split the network.";
    Held = 63, "held",
        "A client opened a connection while `overlayctl compose` replaced the container; this is normal, and the client repeats its SYN until the new container serves.";
    Banned = 64, "banned",
        "A client of a published port is banned; `overlayctl ban ls` lists the bans, and `overlayctl ban rm` ends one.";
    NoStage = 65, "no_stage",
        "A part of the data path was missing, because somebody has removed its pin below `bpf_dir` while the agent was stopped; start the agent.";
    UnknownArrival = 66, "unknown_arrival",
        "The host's firewall has admitted a new client while very many others arrived, and the node has lost track of it; the client tries again.";
}

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;

    #[test]
    fn numbers_fit_the_map_and_names_are_unique_labels() {
        let mut names = std::collections::BTreeSet::new();
        for (index, reason) in DropReason::ALL.iter().enumerate() {
            assert_eq!(*reason as usize, index + 1);
            assert!((*reason as u32) < crate::map::DROPS_SIZE);
            assert!(names.insert(reason.name()), "{}", reason.name());
            assert!(reason.name().bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'));
            assert!(reason.meaning().ends_with('.'));
        }
    }
}
