//! The node at which a client's packet for a floating address arrives.

use std::net::IpAddr;

use overlay_api::TraceStage;
use overlay_api::model::{FloatingAddress, NodeId};

use super::evidence::ProbeSource;
use super::plan::Plan;
use super::report::{Fault, Report};
use super::sender::Sender;
use crate::addresses::Overview;

impl<'a> Report<'a> {
    /// The node that serves the sender at an IP address, if that is a floating one. Each node serves its own processes and containers.
    pub(super) fn node_for_floating(&self, ip: IpAddr) -> Option<NodeId> {
        let address = self.floating(ip)?;
        Some(match self.sender {
            Sender::Container { node, .. } | Sender::Host(node) => node,
            Sender::Client(_) if self.arrives_here => self.roster.me,
            Sender::Client(_) => self.announcer(address).unwrap_or(self.roster.me),
        })
    }

    /// Adds the step that names the holder to a client's trace. Returns the fault if there is no holder.
    pub(super) fn floating_step(&mut self, plan: &Plan<'_>) -> Option<Fault> {
        let is_announced_to_sender = matches!(plan.source, ProbeSource::Client(_)) && !self.arrives_here;
        let ip = plan.probe.to.ip();
        let address = self.floating(ip).filter(|_| is_announced_to_sender)?;
        let name = &address.name;
        if self.announcer(address).is_none() {
            let hint =
                format!("`overlayctl address inspect {name}` says what keeps each node from holding it");
            return Some(Fault::new(format!("no node announces the floating IP {name}"), hint));
        }
        let message = format!("{ip} is the floating IP {name}, which {} announces", self.hostname(plan.node));
        self.step(TraceStage::Node, plan.node, None, message);
        None
    }

    fn floating(&self, ip: IpAddr) -> Option<&'a FloatingAddress> {
        self.roster.intent.floating.values().find(|address| address.ips.contains(&ip))
    }

    fn announcer(&self, address: &FloatingAddress) -> Option<NodeId> {
        Overview::of(address, self.roster.intent, self.roster.view).announcer(self.roster.me)
    }
}
