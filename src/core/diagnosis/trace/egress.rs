//! The floating address from which the packet of a trace is to leave.

use overlay_api::model::NodeId;
use overlay_api::{EgressAddress, TraceStage};

use super::path::{End, Path};
use super::plan::Plan;
use super::report::{Fault, Report};
use crate::addresses::{describe_egress, wanted_egress_ip};

/// The name of the reason for which a packet without a usable egress IP is dropped.
const NO_EXIT: &str = "no_exit";

impl Report<'_> {
    /// Finds the egress address, if the packet needs one. Only the sender's node knows which destinations do, so its event decides.
    pub fn find_egress(&mut self, path: &Path<'_>) -> Option<EgressAddress> {
        let needs_one = match &path.request.end {
            End::Dropped { reason, .. } => reason == NO_EXIT,
            end => matches!(end, End::ToHolder),
        };
        let egress = wanted_egress_ip(&self.sender.endpoints(), self.roster.intent).filter(|_| needs_one)?;
        self.egress = Some(describe_egress(&egress, self.roster.intent, self.roster.view));
        self.egress.clone()
    }

    /// The node whose host routes the packet out of the cluster.
    pub(super) fn last_node(&self, plan: &Plan<'_>) -> NodeId {
        let holder = self.egress.as_ref().and_then(|egress| egress.holder.as_ref());
        let mut nodes = self.roster.intent.nodes.values();
        nodes.find(|node| Some(&node.hostname) == holder).map_or(plan.node, |node| node.id)
    }

    /// Adds the step that names the address. Returns why the packet cannot leave from it, if that is so.
    pub(super) fn egress_step(&mut self, path: &Path<'_>) -> Option<Fault> {
        let egress = self.egress.clone()?;
        let name = &egress.name;
        if matches!(path.request.end, End::ToHolder) {
            let message = format!("its egress address is {egress}");
            self.step(TraceStage::Node, self.last_node(path.plan), None, message);
            return None;
        }
        let is_ipv4 = path.plan.probe.to.is_ipv4();
        Some(if egress.ips.is_empty() {
            let hint = "create it with `overlayctl address create`, or correct the label overlay.egress";
            Fault::new(format!("its egress address {name:?} does not exist"), hint)
        } else if egress.ips.iter().all(|ip| ip.is_ipv4() != is_ipv4) {
            let family = if is_ipv4 { "IPv4" } else { "IPv6" };
            let hint = "add one with `overlayctl address update`, or use the other address family";
            Fault::new(format!("its egress address {name} has no {family} address"), hint)
        } else {
            let hint =
                format!("`overlayctl address inspect {name}` says what keeps each node from holding it");
            Fault::new(format!("no node within reach holds its egress address {name}"), hint)
        })
    }
}
