//! Whether a node has the current policies. Nodes ask each other for that. If each announced its own, every change would make
//! 1,000 nodes send to 1,000 nodes.
//!
//! An answer leads to a warning at most, so a node that lies gains nothing.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, Name, NodeId, Policy};
use overlay_api::text::list;
use overlay_api::{PendingNode, PendingState};
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use crate::cluster::codec;
use crate::cluster::facts::{View, fnv1a};
use crate::cluster::intent::{Intent, Revision};
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;

/// How many policies a message names.
const MAX_NAMED: usize = 3;

/// The policies that a node's kernel has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldPolicies {
    revision: Revision,
    /// Left out if the asker has the same revision, and so the same policies.
    policies: BTreeMap<Name, Held>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Held {
    digest: u64,
    /// Whether it selects a container of the node.
    is_in_use: bool,
}

/// What a node has answered when it was asked for its policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// It has these.
    Held(HeldPolicies),
    /// It has not told, for this reason.
    Unknown(String),
}

/// What a node has learned from another one: that it has missed a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    /// The other node's revision.
    pub revision: Revision,
    /// Who has what, for people.
    pub evidence: String,
}

/// A node that has not confirmed some policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    id: NodeId,
    /// The node, for users.
    pub node: PendingNode,
    /// The policies that it lacks, has in another state, or should no longer have. `None` if it has not told.
    policies: Option<BTreeSet<Name>>,
}

/// The containers of each node, as one node knows them.
pub struct Placement<'a> {
    /// That node.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The facts that it has.
    pub view: &'a View,
    /// Its own endpoints.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
}

impl HeldPolicies {
    /// The answer of a node whose kernel has `intent`, for one that has the revision `asker`.
    pub fn of(intent: &Intent, attachments: &SharedMap<EndpointId, Attachment>, asker: Revision) -> Self {
        let revision = Revision::of(intent);
        if revision == asker {
            return Self { revision, policies: BTreeMap::new() };
        }
        let containers = Vec::from_iter(Identity::of_local(attachments.values(), intent).map(|(it, _)| it));
        let held = |policy: &Policy| Held { digest: digest(policy), is_in_use: selects(policy, &containers) };
        let policies = intent.policies.values().map(|policy| (policy.name.clone(), held(policy)));
        Self { revision, policies: policies.collect() }
    }

    /// The policies that only one side has, or that differ.
    fn differences(&self, intent: &Intent) -> BTreeSet<Name> {
        let differs = |name: &&Name| {
            self.policies.get(*name).map(|held| held.digest) != intent.policies.get(*name).map(digest)
        };
        self.policies.keys().chain(intent.policies.keys()).filter(differs).cloned().collect()
    }
}

impl Lag {
    /// What the answer of the node `witness` shows about `intent`. A later intent with the same policies is no lag.
    pub fn of(intent: &Intent, witness: &str, answer: &Delivery) -> Option<Self> {
        let own = Revision::of(intent);
        match answer {
            Delivery::Held(held) if held.revision > own => {
                let names = Vec::from_iter(held.differences(intent));
                let evidence = format!("{witness} has newer policies: {}", list(&names, MAX_NAMED));
                (!names.is_empty()).then_some(Self { revision: held.revision, evidence })
            }
            Delivery::Held(_) | Delivery::Unknown(_) => None,
        }
    }

    /// The warning for users of the node that is behind.
    pub fn warning(&self) -> String {
        format!("this node is behind, and its containers keep their former rules; {}", self.evidence)
    }
}

impl Pending {
    /// The node, if a list shows it beside this policy. What it keeps of a removed one belongs beside any.
    pub fn beside(&self, policy: &Policy, placement: &Placement<'_>) -> Option<PendingNode> {
        let is_removed = |name: &Name| !placement.intent.policies.contains_key(name);
        let belongs = match &self.policies {
            Some(names) => names.contains(&policy.name) || names.iter().any(is_removed),
            None => placement.concerns(self.id, [policy]),
        };
        belongs.then(|| self.node.clone())
    }
}

impl Placement<'_> {
    /// Whether one of these policies may select a container of `node`.
    pub fn concerns<'p>(&self, node: NodeId, policies: impl IntoIterator<Item = &'p Policy>) -> bool {
        let mut policies = policies.into_iter();
        match self.containers(node) {
            Some(containers) => policies.any(|policy| selects(policy, &containers)),
            // No endpoint exists without a grant.
            None => {
                let mut blocks = self.intent.grants.values().flat_map(|grants| &grants.blocks);
                policies.next().is_some() && blocks.any(|block| block.node == node)
            }
        }
    }

    /// What `node` lacks, by its answer. `None` if its containers have the current policies.
    pub fn pending(&self, node: NodeId, answer: &Delivery) -> Option<Pending> {
        let cause = match answer {
            Delivery::Held(held) => return self.behind(node, held),
            Delivery::Unknown(cause) => cause,
        };
        let hostname = self.intent.unique_name(node);
        let message = format!(
            "{hostname} has not confirmed the current policies, so its containers may have their former rules: {cause}"
        );
        Some(Pending {
            id: node,
            node: PendingNode::new(hostname, PendingState::Unknown, message),
            policies: None,
        })
    }

    fn behind(&self, node: NodeId, held: &HeldPolicies) -> Option<Pending> {
        if held.revision >= Revision::of(self.intent) {
            return None;
        }
        let containers = self.containers(node);
        let would_select = |policy: &Policy| containers.as_ref().is_none_or(|all| selects(policy, all));
        let mut policies = held.differences(self.intent);
        policies.retain(|name| {
            held.policies.get(name).is_some_and(|it| it.is_in_use)
                || self.intent.policies.get(name).is_some_and(would_select)
        });
        if policies.is_empty() {
            return None;
        }
        let hostname = self.intent.unique_name(node);
        let message = format!(
            "{hostname} is behind, and its containers keep their former rules: it lacks the latest change of {}",
            list(&Vec::from_iter(&policies), MAX_NAMED)
        );
        let shown = PendingNode::new(hostname, PendingState::Behind, message);
        Some(Pending { id: node, node: shown, policies: Some(policies) })
    }

    /// `None` if the node's facts are missing.
    fn containers(&self, node: NodeId) -> Option<Vec<Identity>> {
        if node == self.me {
            let own = Identity::of_local(self.attachments.values(), self.intent);
            return Some(own.map(|(identity, _)| identity).collect());
        }
        self.view.node(node)?;
        let announced = Identity::of_node(self.view.endpoints_of(node), self.intent);
        Some(announced.map(|(identity, _)| identity).collect())
    }
}

fn selects(policy: &Policy, containers: &[Identity]) -> bool {
    containers.iter().any(|container| container.matches(&policy.selector) != Some(false))
}

/// A hash of all that decides verdicts. Labels do not.
fn digest(policy: &Policy) -> u64 {
    let content = (&policy.selector, policy.mode, &policy.incoming, &policy.outgoing);
    fnv1a(&codec::encode(&content).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use overlay_api::model::PolicyMode;

    use super::*;
    use crate::fixtures::{World, attachment, node_id};

    /// Node 2 has the container c2, and node 3 is unheard of.
    fn world() -> World {
        let mut world = World::new();
        world.add_remote(2, attachment(2, &world.network("mynet"), [10, 1, 0, 2]));
        world
    }

    fn with_policy(intent: &Intent, name: &str, selector: &str) -> Intent {
        let mut policy = Policy::new(name.parse().unwrap(), selector.parse().unwrap(), PolicyMode::Enforce);
        policy.incoming = Some(Vec::new());
        let mut intent = intent.clone();
        intent.policies.insert(policy.name.clone(), policy);
        intent.version += 1;
        intent
    }

    /// What node 2 answers if it has `held`, and the asker has `asker`.
    fn answer(held: &Intent, asker: &Intent) -> Delivery {
        let own = attachment(2, &World::new().network("mynet"), [10, 1, 0, 2]);
        Delivery::Held(HeldPolicies::of(held, &[(own.endpoint.id, own)].into(), Revision::of(asker)))
    }

    fn state(intent: &Intent, answer: &Delivery) -> Option<PendingState> {
        let World { me, view, attachments, .. } = world();
        let placement = Placement { me, intent, view: &view, attachments: &attachments };
        placement.pending(node_id(2), answer).map(|pending| pending.node.state)
    }

    #[test]
    fn a_node_is_behind_only_in_the_policies_of_its_own_containers() {
        let none = world().intent;
        let closed = with_policy(&none, "db", "name=c2");
        let unrelated = with_policy(&closed, "web", "name=c9");
        let narrowed = with_policy(&closed, "db", "name=c9");
        let removed = Intent { version: closed.version + 1, ..none.clone() };
        for (held, current, expected) in [
            (&none, &closed, Some(PendingState::Behind)),
            (&closed, &closed, None),
            (&closed, &unrelated, None),
            (&closed, &narrowed, Some(PendingState::Behind)),
            (&closed, &removed, Some(PendingState::Behind)),
            (&narrowed, &closed, None),
        ] {
            assert_eq!(state(current, &answer(held, current)), expected, "{:?}", current.policies);
        }
    }

    #[test]
    fn a_node_that_does_not_tell_is_unknown() {
        let intent = with_policy(&world().intent, "db", "name=c2");
        assert_eq!(state(&intent, &Delivery::Unknown("away".to_owned())), Some(PendingState::Unknown));
    }

    #[test]
    fn only_newer_and_other_policies_are_a_lag() {
        let before = world().intent;
        let after = with_policy(&before, "db", "name=c2");
        let lag = |own: &Intent, held: &Intent| Lag::of(own, "n2", &answer(held, own)).map(|it| it.evidence);
        assert_eq!(lag(&before, &after).as_deref(), Some("n2 has newer policies: db"));
        assert_eq!(lag(&after, &before), None);
        assert_eq!(lag(&after, &Intent { version: u64::MAX, ..after.clone() }), None);

        let mut recovered = Intent { version: 1, ..before };
        recovered.cluster.as_mut().unwrap().epoch += 1;
        assert_eq!(lag(&recovered, &after), None);
        assert!(lag(&after, &recovered).is_some());
    }
}
