//! Creates the VXLAN device. It binds the data port, and receives the packets that the tc programs pass on.

use std::io;

use anyhow::{Context as _, Result, ensure};
use netlink_packet_route::link::InfoKind;
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::links::Vxlan;
use overlay_packet::vxlan;
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVxlan};

use super::{Netlink, is_errno};

/// The largest MTU that a device accepts. The data path checks for each peer which packets fit.
const MTU: u32 = 65_535;

impl Netlink {
    /// Creates the VXLAN device and brings it up.
    pub(super) async fn create_vxlan(&self, spec: &Vxlan) -> Result<()> {
        if let Some(device) = self.find(&spec.name).await? {
            let port = device.overlay_vxlan_port()?;
            ensure!(port == spec.port, "the device exists with port {port} instead of {}", spec.port);
            return self.bring_vxlan_up(device.index, spec.port).await;
        }
        let message = LinkMessageBuilder::<LinkVxlan>::new(&spec.name)
            .collect_metadata(true)
            .learning(false)
            .port(spec.port)
            // The default is the host's range of local ports, which may include the reserved one. The end is exclusive.
            .port_range(vxlan::source_port(0), vxlan::RESERVED_SOURCE_PORT)
            .udp_zero_csum6_rx(true)
            .mtu(MTU)
            .build();
        self.add(message)
            .await
            .map_err(|error| explain_port_error(error, spec.port))
            .context("creating the device")?;
        let completed = self.complete_vxlan(spec).await;
        if completed.is_err() {
            self.remove_incomplete(&spec.name).await;
        }
        completed
    }

    /// Returns whether the kernel supports VXLAN. The request makes the kernel load the module, but creates no device:
    /// the kernel refuses a device without parameters as invalid if it knows the kind, and as unsupported otherwise.
    pub(crate) async fn supports_vxlan(&self) -> bool {
        !self.is_unknown(InfoKind::Vxlan).await
    }

    /// `kind` must be a kind that needs parameters, because otherwise the kernel would create a device.
    pub(super) async fn is_unknown(&self, kind: InfoKind) -> bool {
        let message =
            LinkMessageBuilder::<LinkUnspec>::new_with_info_kind(kind).name("overlay-probe").build();
        self.add(message).await.is_err_and(|error| is_errno(&error, libc::EOPNOTSUPP))
    }

    async fn complete_vxlan(&self, spec: &Vxlan) -> Result<()> {
        let device = self.find(&spec.name).await?.context("the device is gone")?;
        self.disable_link_local(device.index).await.context("disabling its IPv6 link-local address")?;
        self.bring_vxlan_up(device.index, spec.port).await
    }

    async fn bring_vxlan_up(&self, index: u32, port: u16) -> Result<()> {
        let message = LinkUnspec::new_with_index(index).up().build();
        self.set(message).await.map_err(|error| explain_port_error(error, port)).context("bringing it up")
    }
}

/// Explains the error if the port is in use: a VXLAN device binds its port when it is brought up.
fn explain_port_error(error: io::Error, port: u16) -> anyhow::Error {
    if is_errno(&error, libc::EADDRINUSE) || is_errno(&error, libc::EEXIST) {
        let what = format!("UDP port {port} is in use ({error})");
        return Hinted::new(what, "free the port, or set data_port to another port, the same on every node")
            .into();
    }
    error.into()
}
