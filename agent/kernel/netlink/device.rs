//! Reads the kernel's description of a device.

use netlink_packet_route::link::{
    InfoBond, InfoData, InfoKind, InfoVlan, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
    State, VlanProtocol,
};
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::bond::Bond;
use overlay_core::datapath::reconcile::links::{TunnelDevice, USUAL_GSO_MAX_SIZE};

/// A network device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) up: bool,
    /// Whether the device and its link are up, so that the kernel sends packets through it.
    pub(crate) operational: bool,
    /// How often its link has come up.
    pub(crate) carrier_ups: u32,
    pub(crate) loopback: bool,
    /// The MTU in bytes.
    pub(crate) mtu: u32,
    /// The largest frames with IPv4 and with IPv6, in bytes, as far as the kernel tells.
    gso_ipv4_max_size: Option<u32>,
    gso_ipv6_max_size: Option<u32>,
    /// The most that its driver would allow for these.
    pub(crate) tso_max_size: u32,
    pub(crate) mac: Vec<u8>,
    /// The index of a veth's other end, in the namespace of that end, or of the device that a VLAN is on.
    pub(crate) peer: Option<u32>,
    /// The number that this namespace has for that of the other end, if they differ.
    pub(crate) peer_netns: Option<i32>,
    /// The index of the bridge or bond whose port it is.
    pub(crate) controller: Option<u32>,
    /// The group that it is in, which routing rules can ask for.
    pub(crate) group: u32,
    kind: Option<InfoKind>,
    /// The settings of a VXLAN device; `None` for other devices.
    pub(crate) vxlan: Option<VxlanDevice>,
    /// The settings of a bond, without its members; `None` for other devices.
    pub(crate) bond: Option<Bond>,
    /// The id of a VLAN with 802.1Q tags; `None` for other devices.
    pub(crate) vlan_id: Option<u16>,
}

/// The settings of a VXLAN device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct VxlanDevice {
    /// The UDP port that the device binds while it is up.
    pub(crate) port: u16,
    /// Whether it is in collect-metadata mode.
    pub(crate) external: bool,
}

impl Device {
    /// The kind of a virtual device; `None` for a physical one.
    pub(crate) fn kind(&self) -> Option<String> {
        self.kind.as_ref().map(ToString::to_string)
    }

    /// Whether it is loopback or a dummy device, which serve to have addresses.
    pub(crate) fn leads_nowhere(&self) -> bool {
        self.loopback || self.kind == Some(InfoKind::Dummy)
    }

    pub(crate) fn is_vlan_on(&self, device: &Self) -> bool {
        self.kind == Some(InfoKind::Vlan) && self.peer == Some(device.index)
    }

    pub(crate) fn is_veth(&self) -> bool {
        self.kind == Some(InfoKind::Veth)
    }

    pub(crate) fn is_ethernet(&self) -> bool {
        !self.loopback && self.mac.len() == libc::ETH_ALEN as usize
    }

    pub(crate) fn is_bridge(&self) -> bool {
        self.kind == Some(InfoKind::Bridge)
    }

    /// Whether it leads to a LAN, and not to a container or a virtual machine. A host that is a container itself has a veth device
    /// as its card.
    pub(crate) fn is_card(&self) -> bool {
        match self.kind {
            None | Some(InfoKind::Bond | InfoKind::Vlan) => true,
            Some(InfoKind::Veth) => self.name.starts_with("eth"),
            Some(_) => false,
        }
    }

    /// This device as the tunnel, if it is of a kind that WireGuard makes.
    pub(crate) fn as_tunnel(&self) -> Option<TunnelDevice> {
        let in_user_space = self.kind == Some(InfoKind::Tun) && self.mac.is_empty();
        (in_user_space || self.kind == Some(InfoKind::Wireguard)).then(|| TunnelDevice {
            name: self.name.clone(),
            up: self.up,
            mtu: self.mtu16(),
            in_user_space,
        })
    }

    /// The MTU, at most 65,535, which is the size of the largest IP packet. Loopback has an MTU of 65,536.
    pub(crate) fn mtu16(&self) -> u16 {
        u16::try_from(self.mtu).unwrap_or(u16::MAX)
    }

    /// The largest frame of this address family that the device takes, in bytes.
    pub(crate) fn gso_max_size(&self, ipv6: bool) -> u32 {
        let size = if ipv6 { self.gso_ipv6_max_size } else { self.gso_ipv4_max_size };
        size.unwrap_or(USUAL_GSO_MAX_SIZE)
    }

    /// Returns the port of a VXLAN device that can be Overlay's.
    ///
    /// # Errors
    /// The device is of another kind.
    pub(crate) fn overlay_vxlan_port(&self) -> Result<u16, Hinted> {
        match self.vxlan {
            Some(VxlanDevice { port, external: true }) => Ok(port),
            _ => Err(Hinted::new(
                format!(
                    "{} exists, but is not a VXLAN device in external mode, so it is not Overlay's",
                    self.name
                ),
                "set vxlan_device to an unused name, or remove that device",
            )),
        }
    }

    /// Checks that the device can be Overlay's gateway device.
    ///
    /// # Errors
    /// The device is of another kind.
    pub(crate) fn check_gateway(&self) -> Result<(), Hinted> {
        if self.kind == Some(InfoKind::Tun) {
            return Ok(());
        }
        Err(Hinted::new(
            format!("{} exists, but is not a TAP device, so it is not Overlay's", self.name),
            "set gateway_device to an unused name, or remove that device",
        ))
    }
}

impl From<LinkMessage> for Device {
    fn from(message: LinkMessage) -> Self {
        let mut device = Self {
            index: message.header.index,
            up: message.header.flags.contains(LinkFlags::Up),
            loopback: message.header.flags.contains(LinkFlags::Loopback),
            ..Self::default()
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => device.name = name,
                LinkAttribute::Mtu(mtu) => device.mtu = mtu,
                LinkAttribute::GsoIpv4MaxSize(bytes) => device.gso_ipv4_max_size = Some(bytes),
                LinkAttribute::GsoMaxSize(bytes) => device.gso_ipv6_max_size = Some(bytes),
                LinkAttribute::TsoMaxSize(bytes) => device.tso_max_size = bytes,
                LinkAttribute::Address(mac) => device.mac = mac,
                LinkAttribute::OperState(state) => device.operational = state == State::Up,
                LinkAttribute::CarrierUpCount(count) => device.carrier_ups = count,
                LinkAttribute::Link(index) => device.peer = Some(index),
                LinkAttribute::LinkNetNsId(id) => device.peer_netns = Some(id),
                LinkAttribute::Controller(index) => device.controller = Some(index),
                LinkAttribute::Group(group) => device.group = group,
                LinkAttribute::LinkInfo(infos) => device.read_info(infos),
                _ => {}
            }
        }
        device
    }
}

impl Device {
    fn read_info(&mut self, infos: Vec<LinkInfo>) {
        for info in infos {
            match info {
                LinkInfo::Kind(kind) => self.kind = Some(kind),
                LinkInfo::Data(InfoData::Vxlan(data)) => self.vxlan = Some(VxlanDevice::from(data)),
                LinkInfo::Data(InfoData::Bond(data)) => self.bond = Some(read_bond(data)),
                LinkInfo::Data(InfoData::Vlan(data))
                    if data.contains(&InfoVlan::Protocol(VlanProtocol::Ieee8021Q)) =>
                {
                    self.vlan_id = data
                        .iter()
                        .find_map(|info| if let InfoVlan::Id(id) = info { Some(*id) } else { None });
                }
                _ => {}
            }
        }
    }
}

fn read_bond(data: Vec<InfoBond>) -> Bond {
    let mut bond = Bond::default();
    for info in data {
        match info {
            InfoBond::Mode(mode) => bond.mode = mode.to_string(),
            InfoBond::XmitHashPolicy(policy) => bond.hash_policy = policy.to_string(),
            _ => {}
        }
    }
    bond
}

impl From<Vec<InfoVxlan>> for VxlanDevice {
    fn from(data: Vec<InfoVxlan>) -> Self {
        let mut vxlan = Self::default();
        for info in data {
            match info {
                InfoVxlan::Port(port) => vxlan.port = port,
                InfoVxlan::CollectMetadata(external) => vxlan.external = external,
                _ => {}
            }
        }
        vxlan
    }
}
