//! Asks the kernels of this node's containers for their multicast groups, whenever the core's [`Memberships`] say so.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_abi::multicast::REPORT_TYPE;
use overlay_abi::{Mac, vni_of_gateway};
use overlay_core::cluster::intent::Intent;
use overlay_core::multicast::Memberships;
use overlayd_kernel::{clock, groups, netns};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use crate::node::attachments::Endpoints;

/// The least time between two changes. All nodes hear of each.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The endpoints that have sent a report of IGMP or MLD, by their VNI and MAC address.
#[derive(Clone, Default)]
pub(crate) struct Reports(watch::Sender<BTreeSet<(u32, Mac)>>);

impl Reports {
    /// Notes the sender of a frame on the gateway device if that is a report, and returns whether it is.
    pub(crate) fn take_frame(&self, frame: &[u8]) -> bool {
        let Some(sender) = sender_of_report(frame) else { return false };
        self.0.send_if_modified(|senders| senders.insert(sender));
        true
    }
}

fn sender_of_report(frame: &[u8]) -> Option<(u32, Mac)> {
    let (header, _) = etherparse::Ethernet2Header::from_slice(frame).ok()?;
    Some((vni_of_gateway(header.destination)?, header.source)).filter(|_| header.ether_type.0 == REPORT_TYPE)
}

/// The groups of this node's containers.
#[derive(Default)]
pub(crate) struct Groups {
    pub(crate) memberships: Memberships,
    pub(crate) reports: Reports,
    /// When the kernels may be asked again, since the host's boot.
    rests_until: Duration,
}

impl Groups {
    /// Waits until [`Self::follow`] has something to do.
    pub(crate) async fn wait(&self) {
        sleep(self.rests_until.saturating_sub(clock::since_boot())).await;
        let (mut reports, due) = (self.reports.0.subscribe(), self.memberships.next_due());
        tokio::select! {
            _ = reports.wait_for(|senders| !senders.is_empty()) => {}
            () = sleep(due.unwrap_or_default().saturating_sub(clock::since_boot())), if due.is_some() => {}
        }
    }

    /// Asks the kernels that are due, and returns whether any group has changed.
    pub(crate) async fn follow(&mut self, intent: &Intent, attachments: &Endpoints) -> bool {
        let (now, senders) = (clock::since_boot(), self.reports.0.send_replace(BTreeSet::new()));
        for endpoint in attachments.values().map(|it| &it.endpoint).filter(|_| !senders.is_empty()) {
            if intent
                .networks
                .get(&endpoint.network)
                .is_some_and(|it| senders.contains(&(it.vni.get(), endpoint.mac.bytes())))
            {
                self.memberships.has_reported(endpoint.id);
            }
        }
        let (due, mut has_changed) = (self.memberships.due(intent, attachments, now), false);
        if !due.is_empty() || !senders.is_empty() {
            self.rests_until = now + MIN_INTERVAL;
        }
        for attachment in due {
            let mac = attachment.endpoint.mac;
            let joined = netns::run_in(&attachment.netns, move || groups::joined(mac)).await.unwrap_or_else(|error| {
                debug!(endpoint = %attachment.endpoint.name, "cannot read the multicast groups: {error:#}");
                self.memberships.of(attachment.endpoint.id).collect()
            });
            has_changed |= self.memberships.set(attachment, &joined, now);
        }
        has_changed
    }
}
