//! Network devices, and the steps that create, change and remove them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;

use ipnet::IpNet;
use overlay_api::model::{DefaultRoute, MacAddr, PortRange, TunnelStage, UnderlayFamily};

use super::bond::Bond;
use crate::cluster::model::NetnsRef;
use crate::datapath::tunnel;

/// The size in bytes up to which the kernel keeps TCP's segments in one frame, unless a device allows more (BIG TCP).
pub const USUAL_GSO_MAX_SIZE: u32 = 1 << 16;

/// The network devices of the agent on a node, either desired or observed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// The VXLAN device.
    pub vxlan: Option<Vxlan>,
    /// The gateway device.
    pub gateway: Option<GatewayDevice>,
    /// The WireGuard device.
    pub tunnel: Option<TunnelDevice>,
    /// The host ends of the endpoints' veth pairs, by name.
    pub veths: BTreeMap<String, Veth>,
}

/// A VXLAN device in collect-metadata mode (`external`), without address learning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vxlan {
    /// The device's name.
    pub name: String,
    /// The port for VXLAN packets, UDP.
    pub port: u16,
    /// Whether the device is up.
    pub up: bool,
}

/// The TAP device between the BPF programs and the agent, which serves endpoints in the name of their gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayDevice {
    /// The device's name.
    pub name: String,
    /// Whether the device is up.
    pub up: bool,
}

/// The WireGuard device of an encrypted cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelDevice {
    /// The device's name.
    pub name: String,
    /// Whether the device is up.
    pub up: bool,
    /// Its MTU in bytes.
    pub mtu: u16,
    /// Whether it belongs to a program in user space, and not to the kernel's WireGuard.
    pub in_user_space: bool,
}

/// The host end of an endpoint's veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Veth {
    /// The MTU of both ends in bytes.
    pub mtu: u16,
    /// The largest frame that the kernel has yet to cut into segments, in bytes.
    pub gso_max_size: u32,
    /// Whether the host end is up.
    pub up: bool,
    /// How often the link has gone down and come up again. Each time, the kernel has removed the routes and the IPv6 addresses
    /// of the endpoint's interface.
    pub flaps: u32,
}

/// A device of the host with an address on which clients can reach the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostDevice {
    /// The device's name.
    pub name: String,
    /// Whether its packets have Ethernet headers. Those of VPNs often have none.
    pub has_ethernet: bool,
}

/// The host's end of a veth pair that another program has given to a container, as Docker does for its bridges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BridgePort {
    /// The device's name.
    pub name: String,
    /// Its index.
    pub ifindex: u32,
    /// The index of the other end, in the container's network namespace.
    pub far_index: u32,
}

/// The parameters of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VethSpec {
    /// The name of the host end.
    pub host_ifname: String,
    /// The network namespace of the other end, which is the endpoint's interface.
    pub netns: NetnsRef,
    /// The name of the endpoint's interface.
    pub ifname: String,
    /// Whether a container runtime sets the sysctls of that interface, as the container's user wants them.
    pub has_runtime_sysctls: bool,
    /// The MAC address of the endpoint's interface.
    pub mac: MacAddr,
    /// The IP addresses of the endpoint's interface, each with the prefix length of its subnet.
    pub addresses: Vec<IpNet>,
    /// The gateways for the default routes, at most one for each address family. An internal network has none.
    pub gateways: Vec<IpAddr>,
    /// How these routes rank among others.
    pub default_route: DefaultRoute,
    /// The MTU of both ends in bytes.
    pub mtu: u16,
    /// The largest frame that the kernel has yet to cut into segments, in bytes.
    pub gso_max_size: u32,
    /// What changes about the endpoint's interface while the pair exists.
    pub far_end: FarEnd,
}

/// The state of an endpoint's interface. The agent remembers it, because reading it would mean entering every namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FarEnd {
    /// Its name on the host, until a container runtime has moved it into the namespace.
    pub handover_ifname: Option<String>,
    /// The UDP ports on which clients outside reach it. A socket that is bound to no address would answer them by the
    /// default route, which may be another interface's.
    pub udp_ports: BTreeSet<PortRange>,
    /// Whether it needs routes for IPv4's multicasts and broadcasts, because its network carries them and gives it no default route.
    pub routes_multicast: bool,
    /// How many interfaces with a gateway its namespace has, or 0 if it has no gateway itself. The default route may change with that.
    pub ways_out: usize,
}

impl FarEnd {
    /// Makes the next plan adapt the routing rules of an interface with a gateway, because others have changed its namespace.
    /// Returns whether that is news.
    pub const fn forget_rules(&mut self) -> bool {
        std::mem::replace(&mut self.ways_out, 0) != 0
    }

    /// Whether both need the same routes.
    pub(super) fn has_routes_of(&self, other: &Self) -> bool {
        self.udp_ports == other.udp_ports && self.routes_multicast == other.routes_multicast
    }
}

/// One step of a plan for network devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkAction {
    /// Creates the VXLAN device and sets it up.
    CreateVxlan(Vxlan),
    /// Creates the gateway device with this name, or completes it, and sets it up.
    CreateGateway(String),
    /// Creates a veth pair, configures the endpoint's interface, and sets both ends up.
    CreateVeth(VethSpec),
    /// Sets the MTU of both ends of a veth pair.
    SetMtu(VethSpec),
    /// Sets [`Veth::gso_max_size`] of both ends.
    SetGsoMaxSize(VethSpec),
    /// Configures what a container runtime has left out, after it has moved the endpoint's interface into the namespace.
    CompleteVeth(VethSpec),
    /// Routes packets from [`FarEnd::udp_ports`] through the endpoint's interface, and follows [`FarEnd::routes_multicast`].
    UpdateRoutes(VethSpec),
    /// Adapts the routing rules in the endpoint's namespace to its interfaces and default routes, after a change of
    /// [`FarEnd::ways_out`].
    UpdateRules(VethSpec),
    /// Puts back what the kernel has removed while the endpoint's interface was down.
    RepairVeth(VethSpec),
    /// Sets a device up.
    SetUp(String),
    /// Removes a device.
    Delete(String),
}

impl LinkAction {
    /// The state that the step gives an endpoint's interface.
    pub const fn far_end(&self) -> Option<&FarEnd> {
        match self {
            Self::CreateVeth(veth)
            | Self::CompleteVeth(veth)
            | Self::UpdateRoutes(veth)
            | Self::UpdateRules(veth) => Some(&veth.far_end),
            _ => None,
        }
    }

    /// Returns the name of the device that the step changes. For a veth pair, that is the host end.
    pub fn device(&self) -> &str {
        match self {
            Self::CreateVxlan(vxlan) => &vxlan.name,
            Self::CreateVeth(veth)
            | Self::SetMtu(veth)
            | Self::SetGsoMaxSize(veth)
            | Self::CompleteVeth(veth)
            | Self::RepairVeth(veth)
            | Self::UpdateRoutes(veth)
            | Self::UpdateRules(veth) => &veth.host_ifname,
            Self::CreateGateway(name) | Self::SetUp(name) | Self::Delete(name) => name,
        }
    }
}

/// A device that leads to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// The device's name.
    pub device: String,
    /// The device's interface index.
    pub ifindex: u32,
}

/// A device without Ethernet headers that leads to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vpn {
    /// The device's name.
    pub device: String,
    /// The device's interface index.
    pub ifindex: u32,
    /// The VTEPs for which the host's routes choose it.
    pub vteps: BTreeSet<IpAddr>,
}

/// A VLAN on a NIC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vlan {
    /// The id in its 802.1Q tag.
    pub id: NonZeroU16,
    /// The name of the NIC.
    pub nic: String,
    /// The NIC's interface index.
    pub nic_ifindex: u32,
    /// Whether the NIC is known to leave the tag in the frames that it receives.
    pub keeps_tag: bool,
}

/// The underlay: the devices that the kernel's routing uses for packets to the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Underlay {
    /// The name of the device with the VTEP's address. If the address is on loopback, it is another device that leads
    /// to the other nodes.
    pub device: String,
    /// The device's interface index.
    pub ifindex: u32,
    /// Further devices that lead to other nodes.
    pub others: Vec<Uplink>,
    /// The VPNs that lead to other nodes. `device` is among them if it is one.
    pub vpns: Vec<Vpn>,
    /// The kind of virtual device, as `ip -details link` shows it; `None` for a physical device.
    pub kind: Option<String>,
    /// The driver of a physical device, if it is known.
    pub driver: Option<String>,
    /// The settings and members of a bond; `None` for other devices.
    pub bond: Option<Bond>,
    /// Whether the device is a bridge, or lies on one.
    pub is_bridged: bool,
    /// Whether the host has VLANs on the device, or on a member of it.
    pub has_vlans: bool,
    /// The tag and the NIC, if the device is a VLAN directly on a NIC.
    pub vlan: Option<Vlan>,
    /// Whether the kernel says that the device is a NIC whose XDP takes frames of several pages.
    pub has_multi_buffer_xdp: bool,
    /// The NIC's private flag `rx_striding_rq`, if its driver has one and tells.
    pub has_striding_rq: Option<bool>,
    /// The VTEP's address, which this host has.
    pub vtep: IpAddr,
    /// The VTEP's address for the other nodes. It differs if a router or a cloud translates it.
    pub advertised: IpAddr,
    /// The smallest MTU of all these devices in bytes, without the room for the headers of IPsec and of the tunnel.
    pub mtu: u16,
    /// The largest frame that all these devices and the kernel's VXLAN take, in bytes. It is at least [`USUAL_GSO_MAX_SIZE`].
    pub gso_max_size: u32,
    /// Whether the host has an IPsec policy for packets to other nodes.
    pub ipsec: bool,
    /// How far this node uses the cluster's tunnel.
    pub tunnel: TunnelStage,
}

impl Underlay {
    /// The most bytes that IPsec adds to a packet: a second IPv6 header, one for UDP, and ESP's own parts.
    const IPSEC_OVERHEAD: u16 = 120;

    /// Whether `device` is a VPN. Then only VPNs lead to other nodes.
    pub fn is_vpn(&self) -> bool {
        self.vpns.iter().any(|vpn| vpn.ifindex == self.ifindex)
    }

    /// Whether XDP sends with `XDP_TX`, whose packets the other end of a veth does not take. A bond chooses the member for them.
    pub fn takes_xdp_tx(&self) -> bool {
        let has_no_veth = |bond: &Bond| bond.members.iter().all(|it| it.driver.as_deref() != Some("veth"));
        self.kind.is_none() || self.vlan.is_some() || self.bond.as_ref().is_some_and(has_no_veth)
    }

    /// The name and the index of the device that gets the XDP program. A VLAN has no XDP of its own.
    pub fn xdp_device(&self) -> (&str, u32) {
        self.vlan.as_ref().map_or((&self.device, self.ifindex), |vlan| (&vlan.nic, vlan.nic_ifindex))
    }

    /// The VPN that leads to a VTEP, if one does.
    pub fn vpn_to(&self, vtep: IpAddr) -> Option<&Vpn> {
        self.vpns.iter().find(|vpn| vpn.vteps.contains(&vtep))
    }

    /// The indexes of the Ethernet devices that get VXLAN packets to send. Below encryption, a device gets only finished packets.
    pub fn devices_with_vxlan(&self) -> Vec<u32> {
        if self.ipsec || self.tunnel != TunnelStage::Off || self.is_vpn() {
            return Vec::new();
        }
        [self.ifindex].into_iter().chain(self.others.iter().map(|other| other.ifindex)).collect()
    }

    /// The largest frame that endpoints should send. Encryption takes none above the usual size, and the kernel would cut a larger
    /// one into single packets.
    pub fn gso_max_size_of_endpoints(&self) -> u32 {
        if self.ipsec || self.tunnel != TunnelStage::Off { USUAL_GSO_MAX_SIZE } else { self.gso_max_size }
    }

    /// The same underlay at this stage of the tunnel.
    #[must_use]
    pub fn with_tunnel(self, stage: TunnelStage) -> Self {
        let mtu = match stage {
            TunnelStage::Off => self.mtu,
            _ => tunnel::mtu(self.mtu, UnderlayFamily::of(self.vtep)),
        };
        Self { mtu, tunnel: stage, ..self }
    }

    /// The same underlay, if IPsec protects packets to other nodes.
    #[must_use]
    pub fn with_ipsec(self) -> Self {
        Self { mtu: self.mtu.saturating_sub(Self::IPSEC_OVERHEAD), ipsec: true, ..self }
    }
}
