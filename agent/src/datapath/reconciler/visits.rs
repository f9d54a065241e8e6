//! Lets a pass visit only the containers that have changed. Whatever is in doubt makes it visit all.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Attachment;
use overlay_core::datapath::reconcile::scope::{self, ChangeTracker, Changed, Resyncs};
use overlay_core::datapath::reconcile::tables::Program;
use overlayd_kernel::netlink::Interfaces;

use super::{ReconcileInput, Reconciler};

/// The programs on the devices of containers.
const OF_CONTAINERS: [Program; 3] = [Program::TcEndpoint, Program::TcBridgeOut, Program::TcBridgeIn];

/// What the passes have found of the containers that they have visited.
#[derive(Default)]
pub(super) struct Visits {
    tracker: ChangeTracker,
    pub(super) resyncs: Resyncs,
    /// The host's devices after the last pass, if the next one may rely on that pass.
    pub(super) interfaces: Option<Interfaces>,
    /// The devices in whose namespaces others have changed something since.
    pub(super) touched: BTreeSet<String>,
    /// The indexes of all of Overlay's devices, and of those that may carry traffic.
    pub(super) ifindexes: BTreeMap<String, u32>,
    pub(super) usable: BTreeMap<String, u32>,
    /// The host's own endpoints.
    pub(super) of_host: Vec<Attachment>,
    /// The hooks of the containers that the pass leaves alone.
    pub(super) other_hooks: BTreeMap<(Program, String), u32>,
}

impl Reconciler {
    /// Whether a pass is like any other. Such a one may rely on the last, and the next on it.
    pub(super) fn is_routine(&self, input: &ReconcileInput<'_>) -> bool {
        input.complete
            && input.underlay.is_some()
            && *input.shown.endpoints == *input.attachments
            && self.audit.is_none()
            && !self.data_path.needs_handover()
    }

    /// Decides which containers this pass visits.
    pub(super) fn changed_containers(&mut self, input: &ReconcileInput<'_>) -> Option<Changed> {
        let before = self.visits.interfaces.take().filter(|_| self.is_routine(input));
        let Self { visits, config, left, interfaces, floating, .. } = self;
        let differing = interfaces.as_ref().zip(before).map(|(now, before)| now.changed_since(&before));
        let may_rely = differing.is_some() && floating.as_ref() == Some(input.floating);
        let mut devices = std::mem::take(&mut visits.touched);
        devices.extend(differing.into_iter().flatten());
        let touched = devices.iter().filter_map(|name| Some(left.links.as_ref()?.veths.get(name)?.netns.id));
        let common = (input.intent, input.view, input.underlay);
        let changed = visits.tracker.next(common, input.attachments, &config.veth_prefix, touched);
        let Some(mut changed) = changed.filter(|_| may_rely) else {
            visits.of_host = input.attachments.values().filter(|it| it.netns.is_host()).cloned().collect();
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

    /// Leaves in the known hooks only those of the host and of the changed containers. Call it before their bridges are looked up again.
    pub(super) fn set_other_hooks_aside(&mut self, changed: Option<&Changed>) {
        let visited: Option<BTreeSet<_>> = changed.map(|it| {
            let endpoints = it.devices.iter().map(|name| (Program::TcEndpoint, name.clone()));
            endpoints.chain(self.policies.hooks(changed)).collect()
        });
        let known = self.hooks.as_mut().unwrap_or(&mut self.left.hooks);
        let others = &mut self.visits.other_hooks;
        others.extend(
            known.extract_if(.., |(program, _), _| visited.is_some() && OF_CONTAINERS.contains(program)),
        );
        known.extend(scope::take(others, visited.as_ref()));
    }
}
