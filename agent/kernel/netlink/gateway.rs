//! Creates the gateway device. The data path sends it the packets that the agent answers in the name of a network's
//! gateway.

use anyhow::{Context as _, Result};
use netlink_packet_route::link::LinkAttribute;
use rtnetlink::LinkUnspec;

use super::Netlink;
use crate::tap;

/// The largest MTU that a TAP device accepts.
const MTU: u32 = 65_521;

/// The number of packets that wait for the agent. A busy host may let it wait for a while.
const QUEUE_LENGTH: u32 = 8192;

impl Netlink {
    /// Creates the gateway device, or completes it, and brings it up.
    pub(super) async fn create_gateway(&self, name: &str) -> Result<()> {
        let index = match self.find(name).await? {
            Some(device) => {
                device.check_gateway()?;
                device.index
            }
            None => {
                tap::create(name).context("creating the device")?;
                self.find(name).await?.context("the device is gone")?.index
            }
        };
        self.disable_link_local(index).await.context("disabling its IPv6 link-local address")?;
        let message = LinkUnspec::new_with_index(index)
            .mtu(MTU)
            .append_extra_attribute(LinkAttribute::TxQueueLen(QUEUE_LENGTH))
            .up()
            .build();
        self.set(message).await.context("bringing it up")
    }
}
