//! Creates and configures the WireGuard device. Its key and its peers are set in [`crate::wireguard`].

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressScope};
use netlink_packet_route::link::InfoKind;
use overlay_api::model::Nat;
use overlay_api::text::Hinted;
use overlay_core::datapath::tunnel::UNUSED_ADDRESS;
use rtnetlink::{LinkMessageBuilder, LinkUnspec};

use super::{Netlink, is_errno, to_io_error};
use crate::wireguard;

impl Netlink {
    /// Creates the device in the kernel.
    ///
    /// # Errors
    /// The kernel has no WireGuard, or another device has the name.
    pub async fn create_tunnel(&self, name: &str) -> Result<()> {
        let message =
            LinkMessageBuilder::<LinkUnspec>::new_with_info_kind(InfoKind::Wireguard).name(name).build();
        match self.add(message).await {
            Err(error) if is_errno(&error, libc::EOPNOTSUPP) => Err(wireguard::missing(name).into()),
            Err(error) if is_errno(&error, libc::EEXIST) => {
                let cause = format!("{name} exists, but is not a WireGuard device, so it is not Overlay's");
                Err(Hinted::new(cause, "set tunnel_device to an unused name, or remove that device").into())
            }
            result => Ok(result?),
        }
    }

    /// Sets the device's MTU, and brings it up.
    ///
    /// # Errors
    /// The device is gone, or its port is in use.
    pub async fn complete_tunnel(&self, name: &str, mtu: u16) -> Result<()> {
        let index = self.find(name).await?.context("the device is gone")?.index;
        self.disable_link_local(index).await.context("disabling its IPv6 link-local address")?;
        let message = LinkUnspec::new_with_index(index).mtu(mtu.into()).up().build();
        self.set(message).await.context("bringing it up")
    }

    /// Gives the device [its address](overlay_core::datapath::tunnel::device_address), and removes other such addresses.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn set_tunnel_address(&self, index: u32, wanted: Option<IpAddr>) -> Result<()> {
        let (mut missing, mut former) = (wanted, Vec::new());
        for held in self.dump_addresses()?.into_iter().filter(|held| held.header.index == index) {
            let address = held.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(address) => Some(*address),
                _ => None,
            });
            if address == wanted {
                missing = None;
            } else if address.is_some_and(|address| address == UNUSED_ADDRESS || Nat::is_granted(address)) {
                former.push(held);
            }
        }
        // The new address comes first, because a device loses its routes with its last address.
        if let Some(address) = missing {
            self.add_tunnel_address(index, address).await?;
        }
        for held in former {
            self.handle.address().del(held).execute().await.map_err(to_io_error)?;
        }
        Ok(())
    }

    async fn add_tunnel_address(&self, index: u32, address: IpAddr) -> Result<()> {
        let mut request = self.handle.address().add(index, address, IpNet::from(address).prefix_len());
        request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
        if address == UNUSED_ADDRESS {
            // The kernel never chooses such an address as a source.
            request.message_mut().header.scope = AddressScope::Host;
        }
        request.execute().await.map_err(to_io_error).with_context(|| format!("adding the address {address}"))
    }
}
