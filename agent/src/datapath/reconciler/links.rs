//! The reconciler's step that creates, changes and removes devices.

use overlay_core::datapath::reconcile::links::LinkAction;
use overlay_core::datapath::reconcile::{desired, plan};
use overlayd_kernel::netlink::OverlayDevices;
use tracing::info;

use super::{Pass, ReconcileInput, Reconciler};

impl Reconciler {
    pub(super) async fn links(
        &mut self,
        input: &ReconcileInput<'_>,
        pass: &mut Pass,
    ) -> anyhow::Result<OverlayDevices> {
        self.interfaces().await?;
        let Some(interfaces) = &self.interfaces else { return Ok(OverlayDevices::default()) };
        let observed = interfaces.overlay_devices(&self.config)?;
        let host = input.host(&self.config, self.mark);
        let desired = desired::links(&host, input.intent, input.view, input.attachments);
        let mut actions = plan::plan_links(&desired, &observed.links, input.complete);
        actions.extend(plan::plan_far_ends(&desired, &observed.links, &self.far_ends));
        actions.extend(plan::plan_repairs(&desired, &observed.links, &self.repaired));
        self.repaired.retain(|name, _| observed.links.veths.contains_key(name));
        self.far_ends.retain(|name, _| desired.veths.contains_key(name));
        // An earlier run may have made the pair.
        let waiting = desired.veths.iter().filter(|(_, spec)| spec.far_end.handover_ifname.is_some());
        self.far_ends.extend(waiting.map(|(name, spec)| (name.clone(), spec.far_end.clone())));
        self.audit_interfaces(input, &desired, pass).await;
        let (false, Some(interfaces)) = (actions.is_empty(), &mut self.interfaces) else {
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
            pass.record(action, result);
            self.netlink.update_named(interfaces, action.device()).await?;
        }
        interfaces.overlay_devices(&self.config)
    }
}
