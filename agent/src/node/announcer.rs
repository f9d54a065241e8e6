//! Announces this node's facts to the other nodes.

use std::sync::Arc;

use overlay_core::cluster::facts::{NodeFact, Reporters, Suppression};
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::attempts::Verdicts;
use overlay_core::policies::Announced;
use overlayd_kernel::clock;
use tokio::time::Instant;

use crate::node::attachments::Endpoints;
use crate::node::member::Member;
use crate::node::state::Examinations;

/// What this node says of its own condition, and what it has told the others by gossip so far.
#[derive(Default)]
pub(crate) struct Announcer {
    /// Whether the host is about to shut down.
    pub(crate) shuts_down: bool,
    /// The local backends that fail their clients.
    pub(crate) verdicts: Verdicts,
    /// What the node has found when it examined itself.
    pub(crate) examined: Arc<Examinations>,
    /// When an observation is due that was left to other nodes so far.
    pub(crate) deadline: Option<Instant>,
    endpoints: Announced,
    suppression: Suppression,
}

impl Announcer {
    /// Adds the node's condition to `fact`, and announces that with the endpoints in networks that exist.
    pub(crate) fn announce(
        &mut self,
        member: &Member,
        intent: &Intent,
        fact: NodeFact,
        shown: &Arc<Endpoints>,
    ) {
        let endpoints = self.endpoints.update(shown, intent);
        let mut fact = NodeFact {
            shuts_down: self.shuts_down,
            ejected: self.verdicts.ejected.clone(),
            troubles: self.verdicts.troubles.clone(),
            report: self.examined.history.announced(),
            ..fact
        };
        let now = clock::since_boot();
        self.suppression.apply(member.node(), &Reporters::new(&member.snapshot().view), &mut fact, now);
        self.deadline = self.suppression.next(now).map(|delay| Instant::now() + delay);
        member.gossip().announce(fact, endpoints);
    }
}
