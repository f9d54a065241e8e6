//! The reconciler's step that creates, changes and removes devices.

use std::collections::BTreeSet;

use overlay_core::datapath::reconcile::desired::DesiredLinks;
use overlay_core::datapath::reconcile::links::LinkAction;
use overlay_core::datapath::reconcile::scope::{self, Changed};
use overlay_core::datapath::reconcile::{desired, plan};
use overlayd_kernel::netlink::OverlayDevices;
use overlayd_kernel::repairs;
use tracing::info;

use super::{Pass, ReconcileInput, Reconciler};

impl Reconciler {
    pub(super) async fn links(
        &mut self,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        pass: &mut Pass,
    ) -> anyhow::Result<OverlayDevices> {
        self.interfaces().await?;
        let Some(interfaces) = &self.interfaces else { return Ok(OverlayDevices::default()) };
        let only = changed.map(|it| &it.devices);
        let observed = interfaces.overlay_devices(&self.config, only)?;
        let host = input.host(&self.config, self.mark);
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
        self.audit_interfaces(input, &desired, pass).await;
        let DesiredLinks { vxlan, gateway, mut veths } = self.left.links.take().unwrap_or_default();
        let was_complete = desired == DesiredLinks { vxlan, gateway, veths: scope::take(&mut veths, only) };
        veths.extend(desired.veths);
        self.left.links = input.complete.then_some(DesiredLinks { veths, ..desired });
        let Some(interfaces) = self.interfaces.as_mut().filter(|_| !actions.is_empty()) else {
            return Ok(observed);
        };
        for action in &actions {
            info!(%action, "device");
            let result = self.netlink.apply(action).await;
            if let (Ok(()), Some(far_end)) = (&result, action.far_end()) {
                self.far_ends.insert(action.device().to_owned(), far_end.clone());
            }
            if let (Ok(()), LinkAction::RepairVeth(spec)) = (&result, action) {
                let name = &spec.host_ifname;
                self.repaired.extend(observed.links.veths.get(name).map(|veth| (name.clone(), veth.flaps)));
            }
            if let Err(error) = &result {
                self.device_failures
                    .entry(action.device().to_owned())
                    .or_insert_with(|| format!("{error:#}"));
                self.left.links = None;
            } else if was_complete && self.left.links.as_ref().is_some_and(|it| is_repair(action, it)) {
                repairs::report(format!("the device {}", action.device()));
            }
            pass.record(action, result);
            self.netlink.update_named(interfaces, action.device()).await?;
        }
        interfaces.overlay_devices(&self.config, only)
    }

    /// Tells the programs where the endpoints' sockets are. The visited devices had the `former` indexes.
    pub(super) fn namespaces(
        &mut self,
        only: Option<&BTreeSet<String>>,
        former: &BTreeSet<u32>,
        pass: &mut Pass,
    ) {
        let Some(interfaces) = &self.interfaces else { return };
        let ids = interfaces.endpoint_namespaces(&self.config, only);
        let reads = only.is_none() && self.is_resync() && std::mem::take(&mut self.left.has_new_namespaces);
        let mut all = self.namespaces.take().filter(|_| !reads);
        let known = all.as_mut().map(|all| scope::take(all, only.map(|_| former)));
        if known.as_ref() != Some(&ids) {
            self.left.has_new_namespaces = known.is_some();
            if let Err(error) = self.data_path.set_namespaces(&ids, known) {
                return pass.record_failure("write the endpoints' namespaces", &error);
            }
        }
        self.namespaces.insert(all.unwrap_or_default()).extend(ids);
    }

    /// Tells the programs on which devices the kernel may have reassembled a client's fragments.
    pub(super) fn bridges(&mut self, pass: &mut Pass) {
        let Some(interfaces) = &self.interfaces else { return };
        let bridges = interfaces.bridges();
        if self.bridges.as_ref() != Some(&bridges) {
            let result = self.data_path.set_bridges(&bridges);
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
