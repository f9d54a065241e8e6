//! Manages network devices, addresses and routes, over rtnetlink.
//!
//! This module carries out actions and reports the current state. The core decides which devices should exist. The
//! module never changes a device that is not Overlay's.
//!
//! | module | does |
//! |---|---|
//! | `device` | reads the kernel's description of a device |
//! | `dumps` | lists devices, addresses, routes, rules and neighbours |
//! | `exchange` | reads a dump, and repeats one that was interrupted |
//! | `vxlan` | creates the VXLAN device |
//! | `veth` | creates and configures endpoints' veth pairs |
//! | `far_end` | reads an endpoint's interface inside its namespace |
//! | `gateway` | creates the gateway device |
//! | `tunnel` | creates and configures the WireGuard device |
//! | `tunnel_routes` | leads packets of the host's network stack into it |
//! | `host_routes` | adds the host's routes to its endpoints |
//! | `subnet_markers` | the routes that keep Docker's bridges off the networks' subnets |
//! | `default_routes` | adds endpoints' default routes |
//! | `rules` | routes their replies |
//! | `rules_on_demand` | adds those rules only to a namespace that needs them |
//! | `inside` | reports new interfaces and default routes in the endpoints' namespaces |
//! | `path_mtu` | lets all their sockets use the MTUs that the kernel learns |
//! | `multicast_routes` | routes their multicasts in internal networks |
//! | `routes` | asks for routes, source addresses and local addresses |
//! | `overlaps` | finds the routes within the networks' subnets |
//! | `neighbours` | finds out whether a router answers, and which machines answer for an address |
//! | `next_hops` | finds the default routers, and asks them and other neighbours for floating addresses |
//! | `interfaces` | keeps the devices and addresses that were last read, and finds the underlay |
//! | `cards` | finds the network cards below the underlay, and what they segment |
//! | `generic` | finds families of generic netlink, and asks what a device's XDP can do |
//! | `monitor` | reports changes of devices and addresses |

mod cards;
mod default_routes;
mod device;
mod dumps;
pub(super) mod exchange;
mod far_end;
mod floating;
mod gateway;
pub(super) mod generic;
mod host_routes;
mod inside;
mod interfaces;
mod monitor;
mod multicast_routes;
mod neighbours;
mod next_hops;
mod overlaps;
mod path_mtu;
mod routes;
mod rules;
mod rules_on_demand;
mod subnet_markers;
#[cfg(test)]
mod tests;
mod tunnel;
mod tunnel_routes;
mod veth;
mod vxlan;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use futures_util::TryStreamExt as _;
use netlink_packet_route::link::{AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute, LinkMessage};
use netlink_sys::protocols::NETLINK_ROUTE;
use overlay_core::cluster::model::NetnsRef;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::links::{LinkAction, Underlay};
use parking_lot::Mutex;
use rtnetlink::{Handle, LinkGetRequest, LinkUnspec};

use super::netns;
use crate::process::tasks;
pub(super) use device::Device;
use exchange::Exchange;
pub use inside::InsideChange;
pub use interfaces::{Interfaces, OverlayDevices};
pub use monitor::NetlinkEvent;
pub use neighbours::NeighbourEntry;
pub use next_hops::{NextHop, OutsideRoute};
pub use routes::{OUTSIDE, RoutedDevices};
pub use tunnel_routes::TunnelRoutes;

/// A netlink client in one network namespace. It stays in that namespace.
pub struct Netlink {
    handle: Handle,
    /// Dumps do not use `handle`: see [`exchange`].
    dumps: Mutex<Exchange>,
}

impl Netlink {
    /// Opens a client in the calling thread's namespace, which is the agent's. It must be called within a runtime.
    ///
    /// # Errors
    /// The kernel refuses a netlink socket.
    pub fn open() -> Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection().context("cannot open a netlink socket")?;
        // The task ends when the last handle is dropped.
        tasks::spawn_finite("netlink", connection);
        let dumps = Exchange::open(NETLINK_ROUTE).context("cannot open a netlink socket")?;
        dumps.filter_in_kernel()?;
        Ok(Self { handle, dumps: Mutex::new(dumps) })
    }

    /// Opens a client in another namespace.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses a netlink socket.
    pub(super) async fn open_in(target: &NetnsRef) -> Result<Self> {
        netns::run_in(target, Self::open).await
    }

    /// Reads Overlay's devices.
    ///
    /// # Errors
    /// A device that does not belong to Overlay has the name of one of them, or the kernel fails.
    pub async fn observe(&self, config: &Config) -> Result<OverlayDevices> {
        self.interfaces().await?.overlay_devices(config, None)
    }

    /// Finds the device that has `address`. The other nodes know it as `advertised`.
    ///
    /// # Errors
    /// No device has it, or the kernel fails.
    pub async fn underlay(&self, address: IpAddr, advertised: IpAddr) -> Result<Underlay> {
        let interfaces = self.interfaces().await?;
        let to_nodes = self.devices_towards(address, &BTreeSet::new(), None, &interfaces).await?;
        interfaces.underlay(address, advertised, &to_nodes)
    }

    /// Lists the names of the interfaces in a namespace.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses.
    pub async fn interfaces_in(netns: &NetnsRef) -> Result<BTreeSet<String>> {
        let devices = Self::open_in(netns).await?.devices().await?;
        Ok(devices.into_iter().map(|device| device.name).collect())
    }

    /// Carries out one action. An action that is already done succeeds.
    ///
    /// # Errors
    /// The error names the device and the failed step. A device that could not be completed is removed again.
    pub async fn apply(&self, action: &LinkAction) -> Result<()> {
        let of_veth = || format!("veth pair {}", action.device());
        match action {
            LinkAction::CreateVxlan(spec) => {
                self.create_vxlan(spec).await.with_context(|| format!("VXLAN device {}", spec.name))
            }
            LinkAction::CreateGateway(name) => {
                self.create_gateway(name).await.with_context(|| format!("gateway device {name}"))
            }
            LinkAction::CreateVeth(spec) => self.create_veth(spec).await.with_context(of_veth),
            LinkAction::SetMtu(spec) => self.set_veth_mtu(spec).await.with_context(of_veth),
            LinkAction::SetGsoMaxSize(spec) => self.set_gso_max_size(spec).await.with_context(of_veth),
            LinkAction::CompleteVeth(spec) => self.complete_veth(spec).await.with_context(of_veth),
            LinkAction::RepairVeth(spec) => self.repair_veth(spec).await.with_context(of_veth),
            LinkAction::UpdateRoutes(spec) => self.update_routes(spec).await.with_context(of_veth),
            LinkAction::UpdateRules(spec) => Self::update_rules(spec).await.with_context(of_veth),
            LinkAction::SetUp(name) => self
                .set(LinkUnspec::new_with_name(name).up().build())
                .await
                .with_context(|| format!("bringing {name} up")),
            LinkAction::Delete(name) => self.delete(name).await,
        }
    }

    /// Lists all devices of the namespace.
    pub(super) async fn devices(&self) -> Result<Vec<Device>> {
        Ok(self.dump_links().context("listing the devices")?.into_iter().map(Device::from).collect())
    }

    /// Finds a device by its name.
    async fn find(&self, name: &str) -> Result<Option<Device>> {
        let found = first_device(self.handle.link().get().match_name(name.to_owned())).await;
        found.with_context(|| format!("looking for {name}"))
    }

    /// Finds a device by its index.
    async fn find_by_index(&self, index: u32) -> Result<Option<Device>> {
        let found = first_device(self.handle.link().get().match_index(index)).await;
        found.with_context(|| format!("looking for the device {index}"))
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let message = LinkUnspec::new_with_name(name).build();
        match self.handle.link().del_with_message(message).execute().await.map_err(to_io_error) {
            Err(error) if !is_errno(&error, libc::ENODEV) => {
                Err(error).with_context(|| format!("removing {name}"))
            }
            _ => Ok(()),
        }
    }

    /// Removes a device that could not be completed. The caller reports the cause.
    async fn remove_incomplete(&self, name: &str) {
        if let Err(error) = self.delete(name).await {
            tracing::warn!(device = name, error = format!("{error:#}"), "cannot remove an incomplete device");
        }
    }

    async fn add(&self, message: LinkMessage) -> io::Result<()> {
        self.handle.link().add(message).execute().await.map_err(to_io_error)
    }

    async fn set(&self, message: LinkMessage) -> io::Result<()> {
        self.handle.link().set(message).execute().await.map_err(to_io_error)
    }

    /// Keeps the kernel from giving the device a link-local address, so that the device sends nothing by itself. This
    /// request must be sent before the device is brought up, and separately: within one request, rtnetlink brings a
    /// device up first.
    async fn disable_link_local(&self, index: u32) -> io::Result<()> {
        let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![mode]))
            .build();
        match self.set(message).await {
            // A kernel without IPv6 assigns no such address.
            Err(error) if is_errno(&error, libc::EAFNOSUPPORT) => Ok(()),
            result => result,
        }
    }
}

async fn first_device(request: LinkGetRequest) -> io::Result<Option<Device>> {
    match request.execute().try_next().await.map_err(to_io_error) {
        Err(error) if is_errno(&error, libc::ENODEV) => Ok(None),
        result => Ok(result?.map(Device::from)),
    }
}

/// Converts the kernel's answer to an I/O error with its errno.
fn to_io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

fn is_errno(error: &io::Error, errno: i32) -> bool {
    error.raw_os_error() == Some(errno)
}
