//! Follows the holds and probations of the members that are not up, and makes the view.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{AgentContact, Contact, View};
use overlay_core::cluster::reachability::Liveness;

use super::{Node, SETTLED_DESPITE_SILENCE, Timer};

/// How long the facts of a node that is not up are shown before its data path has answered.
const PROBATION: Duration = Duration::from_secs(3);
/// By how much a hold or a probation is extended while the node's data path has yet to be asked.
const EXTENSION: Duration = Duration::from_millis(500);

impl Node {
    /// Handles new facts of a node that is not up. Another node has delivered them, for example because this one has
    /// just started.
    pub(super) fn facts_arrived(&mut self, node: NodeId, now: Duration) {
        if let Some(hold) = self.store.restart_hold(node) {
            self.hold(node, hold, now);
        } else if self.on_probation.insert(node, now + PROBATION) != Some(now + PROBATION) {
            self.timers.set(now + PROBATION, Timer::EndHold);
        }
    }

    /// Lets a node that is down count as alive for the time `hold`.
    pub(super) fn hold(&mut self, node: NodeId, hold: Duration, now: Duration) {
        self.held_until.insert(node, now + hold);
        self.timers.set(now + hold, Timer::EndHold);
    }

    /// Ends the holds and probations whose time is over. An agent that starts asks no data path until it has loaded its programs, and
    /// must not take a node for dead before that.
    pub(super) fn end_holds(&mut self, now: Duration) {
        for holds in [&mut self.held_until, &mut self.on_probation] {
            for (node, until) in holds.iter_mut().filter(|(_, until)| **until <= now) {
                if now < SETTLED_DESPITE_SILENCE && self.liveness.get(node) == Some(&Liveness::Unknown) {
                    *until = now + EXTENSION;
                    self.timers.set(*until, Timer::EndHold);
                }
            }
            holds.retain(|_, until| *until > now);
        }
        self.snapshot_outdated = true;
    }

    /// This node and the listed nodes with a live agent, for [`Snapshot::alive`](crate::gossip::Snapshot::alive).
    pub(super) fn alive_nodes(&self) -> BTreeSet<NodeId> {
        let held = self.held_until.keys().filter(|node| self.liveness_of(node) != Liveness::Lost);
        let listed = self.up.keys().chain(held).filter(|node| self.intent.contains_key(node));
        listed.copied().chain([self.me]).collect()
    }

    /// The other nodes whose facts hold.
    pub(super) fn shown_nodes(&self) -> BTreeSet<NodeId> {
        let absent = self.liveness.keys().chain(self.held_until.keys()).chain(self.on_probation.keys());
        let absent = absent.filter(|node| !self.up.contains_key(node) && self.contact(node).is_shown());
        self.up.keys().chain(absent).copied().collect()
    }

    /// The facts of the nodes that the intent lists, and how far each can be relied on.
    pub(super) fn view(&self) -> View {
        let members = self.intent.iter().map(|(node, listed)| (*node, listed.addr.ip(), self.contact(node)));
        self.store.view_of_members(&members.collect::<Vec<_>>(), self.settled)
    }

    fn contact(&self, node: &NodeId) -> Contact {
        let agent = if self.up.contains_key(node) {
            AgentContact::Up
        } else if self.on_probation.contains_key(node) {
            AgentContact::OnProbation
        } else if self.held_until.contains_key(node) {
            AgentContact::Held
        } else {
            AgentContact::Down
        };
        Contact { agent, liveness: self.liveness_of(node) }
    }

    fn liveness_of(&self, node: &NodeId) -> Liveness {
        self.liveness.get(node).copied().unwrap_or_default()
    }
}
