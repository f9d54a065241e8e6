//! Asks the kernel for routes and for the source addresses that packets get.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result, ensure};
use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use nix::net::if_::if_indextoname;
use overlay_api::text::Hinted;
use overlay_core::cluster::underlay::HeldAddress;
use rtnetlink::RouteMessageBuilder;

use super::far_end::{destination, preferred_source};
use super::{Interfaces, Netlink, to_io_error};

/// Addresses that only a default route leads to. Nothing is sent to them: they serve to ask the kernel for its default
/// route.
pub const OUTSIDE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(1, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2606, 0x4700, 0x4700, 0, 0, 0, 0, 0x1001)),
];

/// The indices of devices, each with the destinations that are routed there.
pub type RoutedDevices = BTreeMap<u32, BTreeSet<IpAddr>>;

impl Netlink {
    /// Returns the source address of packets to `target`. Without a target, it returns that of packets that take the
    /// default route, and prefers IPv4.
    ///
    /// # Errors
    /// There is no route.
    pub async fn source_towards(&self, target: Option<IpAddr>) -> Result<IpAddr> {
        if let Some(target) = target {
            return self.source_to(target).await.with_context(|| format!("no route to {target}"));
        }
        let [ipv4, ipv6] = OUTSIDE;
        if let Ok(source) = self.source_to(ipv4).await {
            return Ok(source);
        }
        self.source_to(ipv6).await.context(Hinted::new(
            "this machine has no default route to tell which of its addresses to use",
            "set advertise_addr",
        ))
    }

    /// Returns whether the kernel delivers packets to this address locally.
    ///
    /// # Errors
    /// There is no route.
    pub(super) async fn is_local(&self, address: IpAddr) -> Result<bool> {
        Ok(self.route_to(address).await?.is_some_and(|route| route.header.kind == RouteType::Local))
    }

    /// Returns the devices by which packets from `source` reach these nodes. A route may have several. Without nodes,
    /// those of the default route are returned if `source` is on no network card. Rules may select by `udp_port`.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn devices_towards(
        &self,
        source: IpAddr,
        nodes: &BTreeSet<IpAddr>,
        udp_port: Option<u16>,
        interfaces: &Interfaces,
    ) -> Result<RoutedDevices> {
        if nodes.is_empty() && interfaces.is_on_loopback(source) {
            return self.devices_towards_outside(source).await;
        }
        self.devices_of_routes(source, nodes, udp_port).await
    }

    /// Returns the devices of the default route for packets from `source`.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn devices_towards_outside(&self, source: IpAddr) -> Result<RoutedDevices> {
        self.devices_of_routes(source, &OUTSIDE.into(), None).await
    }

    /// Returns the devices of the default routes, for IPv4 and for IPv6.
    pub async fn default_devices(&self) -> [Option<String>; 2] {
        let mut names = [None, None];
        for (name, target) in names.iter_mut().zip(OUTSIDE) {
            // The kernel answers with an error if there is no route.
            let attributes =
                self.route_to(target).await.into_iter().flatten().flat_map(|route| route.attributes);
            let index = attributes
                .filter_map(|it| if let RouteAttribute::Oif(index) = it { Some(index) } else { None })
                .next();
            *name = index.and_then(|index| if_indextoname(index).ok()?.into_string().ok());
        }
        names
    }

    async fn devices_of_routes(
        &self,
        source: IpAddr,
        targets: &BTreeSet<IpAddr>,
        udp_port: Option<u16>,
    ) -> Result<RoutedDevices> {
        let length = if source.is_ipv4() { 32 } else { 128 };
        let mut devices = RoutedDevices::new();
        for target in targets.iter().filter(|target| target.is_ipv4() == source.is_ipv4()) {
            let query = RouteMessageBuilder::<IpAddr>::new().destination_prefix(*target, length)?;
            let mut query = query.source_prefix(source, length)?.build();
            query.header.flags |= RouteFlags::FibMatch;
            if let Some(port) = udp_port {
                query
                    .attributes
                    .extend([RouteAttribute::IpProto(libc::IPPROTO_UDP as u8), RouteAttribute::Dport(port)]);
            }
            // A node without a route is reported when it does not reply.
            let Ok(Some(route)) = self.handle.route().get(query).execute().try_next().await else { continue };
            let indices = route.attributes.into_iter().flat_map(|attribute| match attribute {
                RouteAttribute::Oif(index) => vec![index],
                RouteAttribute::MultiPath(hops) => hops.iter().map(|hop| hop.interface_index).collect(),
                _ => Vec::new(),
            });
            for index in indices {
                devices.entry(index).or_default().insert(*target);
            }
        }
        Ok(devices)
    }

    /// Reads the addresses for which this machine accepts packets. Besides those of its devices, these may be addresses
    /// of load balancers, for which some clouds add routes alone.
    ///
    /// # Errors
    /// The kernel fails.
    pub fn local_addresses(&self) -> Result<BTreeSet<IpAddr>> {
        let mut addresses = BTreeSet::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let routes =
                self.dump_routes(family, Some(libc::RT_TABLE_LOCAL)).context("listing the local routes")?;
            let local = routes.iter().filter(|route| route.header.kind == RouteType::Local);
            let single = local.filter_map(destination).filter(|net| net.prefix_len() == net.max_prefix_len());
            addresses.extend(single.map(|net| net.addr()));
        }
        Ok(addresses)
    }

    pub(super) async fn route_to(&self, target: IpAddr) -> Result<Option<RouteMessage>> {
        let length = if target.is_ipv4() { 32 } else { 128 };
        let query = RouteMessageBuilder::<IpAddr>::new().destination_prefix(target, length)?.build();
        Ok(self.handle.route().get(query).execute().try_next().await.map_err(to_io_error)?)
    }

    async fn source_to(&self, target: IpAddr) -> Result<IpAddr> {
        self.route_to(target)
            .await?
            .as_ref()
            .and_then(preferred_source)
            .context("the route has no source address")
    }

    /// Reads all local addresses. Those that the kernel would not choose as a source address, and temporary ones (RFC
    /// 8981), come last.
    pub(super) async fn addresses(&self) -> Result<Vec<Address>> {
        let mut messages = self.dump_addresses().context("listing the addresses")?;
        messages.sort_by_key(|message| message.header.flags.contains(AddressHeaderFlags::Secondary));
        Ok(messages.iter().filter_map(Address::read).collect())
    }
}

/// An address of this machine, with its prefix length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    /// The index of the device that has it.
    pub(super) index: u32,
    pub(super) net: IpNet,
    flags: AddressHeaderFlags,
}

impl Address {
    fn read(message: &AddressMessage) -> Option<Self> {
        let (index, flags) = (message.header.index, message.header.flags);
        Some(Self { index, net: local_address(message).filter(|net| !net.addr().is_multicast())?, flags })
    }

    /// IPv6 marks its temporary addresses with the flag that IPv4 has for secondary ones.
    pub(super) fn is_primary(&self) -> bool {
        !self.flags.intersects(AddressHeaderFlags::Secondary | AddressHeaderFlags::Deprecated)
    }

    pub(super) fn held(&self) -> HeldAddress<u32> {
        let is_transient = self.net.addr().is_ipv6() && !self.is_primary();
        HeldAddress { device: self.index, net: self.net, is_transient }
    }

    /// Checks that the kernel uses the address.
    ///
    /// # Errors
    /// The reason why the kernel does not use it, or not yet.
    pub(super) fn check_usable(&self) -> Result<()> {
        let address = self.net.addr();
        ensure!(
            !self.flags.contains(AddressHeaderFlags::Dadfailed),
            "another machine has the address {address} as well, so the kernel does not use it"
        );
        // An optimistic address may be used while duplicate address detection runs (RFC 4429).
        ensure!(
            !self.flags.contains(AddressHeaderFlags::Tentative)
                || self.flags.contains(AddressHeaderFlags::Optimistic),
            "the kernel does not use the address {address} yet: it still checks whether another machine has it"
        );
        Ok(())
    }
}

/// Returns IFA_LOCAL if it is present, because on a point-to-point device IFA_ADDRESS is the peer's address
/// (rtnetlink(7)).
fn local_address(message: &AddressMessage) -> Option<IpNet> {
    let local = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    let address = local.or_else(|| {
        message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(address) => Some(*address),
            _ => None,
        })
    })?;
    IpNet::new(address, message.header.prefix_len).ok()
}
