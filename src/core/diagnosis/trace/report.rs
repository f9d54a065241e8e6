//! The steps of a trace so far, and its verdict.

use std::net::IpAddr;

use std::time::Duration;

use overlay_api::model::{Endpoint, NodeId};
use overlay_api::{EgressAddress, Trace, TraceStage, TraceStep, TraceVerdict};

use super::evidence::InterfaceFault;
use super::sender::{DOWN_HINT, Sender, down_nodes};
use crate::datapath::firewall::ShutPort;
use crate::diagnosis::doctor::DeadEnd;
use crate::diagnosis::events::Roster;

/// A trace that is under way.
pub struct Report<'a> {
    pub(super) roster: &'a Roster<'a>,
    pub(super) sender: Sender<'a>,
    /// What messages call the sender.
    pub(super) from: String,
    /// The destination as the user wrote it.
    pub(super) to: String,
    /// The name that the sender has looked up, in lower case.
    pub(super) looked_up: Option<String>,
    steps: Vec<TraceStep>,
    /// The egress IP that the packet needs, once [`Report::find_egress`] has found it.
    pub(super) egress: Option<EgressAddress>,
    /// What is wrong with the [way out](Report::way_out).
    pub dead_end: Option<DeadEnd>,
    /// What the firewall does to the port, if a node has [left the packet to it](Report::firewall_to_ask).
    pub shut: Option<ShutPort>,
    /// Whether a client's packet for a floating address arrives on this node, whichever node announces the address.
    pub arrives_here: bool,
    /// The [node](Report::node_of_other_family) that a client asks, with its address of the client's family.
    pub other_address: Option<(NodeId, IpAddr)>,
}

/// Why something does not work, and what to do.
pub(super) struct Fault {
    pub(super) cause: String,
    pub(super) hint: String,
}

impl Fault {
    pub(super) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into() }
    }

    /// Adds to a fault about something absent that it may be on a node that is down.
    pub(super) fn or_on_down_node(self, roster: &Roster<'_>) -> Self {
        match down_nodes(roster) {
            Some(down) => Self::new(format!("{}; {down}", self.cause), DOWN_HINT),
            None => self,
        }
    }

    pub(super) fn of_interface(endpoint: &Endpoint, fault: InterfaceFault) -> Self {
        if let InterfaceFault::ChangedMac(mac) = fault {
            return Self::new(
                format!("{} has changed its MAC address from {} to {mac}", endpoint.name, endpoint.mac),
                "run `overlayctl doctor --repair` on its node or on a manager",
            );
        }
        Self::new(
            format!("the interface of {} is down", endpoint.name),
            format!(
                "set it up in the container, or restart the container; `overlayctl endpoint inspect {}` on its node names it",
                endpoint.name
            ),
        )
    }
}

impl<'a> Report<'a> {
    /// Starts a trace.
    pub fn new(roster: &'a Roster<'a>, sender: Sender<'a>, to: &str) -> Self {
        Self {
            roster,
            from: sender.name(roster),
            looked_up: None,
            sender,
            to: to.to_owned(),
            steps: Vec::new(),
            egress: None,
            dead_end: None,
            shut: None,
            arrives_here: false,
            other_address: None,
        }
    }

    pub(super) fn hostname(&self, node: NodeId) -> String {
        self.roster.intent.hostname(node)
    }

    /// Adds a step that works.
    pub(super) fn step(&mut self, stage: TraceStage, node: NodeId, time: Option<Duration>, message: String) {
        self.add(TraceVerdict::Ok, stage, node, message);
        if let Some(step) = self.steps.last_mut() {
            step.micros = time.map(|time| time.as_micros().try_into().unwrap_or(u64::MAX));
        }
    }

    pub(super) fn add(&mut self, verdict: TraceVerdict, stage: TraceStage, node: NodeId, message: String) {
        self.steps.push(TraceStep { stage, verdict, hostname: self.hostname(node), message, micros: None });
    }

    /// Ends the trace with a step that fails.
    pub(super) fn fail(&mut self, stage: TraceStage, node: NodeId, fault: Fault) -> Trace {
        self.add(TraceVerdict::Failed, stage, node, fault.cause.clone());
        self.failed(fault)
    }

    pub(super) fn failed(&mut self, Fault { cause, hint }: Fault) -> Trace {
        let summary = format!("{} does not reach {}: {cause}", self.from, self.to);
        self.finish(TraceVerdict::Failed, summary, Some(hint))
    }

    pub(super) fn unknown(&mut self, Fault { cause, hint }: Fault) -> Trace {
        let summary = format!("nothing proves whether {} reaches {}: {cause}", self.from, self.to);
        self.finish(TraceVerdict::Unknown, summary, Some(hint))
    }

    pub(super) fn reached(&mut self, hint: Option<String>) -> Trace {
        self.finish(TraceVerdict::Ok, format!("{} reaches {}", self.from, self.to), hint)
    }

    fn finish(&mut self, verdict: TraceVerdict, summary: String, hint: Option<String>) -> Trace {
        Trace { verdict, summary, hint, steps: std::mem::take(&mut self.steps) }
    }
}

/// Joins words as findings do.
pub(super) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    crate::diagnosis::doctor::list(&items.into_iter().collect::<Vec<_>>())
}
