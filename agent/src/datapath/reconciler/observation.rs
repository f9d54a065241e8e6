//! What the reconciler knows of the host: its devices, its addresses, and its routes to the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_core::config::Config;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::datapath::reconcile::tables::AddressEntry;
use overlayd_kernel::bpf::DataPath;
use overlayd_kernel::ipsec;
use overlayd_kernel::netlink::{Interfaces, Netlink, NetlinkEvent, RoutedDevices};
use tracing::warn;

/// The access to the kernel that all steps share, with what they have read of the host's network.
pub struct Kernel {
    pub(super) config: Config,
    pub(super) netlink: Netlink,
    pub(super) data_path: DataPath,
    /// The mark of the data path's own packets.
    pub(super) mark: u32,
    /// The host's devices and addresses, if they were read. The kernel reports their changes.
    pub(super) interfaces: Option<Interfaces>,
    /// The way to these VTEPs. The kernel reports no changed IPsec policies, so this is read again like the tables.
    to_nodes: Option<(BTreeSet<IpAddr>, ToNodes)>,
    /// The addresses for which the host has local routes. These are read again, too.
    local_addresses: Option<BTreeSet<IpAddr>>,
}

/// The way to the other nodes.
struct ToNodes {
    /// The devices that lead there.
    devices: RoutedDevices,
    /// Whether a policy demands IPsec on the way.
    ipsec: bool,
}

impl Kernel {
    pub(super) const fn new(config: Config, netlink: Netlink, data_path: DataPath, mark: u32) -> Self {
        Self { config, netlink, data_path, mark, interfaces: None, to_nodes: None, local_addresses: None }
    }

    pub(super) fn forget_routes(&mut self) {
        (self.to_nodes, self.local_addresses) = Default::default();
    }

    /// Reads the devices and addresses that may have changed, and returns whether they or the routes to other nodes
    /// differ. Most events come from the agent's own changes, which are already known.
    pub(super) async fn handle_events(&mut self, events: &BTreeSet<NetlinkEvent>) -> bool {
        let outdated = self.to_nodes.take_if(|(vteps, to_nodes)| {
            events.iter().any(|event| match event {
                NetlinkEvent::Routes(Some(subnet)) => vteps.iter().any(|vtep| subnet.contains(vtep)),
                // The kernel does not report the IPv4 routes that go with a device.
                NetlinkEvent::Device(index) => to_nodes.devices.contains_key(index),
                NetlinkEvent::Addresses | NetlinkEvent::Inside(_) => false,
                NetlinkEvent::Routes(None) | NetlinkEvent::Everything => true,
            })
        });
        let Some(interfaces) = &mut self.interfaces else { return true };
        let differs = self.netlink.update(interfaces, events).await.unwrap_or_else(|error| {
            warn!(error = format!("{error:#}"), "cannot read the changed devices");
            self.interfaces = None;
            true
        });
        differs || outdated.is_some()
    }

    /// Finds the device that has `address`, and the others that lead to these VTEPs. Other nodes know the address as
    /// `advertised`.
    ///
    /// # Errors
    /// No device has it, or the kernel fails.
    pub async fn underlay(
        &mut self,
        address: IpAddr,
        advertised: IpAddr,
        vteps: BTreeSet<IpAddr>,
    ) -> anyhow::Result<Underlay> {
        let known = self.to_nodes.take();
        self.interfaces().await?;
        let Some(interfaces) = &mut self.interfaces else { anyhow::bail!("the interfaces are unknown") };
        let to_nodes = match known {
            Some((known, to_nodes)) if known == vteps => to_nodes,
            _ => {
                let port = self.config.data_port;
                let devices = self.netlink.devices_towards(address, &vteps, Some(port), interfaces).await?;
                // The kernel does not report a new `gso_max_size`.
                let stale = devices.keys().copied().map(NetlinkEvent::Device).collect();
                self.netlink.update(interfaces, &stale).await?;
                ToNodes { devices, ipsec: ipsec::applies(address, &vteps, port)? }
            }
        };
        let underlay = interfaces.underlay(address, advertised, &to_nodes.devices);
        let ipsec = to_nodes.ipsec;
        self.to_nodes = Some((vteps, to_nodes));
        underlay.map(|underlay| if ipsec { underlay.with_ipsec() } else { underlay })
    }

    /// The underlay of a node behind NAT. Its VTEP is on the tunnel, so the devices are those that lead to these VTEPs, of which
    /// one is `manager`.
    ///
    /// # Errors
    /// There is no route to the manager, or the kernel fails.
    pub async fn underlay_behind_nat(
        &mut self,
        granted: IpAddr,
        manager: Option<IpAddr>,
        vteps: BTreeSet<IpAddr>,
    ) -> anyhow::Result<Underlay> {
        let private = self.netlink.source_towards(manager).await?;
        Ok(Underlay { vtep: granted, advertised: granted, ..self.underlay(private, private, vteps).await? })
    }

    /// The devices and addresses as they were last read, or none.
    pub fn known_interfaces(&self) -> Interfaces {
        self.interfaces.clone().unwrap_or_default()
    }

    pub(super) async fn interfaces(&mut self) -> anyhow::Result<&mut Interfaces> {
        let interfaces = match self.interfaces.take() {
            Some(interfaces) => interfaces,
            None => self.netlink.interfaces().await?,
        };
        Ok(self.interfaces.insert(interfaces))
    }

    /// The addresses of the host's devices, and those that only have a local route.
    pub(super) async fn host_addresses(&mut self) -> anyhow::Result<BTreeMap<IpAddr, AddressEntry>> {
        let interfaces = self.interfaces().await?;
        let of_devices = interfaces.addresses();
        let of_vpns = interfaces.ipv6_addresses_of_vpns();
        let routed = match &mut self.local_addresses {
            Some(addresses) => addresses,
            missing => missing.insert(self.netlink.local_addresses()?),
        };
        let mut entries: BTreeMap<_, _> =
            routed.union(&of_devices).map(|address| (*address, AddressEntry::default())).collect();
        for (address, vpn) in of_vpns {
            if self.netlink.devices_towards_outside(address).await?.contains_key(&vpn) {
                entries.insert(address, AddressEntry { vpn: Some(vpn) });
            }
        }
        Ok(entries)
    }

    /// No device has a floating address, so the default route from it may lead into any of the host's VPNs.
    pub(super) async fn entry_of_floating(&mut self, address: IpAddr) -> anyhow::Result<AddressEntry> {
        let of_vpns = self.interfaces().await?.ipv6_addresses_of_vpns();
        if address.is_ipv4() || of_vpns.is_empty() {
            return Ok(AddressEntry::default());
        }
        let devices = self.netlink.devices_towards_outside(address).await?;
        Ok(AddressEntry {
            vpn: of_vpns.into_iter().map(|(_, vpn)| vpn).find(|vpn| devices.contains_key(vpn)),
        })
    }
}
