//! Creates endpoints' veth pairs: one end is in the agent's namespace, the other one in the endpoint's.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags};
use netlink_packet_route::link::{InfoData, InfoVeth, LinkAttribute, LinkMessage};
use overlay_api::model::DefaultRoute;
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::links::VethSpec;
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};

use super::{Device, Netlink, is_errno, to_io_error};
use crate::netns;

const OPERATIONAL_TRIES: usize = 100;
const OPERATIONAL_INTERVAL: Duration = Duration::from_millis(1);
const MULTICAST_STEP: &str = "setting the routes for multicast";

impl Netlink {
    /// Creates a veth pair, configures the end in the endpoint's namespace (the far end), and brings both ends up, the
    /// host's end last. So a pair whose host end is up is complete. A pair that an interrupted run left incomplete is
    /// completed.
    pub(super) async fn create_veth(&self, spec: &VethSpec) -> Result<()> {
        if let Some(name) = &spec.far_end.handover_ifname {
            return self.create_for_handover(spec, name).await;
        }
        let inside = Self::open_in(&spec.netns).await?;
        if let Some(host) = self.find(&spec.host_ifname).await? {
            ensure!(host.is_veth(), Hinted::new("a device of another kind has that name", "set veth_prefix"));
            match inside.far_end(&host).await? {
                Some(far) if far.name == spec.ifname && far.mac == spec.mac.bytes() => {
                    return self.configure_veth(spec, &inside).await;
                }
                // The pair leads to another namespace or to another endpoint.
                _ => self.delete(&spec.host_ifname).await?,
            }
        }
        self.add_veth(spec).await?;
        let configured = self.configure_veth(spec, &inside).await;
        if configured.is_err() {
            self.remove_incomplete(&spec.host_ifname).await;
        }
        configured
    }

    /// Creates a veth pair whose far end stays on the host under this name, for a container runtime to take.
    async fn create_for_handover(&self, spec: &VethSpec, name: &str) -> Result<()> {
        self.delete(&spec.host_ifname).await?;
        self.add(pair(spec, name, None)).await.context("creating the pair")?;
        let host = self.find(&spec.host_ifname).await?.context("the host's end is gone")?;
        self.disable_link_local(host.index).await.context("disabling its IPv6 link-local address")?;
        self.set(LinkUnspec::new_with_index(host.index).up().build())
            .await
            .context("bringing the host's end up")
    }

    /// Configures a far end that a container runtime has moved into the namespace, and has given its addresses.
    pub(super) async fn complete_veth(&self, spec: &VethSpec) -> Result<()> {
        let (inside, _, far) = self.both_ends(spec).await?;
        if far.name != spec.ifname {
            inside.rename(&far, &spec.ifname).await.with_context(|| format!("naming {}", spec.ifname))?;
            return self.restore_veth(spec).await;
        }
        inside.add_addresses(spec, &far).await?;
        if spec.default_route != DefaultRoute::ByRuntime {
            inside.add_default_routes(spec, far.index).await?;
        }
        inside.add_further_routes(spec, &far).await?;
        inside.wait_operational(spec, &far.name).await
    }

    /// Renames a device, which Linux 6.1 allows only while it is down. The runtime still finds it by its former name.
    async fn rename(&self, device: &Device, name: &str) -> io::Result<()> {
        self.set(LinkUnspec::new_with_index(device.index).down().build()).await?;
        self.set(LinkUnspec::new_with_index(device.index).name(name.to_owned()).build()).await?;
        let alternative = self.handle.link().property_add(device.index).alt_ifname(&[&device.name]);
        alternative.execute().await.map_err(to_io_error)
    }

    /// Gives a far end its addresses and routes again, unless it is down. No runtime puts its default route back, so it gets ours.
    pub(super) async fn repair_veth(&self, spec: &VethSpec) -> Result<()> {
        let (inside, _, far) = self.both_ends(spec).await?;
        if !far.up {
            return Ok(());
        }
        inside.add_addresses(spec, &far).await?;
        inside.add_default_routes(spec, far.index).await?;
        inside.add_further_routes(spec, &far).await
    }

    /// Sets a far end up, and gives it its MAC address, its addresses and its routes again.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses.
    pub async fn restore_veth(&self, spec: &VethSpec) -> Result<()> {
        let (inside, _, far) = self.both_ends(spec).await?;
        // A far end without its addresses may be the port of a bridge, behind which another device has the MAC address.
        let is_own = |net: IpNet| spec.addresses.iter().any(|own| own.addr() == net.addr());
        if far.mac != spec.mac.bytes()
            && inside.addresses().await?.iter().any(|it| it.index == far.index && is_own(it.net))
        {
            let link = LinkUnspec::new_with_index(far.index).address(spec.mac.bytes().to_vec()).build();
            inside.set(link).await.with_context(|| format!("setting the MAC address of {}", far.name))?;
        }
        // The route to the subnet comes back only with the link.
        for link in [LinkUnspec::new_with_index(far.index).down(), LinkUnspec::new_with_index(far.index).up()]
        {
            inside.set(link.build()).await.with_context(|| format!("bringing {} up", far.name))?;
        }
        self.repair_veth(spec).await?;
        inside.wait_operational(spec, &far.name).await
    }

    /// Adds the routes and rules of a far end, but those of the main table.
    async fn add_further_routes(&self, spec: &VethSpec, far: &Device) -> Result<()> {
        if spec.netns.is_host() {
            self.add_exposed_routes(&spec.addresses, far.index).await?;
        }
        if spec.far_end.routes_multicast {
            self.add_multicast_routes(far.index).await.context(MULTICAST_STEP)?;
        }
        self.add_rules(spec, far).await
    }

    pub(super) async fn update_routes(&self, spec: &VethSpec) -> Result<()> {
        let (inside, _, far) = self.both_ends(spec).await?;
        if spec.far_end.routes_multicast {
            inside.add_multicast_routes(far.index).await.context(MULTICAST_STEP)?;
        } else {
            inside.remove_multicast_routes(far.index).await.context(MULTICAST_STEP)?;
        }
        inside.adapt_rules(spec, &far).await
    }

    /// Returns a client in the endpoint's namespace, the host's end, and the far end.
    async fn both_ends(&self, spec: &VethSpec) -> Result<(Self, Device, Device)> {
        let inside = Self::open_in(&spec.netns).await?;
        let host = self.find(&spec.host_ifname).await?.context("the device is gone")?;
        let far = inside.far_end(&host).await?.context("the far end is no longer in the namespace")?;
        Ok((inside, host, far))
    }

    /// Sets the MTU of both ends, that of the far end first, so that it never sends packets that are too large for the
    /// host's end.
    pub(super) async fn set_veth_mtu(&self, spec: &VethSpec) -> Result<()> {
        let (inside, host, far) = self.both_ends(spec).await?;
        let mtu = u32::from(spec.mtu);
        let step = || format!("setting the MTU to {mtu}");
        inside.set(LinkUnspec::new_with_index(far.index).mtu(mtu).build()).await.with_context(step)?;
        self.set(LinkUnspec::new_with_index(host.index).mtu(mtu).build()).await.with_context(step)
    }

    /// The host's end comes last, because it stands for both when the pair is read.
    pub(super) async fn set_gso_max_size(&self, spec: &VethSpec) -> Result<()> {
        let (inside, host, far) = self.both_ends(spec).await?;
        let request =
            |device: Device| with_gso_max_size(LinkUnspec::new_with_index(device.index).build(), spec);
        inside.set(request(far)).await?;
        Ok(self.set(request(host)).await?)
    }

    pub(super) async fn add_veth(&self, spec: &VethSpec) -> Result<()> {
        let target = netns::open(&spec.netns)?;
        match self.add(pair(spec, &spec.ifname, Some(target.as_raw_fd()))).await {
            Err(error) if is_errno(&error, libc::EEXIST) => bail!(Hinted::new(
                format!(
                    "the namespace {} already has an interface named {}",
                    spec.netns.path.display(),
                    spec.ifname
                ),
                "give another name"
            )),
            result => result.context("creating the pair"),
        }
    }

    async fn configure_veth(&self, spec: &VethSpec, inside: &Self) -> Result<()> {
        let host = self.find(&spec.host_ifname).await?.context("the host's end is gone")?;
        let far = inside.far_end(&host).await?.context("the far end is gone")?;
        self.disable_link_local(host.index).await.context("disabling its IPv6 link-local address")?;
        inside.add_addresses(spec, &far).await?;
        inside
            .set(LinkUnspec::new_with_index(far.index).mtu(u32::from(spec.mtu)).up().build())
            .await
            .with_context(|| format!("bringing {} up", spec.ifname))?;
        inside.add_default_routes(spec, far.index).await?;
        inside.add_further_routes(spec, &far).await?;
        self.set(LinkUnspec::new_with_index(host.index).mtu(u32::from(spec.mtu)).up().build())
            .await
            .context("bringing the host's end up")?;
        inside.wait_operational(spec, &spec.ifname).await
    }

    /// Waits until the far end can send and receive. Two jobs of the kernel run after both ends are up. The first one
    /// starts the far end's transmit queue. Until then, packets are dropped, and an ARP request is repeated only after
    /// a second. Recent kernels run this job before they answer a request for a single device (`linkwatch_sync_dev`,
    /// net/core/link_watch.c), so one request is enough. The second job makes the kernel accept packets for the IPv6
    /// addresses, also for those without duplicate address detection (`addrconf_dad_work`, net/ipv6/addrconf.c). The
    /// wait ends after a while, because somebody may take the far end down meanwhile.
    async fn wait_operational(&self, spec: &VethSpec, ifname: &str) -> Result<()> {
        for _ in 0..OPERATIONAL_TRIES {
            let far = self.find(ifname).await?.context("the far end is gone")?;
            if far.operational && self.receives_packets_for(&spec.addresses).await {
                break;
            }
            tokio::time::sleep(OPERATIONAL_INTERVAL).await;
        }
        Ok(())
    }

    async fn receives_packets_for(&self, addresses: &[IpNet]) -> bool {
        for address in addresses {
            if !self.is_local(address.addr()).await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    /// Finds the other end of a veth pair, if it is in this client's namespace. Both ends name each other's index.
    pub(super) async fn far_end(&self, host: &Device) -> Result<Option<Device>> {
        let devices = self.devices().await?;
        Ok(devices.into_iter().find(|device| {
            device.is_veth() && host.peer == Some(device.index) && device.peer == Some(host.index)
        }))
    }

    async fn add_addresses(&self, spec: &VethSpec, far: &Device) -> Result<()> {
        configure_ipv6(spec, &far.name).await.with_context(|| format!("configuring IPv6 on {}", far.name))?;
        for address in &spec.addresses {
            let added = self.add_address(far.index, *address).await;
            added.with_context(|| format!("adding {address} to {}", far.name))?;
        }
        Ok(())
    }

    async fn add_address(&self, index: u32, address: IpNet) -> io::Result<()> {
        let mut request = self.handle.address().add(index, address.addr(), address.prefix_len()).replace();
        if address.addr().is_ipv6() {
            // The address comes from a block of this node, so no other machine can have it. Without duplicate address
            // detection, the endpoint can use the address at once.
            let message = request.message_mut();
            message.header.flags |= AddressHeaderFlags::Nodad;
            message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad));
        }
        request.execute().await.map_err(to_io_error)
    }
}

/// The request for a pair whose far end has this name, in the namespace with this descriptor or in the host's.
fn pair(spec: &VethSpec, far_name: &str, netns: Option<RawFd>) -> LinkMessage {
    let mtu = u32::from(spec.mtu);
    let mut peer = LinkUnspec::new_with_name(far_name).address(spec.mac.bytes().to_vec()).mtu(mtu);
    if let Some(netns) = netns {
        peer = peer.setns_by_fd(netns);
    }
    let host = LinkMessageBuilder::<LinkVeth>::new(&spec.host_ifname, far_name)
        .set_info_data(InfoData::Veth(InfoVeth::Peer(with_gso_max_size(peer.build(), spec))))
        .mtu(mtu);
    with_gso_max_size(host.build(), spec)
}

/// Kernels before 6.3 ignore the size for IPv4.
fn with_gso_max_size(mut link: LinkMessage, spec: &VethSpec) -> LinkMessage {
    let sizes = [LinkAttribute::GsoMaxSize, LinkAttribute::GsoIpv4MaxSize];
    link.attributes.extend(sizes.map(|size| size(spec.gso_max_size)));
    link
}

/// Enables IPv6 on the far end if it has an IPv6 address, and disables it otherwise, because the defaults of container
/// runtimes differ. Router advertisements are ignored, because Overlay sets the routes. The sysctls that a runtime
/// has set stay, as far as the addresses allow it.
async fn configure_ipv6(spec: &VethSpec, ifname: &str) -> Result<()> {
    let disable = if spec.addresses.iter().any(|address| address.addr().is_ipv6()) { "0" } else { "1" };
    if spec.has_runtime_sysctls && disable == "1" {
        return Ok(());
    }
    let accept_ra = (!spec.has_runtime_sysctls).then_some(("accept_ra", "0"));
    let ifname = ifname.to_owned();
    netns::run_in(&spec.netns, move || {
        for (setting, value) in accept_ra.into_iter().chain([("disable_ipv6", disable)]) {
            let path = format!("/proc/sys/net/ipv6/conf/{ifname}/{setting}");
            match fs::write(&path, value) {
                // A kernel without IPv6 has no such settings.
                Err(error) if error.kind() == io::ErrorKind::NotFound && disable == "1" => {}
                result => result.context(path)?,
            }
        }
        Ok(())
    })
    .await
}
