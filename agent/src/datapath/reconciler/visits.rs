//! Lets a pass visit only the containers that have changed. Whatever is in doubt makes it visit all.

use std::collections::BTreeSet;

use overlay_core::cluster::model::Attachment;
use overlay_core::datapath::reconcile::scope::{ChangeTracker, Changed, Resyncs};
use overlayd_kernel::netlink::Interfaces;

use super::floating::FloatingIps;
use super::links::Devices;
use super::{Kernel, ReconcileInput};

/// What the passes have found of the containers that they have visited.
#[derive(Default)]
pub(super) struct Visits {
    tracker: ChangeTracker,
    resyncs: Resyncs,
    /// The host's devices after the last pass, if the next one may rely on that pass.
    pub(super) interfaces: Option<Interfaces>,
    /// The devices in whose namespaces others have changed something since.
    pub(super) touched: BTreeSet<String>,
    /// The host's own endpoints.
    pub(super) of_host: Vec<Attachment>,
}

impl Visits {
    /// Makes the next pass visit all containers if it is the turn of so many containers, and returns whether it is.
    pub(super) fn resync(&mut self, containers: usize) -> bool {
        let visits_all = self.resyncs.next_visits(containers);
        self.interfaces.take_if(|_| visits_all);
        visits_all
    }

    /// Decides which containers this pass visits. `None` stands for all.
    pub(super) fn changed(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        is_routine: bool,
        known: &Devices,
        floating: &FloatingIps,
    ) -> Option<Changed> {
        let before = self.interfaces.take().filter(|_| is_routine);
        let Kernel { config, interfaces, .. } = kernel;
        let differing = interfaces.as_ref().zip(before).map(|(now, before)| now.changed_since(&before));
        let may_rely = differing.is_some() && floating.has_routes_for(input.floating);
        let mut devices = std::mem::take(&mut self.touched);
        devices.extend(differing.into_iter().flatten());
        let touched = devices.iter().filter_map(|name| known.netns_behind(name));
        let common = (input.intent, input.view, input.underlay);
        let changed = self.tracker.next(common, input.attachments, &config.veth_prefix, touched);
        let Some(mut changed) = changed.filter(|_| may_rely) else {
            self.of_host = input.attachments.values().filter(|it| it.netns.is_host()).cloned().collect();
            return None;
        };
        // Other software's devices are visited only as the bridges of a container.
        changed
            .devices
            .extend(devices.into_iter().filter(|it| Attachment::is_host_ifname(it, &config.veth_prefix)));
        changed
            .devices
            .extend([&config.vxlan_device, &config.gateway_device, &config.tunnel_device].map(String::clone));
        Some(changed)
    }
}
