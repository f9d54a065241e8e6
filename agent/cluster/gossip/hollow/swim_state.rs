//! The members' states in SWIM, and the updates that each agent has yet to hear.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use foca::{Member, State};
use overlay_api::model::NodeId;

use crate::gossip::hearsay::MemberIdentity;

/// The maximum number of updates in a packet.
pub(super) const MAX_UPDATES: usize = 32;

/// What all hollow members know about the membership.
#[derive(Default)]
pub(super) struct Swim {
    pub(super) states: BTreeMap<NodeId, Member<MemberIdentity>>,
    /// For each agent: how often it will still hear the state of each node.
    pub(super) backlogs: BTreeMap<NodeId, BTreeMap<NodeId, usize>>,
    pub(super) false_verdicts: usize,
}

impl Swim {
    pub(super) fn active(&self) -> impl Iterator<Item = &Member<MemberIdentity>> {
        self.states.values().filter(|member| member.state() != State::Down)
    }

    pub(super) fn take_updates(&mut self, agent: NodeId) -> Vec<Member<MemberIdentity>> {
        let backlog = self.backlogs.entry(agent).or_default();
        let mut newest = Vec::from_iter(backlog.iter_mut());
        newest.sort_by_key(|(_, left)| Reverse(**left));
        let take = |(node, left): (&NodeId, &mut usize)| {
            *left -= 1;
            self.states[node].clone()
        };
        let updates = newest.into_iter().take(MAX_UPDATES).map(take).collect();
        backlog.retain(|_, left| *left > 0);
        updates
    }
}
