//! The devices and addresses of the agent's network namespace, as they were last read.
//!
//! A host with hundreds of endpoints has as many devices, and for each veth device that the kernel lists, it searches all
//! namespaces. So the agent reads the whole list rarely, and otherwise only the parts that the kernel reports as changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use overlay_api::Offload;
use overlay_api::model::TunnelStage;
use overlay_api::text::Hinted;
use overlay_core::cluster::model::Attachment;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::cluster::underlay::{HeldAddress, is_link_local};
use overlay_core::config::Config;
use overlay_core::containers::exposure;
use overlay_core::datapath::reconcile::bond::{Bond, BondMember};
use overlay_core::datapath::reconcile::floating::Lan;
use overlay_core::datapath::reconcile::links::{
    BridgePort, GatewayDevice, HostDevice, Links, TunnelDevice, USUAL_GSO_MAX_SIZE, Underlay, Uplink, Veth,
    Vlan, Vpn, Vxlan,
};

use super::routes::{Address, RoutedDevices};
use super::{Device, InsideChange, Netlink, NetlinkEvent, generic};
use crate::driver;

/// The length of an Ethernet device's address.
const MAC_LENGTH: usize = 6;

/// The devices and addresses of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interfaces {
    devices: SharedMap<u32, Device>,
    by_name: SharedMap<String, u32>,
    /// The veth devices by the namespaces that they lead into, and all other devices under `None`.
    by_netns: SharedMap<Option<i32>, BTreeSet<u32>>,
    /// Sorted: the addresses that the kernel prefers as source addresses come first.
    addresses: Vec<Address>,
}

/// The devices that belong to Overlay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverlayDevices {
    /// The devices by their roles.
    pub links: Links,
    /// The index of each device, by its name.
    pub ifindexes: BTreeMap<String, u32>,
}

impl Netlink {
    /// Reads all devices and addresses.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn interfaces(&self) -> Result<Interfaces> {
        let mut interfaces = Interfaces::default();
        self.devices().await?.into_iter().for_each(|device| interfaces.replace(None, Some(device)));
        Ok(Interfaces { addresses: self.addresses().await?, ..interfaces })
    }

    /// The subnets of this machine's interfaces, sorted. Subnets of loopback and of Overlay's own devices are left out,
    /// and so are link-local ones.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn subnets(&self, config: &Config) -> Result<Vec<IpNet>> {
        let mut subnets = BTreeSet::new();
        for held in self.addresses().await?.iter().filter(|held| !is_link_local(held.net.addr())) {
            let device = self.find_by_index(held.index).await?;
            if device.is_some_and(|it| !it.loopback && !is_overlays(&it.name, config)) {
                subnets.insert(held.net.trunc());
            }
        }
        Ok(subnets.into_iter().collect())
    }

    /// Reads again what may have changed, and returns whether anything differs.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn update(&self, interfaces: &mut Interfaces, events: &BTreeSet<NetlinkEvent>) -> Result<bool> {
        let mut differs = false;
        for event in events {
            match event {
                NetlinkEvent::Device(index) => {
                    let now = self.find_by_index(*index).await?;
                    differs |= interfaces.devices.get(index) != now.as_ref();
                    interfaces.replace(Some(*index), now);
                }
                NetlinkEvent::Addresses => {
                    let now = self.addresses().await?;
                    differs |= std::mem::replace(&mut interfaces.addresses, now) != interfaces.addresses;
                }
                NetlinkEvent::Routes(_) | NetlinkEvent::Inside(_) => {}
                NetlinkEvent::Everything => {
                    let now = self.interfaces().await?;
                    differs |= std::mem::replace(interfaces, now) != *interfaces;
                }
            }
        }
        Ok(differs)
    }

    /// Reads one device again by its name, after the agent itself changed it.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn update_named(&self, interfaces: &mut Interfaces, name: &str) -> Result<()> {
        let now = self.find(name).await?;
        interfaces.replace(interfaces.index_of(name), now);
        Ok(())
    }
}

impl Interfaces {
    /// Removes the device with the index `old`, and adds or replaces the `new` one.
    fn replace(&mut self, old: Option<u32>, new: Option<Device>) {
        for index in old.into_iter().chain(new.as_ref().map(|it| it.index)) {
            let Some(old) = self.devices.remove(&index) else { continue };
            if self.index_of(&old.name) == Some(index) {
                self.by_name.remove(&old.name);
            }
            let mut others = self.by_netns.remove(&far_netns(&old)).unwrap_or_default();
            others.remove(&index);
            self.by_netns.extend((!others.is_empty()).then_some((far_netns(&old), others)));
        }
        if let Some(new) = new {
            self.by_name.insert(new.name.clone(), new.index);
            self.by_netns.entry(far_netns(&new)).or_default().insert(new.index);
            self.devices.insert(new.index, new);
        }
    }

    fn leading_into(&self, netns: Option<i32>) -> impl Iterator<Item = &Device> {
        self.by_netns.get(&netns).into_iter().flatten().map(|index| &self.devices[index])
    }

    /// The veth devices that lead into the same namespace as this one.
    fn beside<'a>(&'a self, device: &'a Device) -> impl Iterator<Item = &'a Device> {
        far_netns(device).into_iter().flat_map(move |netns| self.leading_into(Some(netns)))
    }

    /// The devices with these names, or all.
    fn named(&self, only: Option<&BTreeSet<String>>) -> Vec<&Device> {
        let Some(names) = only else { return self.devices.values().collect() };
        names.iter().filter_map(|name| self.devices.get(self.by_name.get(name)?)).collect()
    }

    /// The names of the devices that differ from those `before`, and of all that lead into the same namespaces.
    pub fn changed_since(&self, before: &Self) -> BTreeSet<String> {
        let changed = self.devices.changes_since(&before.devices).flat_map(|(_, old, new)| [old, new]);
        changed.flatten().flat_map(|it| self.beside(it).chain([it])).map(|it| it.name.clone()).collect()
    }

    /// Selects Overlay's devices: the endpoints' veth devices by their prefix, and the others by their names.
    ///
    /// # Errors
    /// A device that does not belong to Overlay has one of these names.
    pub fn overlay_devices(
        &self,
        config: &Config,
        only: Option<&BTreeSet<String>>,
    ) -> Result<OverlayDevices> {
        let mut observed = OverlayDevices::default();
        for device in self.named(only) {
            if device.name == config.vxlan_device {
                let port = device.overlay_vxlan_port()?;
                observed.links.vxlan = Some(Vxlan { name: device.name.clone(), port, up: device.up });
            } else if device.name == config.gateway_device {
                device.check_gateway()?;
                observed.links.gateway = Some(GatewayDevice { name: device.name.clone(), up: device.up });
            } else if device.name == config.tunnel_device
                && let Some(tunnel) = device.as_tunnel()
            {
                observed.links.tunnel = Some(tunnel);
            } else if device.is_veth() && Attachment::is_host_ifname(&device.name, &config.veth_prefix) {
                let veth = Veth {
                    mtu: device.mtu16(),
                    gso_max_size: device.gso_max_size(true),
                    up: device.up,
                    flaps: device.carrier_ups.saturating_sub(1),
                };
                observed.links.veths.insert(device.name.clone(), veth);
            } else {
                continue;
            }
            observed.ifindexes.insert(device.name.clone(), device.index);
        }
        Ok(observed)
    }

    /// Finds the device that has `address`, and the others among those that lead to the other nodes. These know the
    /// address as `advertised`.
    ///
    /// # Errors
    /// No device has it, or the kernel does not use the address (yet).
    pub fn underlay(
        &self,
        address: IpAddr,
        advertised: IpAddr,
        to_nodes: &RoutedDevices,
    ) -> Result<Underlay> {
        let holder =
            self.holder(address).with_context(|| format!("address {address} is on no interface yet"))?;
        holder.check_usable()?;
        let device = self.devices.get(&holder.index);
        let device = device.with_context(|| format!("the interface that held {address} is gone"))?;
        let routed = to_nodes.iter().filter_map(|(index, vteps)| Some((self.devices.get(index)?, vteps)));
        let mut vpns: Vec<_> = routed.clone().filter(|(device, _)| device.mac.is_empty()).collect();
        let mut cards: Vec<_> = routed
            .map(|(device, _)| device)
            .filter(|device| !device.loopback && device.mac.len() == MAC_LENGTH)
            .collect();
        // Hosts with several equal ways to the others have their address on none of these.
        let device = if device.leads_nowhere() {
            cards.first().copied().or(vpns.first().map(|(vpn, _)| *vpn)).with_context(|| {
                format!("{address} is on {}, and no NIC or VPN leads to other nodes", device.name)
            })?
        } else {
            device
        };
        let no_vteps = BTreeSet::new();
        if device.mac.is_empty() {
            // A card leads to a node only because the VPN's route is missing, and must neither send nor accept its packets.
            cards.clear();
            if vpns.iter().all(|(vpn, _)| vpn.index != device.index) {
                vpns.push((device, &no_vteps));
            }
        } else if device.mac.len() != MAC_LENGTH {
            return Err(Hinted::new(
                format!(
                    "{address} is on {}, whose headers are not Ethernet's, so it cannot be the underlay",
                    device.name
                ),
                "use an address of a NIC, or of a VPN such as WireGuard",
            )
            .into());
        }
        let others = cards.iter().filter(|other| other.index != device.index);
        let all = cards.iter().copied().chain(vpns.iter().map(|(vpn, _)| *vpn));
        let kind = device.kind();
        let candidates = self.devices.values().take_while(|_| device.bond.is_some());
        let members = Vec::from_iter(candidates.filter(|it| it.controller == Some(device.index))).into_iter();
        let lower =
            device.peer.filter(|_| kind.as_deref() != Some("veth")).and_then(|it| self.devices.get(&it));
        let is_bridge = |it: &Device| matches!(it.kind().as_deref(), Some("bridge" | "openvswitch"));
        let has_vlans = |device: &Device| self.leading_into(None).any(|other| other.is_vlan_on(device));
        Ok(Underlay {
            mtu: all.clone().map(Device::mtu16).fold(device.mtu16(), u16::min),
            gso_max_size: all
                .chain([device])
                .map(|device| device.gso_max_size(address.is_ipv6()))
                .fold(self.largest_vxlan_frame(), u32::min)
                .max(USUAL_GSO_MAX_SIZE),
            vpns: vpns
                .into_iter()
                .map(|(vpn, vteps)| Vpn {
                    device: vpn.name.clone(),
                    ifindex: vpn.index,
                    vteps: vteps.clone(),
                })
                .collect(),
            others: others.map(|other| Uplink { device: other.name.clone(), ifindex: other.index }).collect(),
            is_bridged: [Some(device), lower].into_iter().flatten().any(is_bridge),
            has_vlans: members.clone().chain([device]).any(has_vlans),
            vlan: self.vlan_on_nic(device),
            has_multi_buffer_xdp: kind.is_none() && generic::has_multi_buffer_xdp(device.index) == Some(true),
            has_striding_rq: driver::private_flag(&device.name, "rx_striding_rq"),
            bond: device
                .bond
                .clone()
                .map(|bond| Bond { members: members.map(bond_member).collect(), ..bond }),
            driver: if kind.is_none() { driver::driver(&device.name) } else { None },
            kind,
            device: device.name.clone(),
            ifindex: device.index,
            vtep: address,
            advertised,
            ipsec: false,
            tunnel: TunnelStage::Off,
        })
    }

    /// Describes a device that is a VLAN directly on a NIC of this namespace.
    fn vlan_on_nic(&self, device: &Device) -> Option<Vlan> {
        let (id, nic) = (device.vlan_id?.try_into().ok()?, self.devices.get(&device.peer?)?);
        if device.peer_netns.is_some() || nic.kind().is_some() {
            return None;
        }
        let keeps_tag = matches!(
            driver::offloads(&nic.name, ["rx-vlan-hw-parse"]),
            [Offload::Off | Offload::Unavailable]
        );
        Some(Vlan { id, nic: nic.name.clone(), nic_ifindex: nic.index, keeps_tag })
    }

    /// Finds the veth pairs of others that lead into the same namespace as the one with an index.
    pub fn bridges_beside(&self, index: u32, config: &Config) -> Vec<BridgePort> {
        let port =
            |it: &Device| Some(BridgePort { name: it.name.clone(), ifindex: it.index, far_index: it.peer? });
        let beside = self.devices.get(&index).into_iter().flat_map(|device| self.beside(device));
        beside.filter(|it| !is_overlays(&it.name, config)).filter_map(port).collect()
    }

    /// The ids of the namespaces that the endpoints' veth pairs lead into, by the indexes of their host ends. The host's own has none.
    pub fn endpoint_namespaces(
        &self,
        config: &Config,
        only: Option<&BTreeSet<String>>,
    ) -> BTreeMap<u32, u32> {
        let veths = self
            .named(only)
            .into_iter()
            .filter(|it| Attachment::is_host_ifname(&it.name, &config.veth_prefix));
        veths.filter_map(|it| Some((it.index, it.peer_netns?.try_into().ok()?))).collect()
    }

    /// The names of the veth devices to whose other ends a change matters.
    pub fn concerned_by(&self, change: InsideChange) -> impl Iterator<Item = &str> {
        let is_concerned = move |device: &&Device| {
            device.peer_netns.zip(device.peer).is_some_and(|(netns, index)| change.concerns(netns, index))
        };
        let devices = match change {
            InsideChange::Device { netns, .. } | InsideChange::LostRoute(netns) => {
                self.leading_into(Some(netns)).collect()
            }
            InsideChange::Unknown => self.named(None),
        };
        devices.into_iter().filter(is_concerned).map(|it| it.name.as_str())
    }

    /// The index of the other end of a veth pair, in that end's namespace.
    pub fn far_index(&self, index: u32) -> Option<u32> {
        self.devices.get(&index)?.peer
    }

    /// The card in whose subnet an address is. One with a link comes first.
    pub fn lan_of(&self, address: IpAddr, config: &Config) -> Option<Lan> {
        let around =
            self.addresses.iter().filter(|held| held.net.contains(&address) && !self.is_bridge_gateway(held));
        let devices = around.filter_map(|held| Some((self.devices.get(&held.index)?, held.net)));
        let lan = |(device, net): (&Device, IpNet)| {
            Some(Lan {
                device: device.index,
                net,
                mac: device.mac.as_slice().try_into().ok()?,
                is_up: device.operational,
            })
        };
        devices
            .filter(|(it, _)| !it.loopback && !is_overlays(&it.name, config))
            .filter_map(lan)
            .min_by_key(|lan| !lan.is_up)
    }

    /// The subnets of the bridges that container runtimes make, which have their subnet's first address.
    pub fn bridge_subnets(&self) -> Vec<IpNet> {
        self.addresses
            .iter()
            .filter(|held| self.is_bridge_gateway(held))
            .map(|held| held.net.trunc())
            .collect()
    }

    /// The addresses from which this host's programs and containers can reach a published port: its own, and its bridges' subnets.
    pub fn own_prefixes(&self, config: &Config) -> BTreeSet<IpNet> {
        let own = self.addresses.iter().filter(|held| {
            !is_link_local(held.net.addr())
                && !held.net.addr().is_loopback()
                && self.devices.get(&held.index).is_some_and(|device| !is_overlays(&device.name, config))
        });
        own.map(|held| if self.is_bridge_gateway(held) { held.net.trunc() } else { held.net.addr().into() })
            .collect()
    }

    /// A bridge with a network card among its ports is part of a LAN, whichever address it has.
    fn is_bridge_gateway(&self, held: &Address) -> bool {
        let has_card =
            || self.devices.values().any(|port| port.controller == Some(held.index) && port.is_card());
        self.is_bridge(held.index) && held.net.hosts().next() == Some(held.net.addr()) && !has_card()
    }

    /// The names of the bridges that have a network card among their ports.
    pub fn lan_bridges(&self) -> BTreeSet<String> {
        let controllers =
            self.devices.values().filter(|port| port.is_card()).filter_map(|port| port.controller);
        let bridges = controllers.filter_map(|index| self.devices.get(&index)).filter(|it| it.is_bridge());
        bridges.map(|bridge| bridge.name.clone()).collect()
    }

    /// The indexes of the bridges that have an address.
    pub fn bridges(&self) -> BTreeSet<u32> {
        self.addresses.iter().map(|held| held.index).filter(|index| self.is_bridge(*index)).collect()
    }

    fn is_bridge(&self, index: u32) -> bool {
        self.devices.get(&index).is_some_and(Device::is_bridge)
    }

    /// The largest frame that the kernel can carry in VXLAN. Its VXLAN devices tell.
    fn largest_vxlan_frame(&self) -> u32 {
        let vxlans =
            self.leading_into(None).filter(|device| device.vxlan.is_some_and(|vxlan| vxlan.external));
        vxlans.map(|device| device.tso_max_size).min().unwrap_or(USUAL_GSO_MAX_SIZE)
    }

    /// The WireGuard device with this name, and its index.
    pub fn tunnel(&self, name: &str) -> Option<(TunnelDevice, u32)> {
        let device = self.devices.get(&self.index_of(name)?)?;
        Some((device.as_tunnel()?, device.index))
    }

    /// The entry of an address of this machine.
    fn holder(&self, address: IpAddr) -> Option<&Address> {
        self.addresses.iter().find(|held| held.net.addr() == address)
    }

    /// Whether no network card has this address, but loopback or a dummy device.
    pub fn is_on_loopback(&self, address: IpAddr) -> bool {
        self.holder(address).and_then(|held| self.devices.get(&held.index)).is_some_and(Device::leads_nowhere)
    }

    /// Whether the device with this name exists, and has no link. For a veth device, one of its ends is down.
    pub fn lacks_link(&self, name: &str) -> bool {
        self.index_of(name).is_some_and(|index| !self.devices[&index].operational)
    }

    /// This machine's addresses in private networks of a family, with their prefix lengths and the MTUs of their devices. The
    /// bridges of container runtimes, which come and go and have their subnet's first address, are left out.
    pub fn private_addresses(&self, config: &Config, ipv4: bool) -> Vec<(IpNet, u16)> {
        let is_private = |net: IpNet| match net.addr() {
            IpAddr::V4(address) => ipv4 && address.is_private(),
            IpAddr::V6(address) => !ipv4 && address.is_unique_local(),
        };
        let usable = self.addresses.iter().filter(|held| is_private(held.net)).filter_map(|held| {
            let device = self.devices.get(&held.index)?;
            (!device.loopback && !is_overlays(&device.name, config) && !self.is_bridge_gateway(held))
                .then(|| (held.net, device.mtu16()))
        });
        usable.collect()
    }

    /// The devices with an address of this machine, without loopback and those of Overlay. Devices with other headers than
    /// Ethernet's, such as IPIP tunnels, are left out.
    pub fn of_host(&self, config: &Config) -> BTreeSet<HostDevice> {
        let held = self.addresses.iter().filter(|held| !is_link_local(held.net.addr()));
        let devices = held.filter_map(|held| self.devices.get(&held.index));
        let of_host = devices.filter(|device| !device.loopback && !is_overlays(&device.name, config));
        let device = |device: &Device| {
            let has_ethernet = device.mac.len() == MAC_LENGTH;
            (has_ethernet || device.mac.is_empty())
                .then(|| HostDevice { name: device.name.clone(), has_ethernet })
        };
        of_host.filter_map(device).collect()
    }

    /// The IPv6 addresses of devices without Ethernet headers, each with the device's index.
    pub fn ipv6_addresses_of_vpns(&self) -> Vec<(IpAddr, u32)> {
        let is_vpn = |index: &u32| self.devices.get(index).is_some_and(|device| device.mac.is_empty());
        let all = self.addresses.iter().map(|held| (held.net.addr(), held.index));
        all.filter(|(address, index)| address.is_ipv6() && !is_link_local(*address) && is_vpn(index))
            .collect()
    }

    /// The addresses of all devices but Overlay's, by MAC address. That is empty for devices that lead nowhere.
    pub fn addresses_by_mac(&self, config: &Config) -> BTreeMap<Vec<u8>, BTreeSet<IpAddr>> {
        let mut cards: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        // The tunnel has the address of a node behind NAT.
        let counts =
            |device: &&Device| !is_overlays(&device.name, config) || device.name == config.tunnel_device;
        for device in self.devices.values().filter(counts) {
            let held = self.addresses.iter().filter(|held| held.index == device.index);
            let mac = if device.leads_nowhere() { Vec::new() } else { device.mac.clone() };
            cards.entry(mac).or_default().extend(held.map(|held| held.net.addr()));
        }
        cards
    }

    /// The names of all devices.
    pub fn names(&self) -> impl Iterator<Item = String> {
        self.devices.values().map(|device| device.name.clone())
    }

    /// Finds a device's index by its name.
    pub fn index_of(&self, name: &str) -> Option<u32> {
        self.by_name.get(&name.to_owned()).copied()
    }

    /// The addresses of the device with this name, without secondary and temporary ones.
    pub fn primary_addresses(&self, name: &str) -> Option<Vec<IpAddr>> {
        let index = self.index_of(name)?;
        let own = self.addresses.iter().filter(|address| address.index == index && address.is_primary());
        Some(own.map(|address| address.net.addr()).collect())
    }

    /// The addresses that the kernel uses, with the indices of their devices.
    pub fn held_addresses(&self) -> Vec<HeldAddress<u32>> {
        self.addresses.iter().filter(|address| address.check_usable().is_ok()).map(Address::held).collect()
    }

    /// The temporary and deprecated IPv6 addresses.
    pub fn transient_addresses(&self) -> BTreeSet<IpAddr> {
        let held = self.addresses.iter().map(Address::held);
        held.filter(|it| it.is_transient).map(|it| it.net.addr()).collect()
    }

    /// All addresses of this machine, on any device.
    pub fn addresses(&self) -> BTreeSet<IpAddr> {
        self.addresses.iter().map(|held| held.net.addr()).collect()
    }
}

fn bond_member(Device { name, .. }: &Device) -> BondMember {
    BondMember {
        device: name.clone(),
        driver: driver::driver(name),
        has_queue_per_cpu: driver::has_queue_per_cpu(name) == Some(true),
    }
}

fn far_netns(device: &Device) -> Option<i32> {
    device.peer_netns.filter(|_| device.is_veth())
}

fn is_overlays(name: &str, config: &Config) -> bool {
    name == config.vxlan_device
        || name == config.gateway_device
        || name == config.tunnel_device
        || Attachment::is_host_ifname(name, &config.veth_prefix)
        || name.starts_with(exposure::IFNAME_PREFIX)
}
