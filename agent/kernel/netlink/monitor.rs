//! Reports which devices and routes have changed, and that addresses have changed, but not how. The receiver reads the new
//! state itself.

use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use ipnet::IpNet;
use netlink_packet_core::NetlinkPayload;
use netlink_packet_route::RouteNetlinkMessage;
use rtnetlink::MulticastGroup;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tracing::{info, warn};

use super::Netlink;
use super::far_end::destination;
use super::inside::{InsideChange, InsideWatch};
use crate::process::tasks;

const GROUPS: [MulticastGroup; 7] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
    MulticastGroup::Ipv4Rule,
    MulticastGroup::Ipv6Rule,
];

/// A change of the network configuration. It says what to read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetlinkEvent {
    /// The device with this index changed.
    Device(u32),
    /// Addresses changed. The addresses of all devices must be read again.
    Addresses,
    /// The routes to this subnet changed. `None` stands for any destination, as with a default route or a rule.
    Routes(Option<IpNet>),
    /// An endpoint's namespace may need routing rules now.
    Inside(InsideChange),
    /// Everything must be read again, because the kernel could not report all changes.
    Everything,
}

impl Netlink {
    /// Subscribes to changes, which include those that the agent itself makes. It watches until the receiver is
    /// dropped. `routes_changed` is called at once, also while the receiver is busy.
    ///
    /// # Errors
    /// The kernel refuses a netlink socket.
    pub fn monitor(
        mut routes_changed: impl FnMut() + Send + 'static,
    ) -> Result<UnboundedReceiver<NetlinkEvent>> {
        let (connection, _, mut messages) = rtnetlink::new_multicast_connection(&GROUPS)
            .context("cannot watch for changes of the network")?;
        let (sender, receiver) = mpsc::unbounded_channel();
        tasks::spawn("netlink monitor", connection);
        if InsideWatch::is_possible() {
            let watch = InsideWatch::open().context("cannot watch for changes in the containers")?;
            tasks::spawn_finite("interfaces of containers", forward(watch, sender.clone()));
        } else {
            info!(
                hint = "give the agent CAP_NET_BROADCAST",
                "all containers get routing rules, which slow them down"
            );
        }
        tasks::spawn("netlink events", async move {
            loop {
                let message = tokio::select! {
                    message = messages.next() => message,
                    () = sender.closed() => None,
                };
                let Some((message, _)) = message else { return };
                let event = NetlinkEvent::from(message.payload);
                if matches!(event, NetlinkEvent::Routes(_) | NetlinkEvent::Everything) {
                    routes_changed();
                }
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        Ok(receiver)
    }
}

async fn forward(watch: InsideWatch, sender: UnboundedSender<NetlinkEvent>) {
    loop {
        let change = tokio::select! {
            change = watch.next() => change,
            () = sender.closed() => return,
        };
        match change {
            Ok(change) if sender.send(NetlinkEvent::Inside(change)).is_ok() => {}
            Ok(_) => return,
            Err(error) => return warn!(%error, "cannot watch for further interfaces of containers"),
        }
    }
}

impl From<NetlinkPayload<RouteNetlinkMessage>> for NetlinkEvent {
    fn from(payload: NetlinkPayload<RouteNetlinkMessage>) -> Self {
        match payload {
            NetlinkPayload::InnerMessage(
                RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link),
            ) => Self::Device(link.header.index),
            NetlinkPayload::InnerMessage(
                RouteNetlinkMessage::NewAddress(_) | RouteNetlinkMessage::DelAddress(_),
            ) => Self::Addresses,
            NetlinkPayload::InnerMessage(
                RouteNetlinkMessage::NewRoute(route) | RouteNetlinkMessage::DelRoute(route),
            ) => Self::Routes(destination(&route)),
            NetlinkPayload::InnerMessage(
                RouteNetlinkMessage::NewRule(_) | RouteNetlinkMessage::DelRule(_),
            ) => Self::Routes(None),
            _ => Self::Everything,
        }
    }
}
