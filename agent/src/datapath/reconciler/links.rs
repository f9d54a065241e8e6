//! The reconciler's step that creates, changes and removes devices.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::cluster::model::NetnsId;
use overlay_core::datapath::reconcile::desired::DesiredLinks;
use overlay_core::datapath::reconcile::links::{FarEnd, LinkAction, Links};
use overlay_core::datapath::reconcile::scope::{self, Changed};
use overlay_core::datapath::reconcile::{desired, plan};
use overlayd_kernel::netlink::{NetlinkEvent, OverlayDevices};
use overlayd_kernel::repairs;
use tracing::info;

use super::audit::Auditor;
use super::{Kernel, Pass, ReconcileInput};

/// Overlay's devices, as the passes have left them.
#[derive(Default)]
pub(super) struct Devices {
    /// The devices that were wanted, if all steps have succeeded. What differs from this, others have changed.
    left: Option<DesiredLinks>,
    pub(super) ifindexes: BTreeMap<String, u32>,
    /// The host ends of veth pairs that existed at the end of the last pass.
    pub(super) veths: BTreeSet<String>,
    /// The endpoints' interfaces as this agent has left them, by the names of the host ends.
    far_ends: BTreeMap<String, FarEnd>,
    /// How often their links had flapped when this agent last repaired them.
    repaired: BTreeMap<String, u32>,
    /// The ids of the endpoints' namespaces, as the data path has them.
    namespaces: Option<BTreeMap<u32, u32>>,
    /// Whether these were written since their map was last read.
    has_new_namespaces: bool,
    /// The indexes of the host's bridges, as the data path has them.
    bridges: Option<BTreeSet<u32>>,
}

impl Devices {
    /// Returns the network namespace behind the host end of a veth pair.
    pub(super) fn netns_behind(&self, name: &str) -> Option<NetnsId> {
        Some(self.left.as_ref()?.veths.get(name)?.netns.id)
    }

    /// Makes the next pass look at the routing rules in the namespaces that have changed. Returns their devices.
    pub(super) fn forget_rules(&mut self, kernel: &Kernel, events: &BTreeSet<NetlinkEvent>) -> Vec<String> {
        let mut names = Vec::new();
        for event in events {
            let NetlinkEvent::Inside(change) = *event else { continue };
            match &kernel.interfaces {
                Some(interfaces) => names.extend(interfaces.concerned_by(change).map(str::to_owned)),
                None => names.extend(self.far_ends.keys().cloned()),
            }
        }
        names.retain(|name| self.far_ends.get_mut(name).is_some_and(FarEnd::forget_rules));
        names
    }

    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        auditor: &Auditor,
        pass: &mut Pass,
    ) -> anyhow::Result<OverlayDevices> {
        kernel.interfaces().await?;
        let Some(interfaces) = &kernel.interfaces else { return Ok(OverlayDevices::default()) };
        let only = changed.map(|it| &it.devices);
        let observed = interfaces.overlay_devices(&kernel.config, only)?;
        let host = input.host(&kernel.config, kernel.mark);
        let desired = desired::links(
            &host,
            input.intent,
            input.view,
            changed.map_or(input.attachments, |it| &it.attachments),
        );
        let mut actions = plan::plan_links(&desired, &observed.links, input.complete);
        actions.extend(plan::plan_far_ends(&desired, &observed.links, &self.far_ends));
        actions.extend(plan::plan_repairs(&desired, &observed.links, &self.repaired));
        let (repaired, far_ends) =
            (scope::take(&mut self.repaired, only), scope::take(&mut self.far_ends, only));
        self.repaired
            .extend(repaired.into_iter().filter(|(name, _)| observed.links.veths.contains_key(name)));
        self.far_ends.extend(far_ends.into_iter().filter(|(name, _)| desired.veths.contains_key(name)));
        // An earlier run may have made the pair.
        let waiting = desired.veths.iter().filter(|(_, spec)| spec.far_end.handover_ifname.is_some());
        self.far_ends.extend(waiting.map(|(name, spec)| (name.clone(), spec.far_end.clone())));
        auditor.repair_interfaces(kernel, input, &desired, pass).await;
        let DesiredLinks { vxlan, gateway, mut veths } = self.left.take().unwrap_or_default();
        let was_complete = desired == DesiredLinks { vxlan, gateway, veths: scope::take(&mut veths, only) };
        veths.extend(desired.veths);
        self.left = input.complete.then_some(DesiredLinks { veths, ..desired });
        let Some(interfaces) = kernel.interfaces.as_mut().filter(|_| !actions.is_empty()) else {
            return Ok(observed);
        };
        for action in &actions {
            info!(%action, "device");
            let result = kernel.netlink.apply(action).await;
            if let (Ok(()), Some(far_end)) = (&result, action.far_end()) {
                self.far_ends.insert(action.device().to_owned(), far_end.clone());
            }
            if let (Ok(()), LinkAction::RepairVeth(spec)) = (&result, action) {
                let name = &spec.host_ifname;
                self.repaired.extend(observed.links.veths.get(name).map(|veth| (name.clone(), veth.flaps)));
            }
            if let Err(error) = &result {
                pass.failures
                    .of_devices
                    .entry(action.device().to_owned())
                    .or_insert_with(|| format!("{error:#}"));
                self.left = None;
            } else if was_complete && self.left.as_ref().is_some_and(|it| is_repair(action, it)) {
                repairs::report(format!("the device {}", action.device()));
            }
            pass.record(action, result);
            kernel.netlink.update_named(interfaces, action.device()).await?;
        }
        interfaces.overlay_devices(&kernel.config, only)
    }

    /// Replaces the indexes of the visited devices, and returns their former ones.
    pub(super) fn note_indexes(
        &mut self,
        only: Option<&BTreeSet<String>>,
        observed: &OverlayDevices,
    ) -> BTreeSet<u32> {
        let former = scope::take(&mut self.ifindexes, only);
        self.ifindexes.extend(observed.ifindexes.clone());
        former.into_values().collect()
    }

    /// Notes which of the visited veth pairs exist.
    pub(super) fn note_veths(&mut self, only: Option<&BTreeSet<String>>, observed: &Links) {
        match only {
            Some(names) => names.iter().for_each(|name| drop(self.veths.take(name))),
            None => self.veths.clear(),
        }
        self.veths.extend(observed.veths.keys().cloned());
    }

    /// Tells the programs where the endpoints' sockets are. The visited devices had the `former` indexes.
    pub(super) fn write_namespaces(
        &mut self,
        kernel: &mut Kernel,
        only: Option<&BTreeSet<String>>,
        former: &BTreeSet<u32>,
        pass: &mut Pass,
    ) {
        let Some(interfaces) = &kernel.interfaces else { return };
        let ids = interfaces.endpoint_namespaces(&kernel.config, only);
        let reads = only.is_none() && pass.is_resync && std::mem::take(&mut self.has_new_namespaces);
        let mut all = self.namespaces.take().filter(|_| !reads);
        let known = all.as_mut().map(|all| scope::take(all, only.map(|_| former)));
        if known.as_ref() != Some(&ids) {
            self.has_new_namespaces = known.is_some();
            if let Err(error) = kernel.data_path.set_namespaces(&ids, known) {
                return pass.record_failure("write the endpoints' namespaces", &error);
            }
        }
        self.namespaces.insert(all.unwrap_or_default()).extend(ids);
    }

    /// Tells the programs on which devices the kernel may have reassembled a client's fragments.
    pub(super) fn write_bridges(&mut self, kernel: &mut Kernel, pass: &mut Pass) {
        let Some(interfaces) = &kernel.interfaces else { return };
        let bridges = interfaces.bridges();
        if self.bridges.as_ref() != Some(&bridges) {
            let result = kernel.data_path.set_bridges(&bridges);
            self.bridges = result.is_ok().then_some(bridges);
            pass.record(&"write the host's bridges", result);
        }
    }
}

/// Whether a step that nothing new calls for undoes somebody's change. A container runtime may change what it is handed, and
/// may add interfaces.
fn is_repair(action: &LinkAction, desired: &DesiredLinks) -> bool {
    let is_handed_over =
        desired.veths.get(action.device()).is_some_and(|it| it.far_end.handover_ifname.is_some());
    !is_handed_over && !matches!(action, LinkAction::Delete(_) | LinkAction::UpdateRules(_))
}
