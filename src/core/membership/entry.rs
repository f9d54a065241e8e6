//! Decides as what a node becomes a member. A node's own word never gives it a label: it gets those of its record, or is unknown.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_api::RecoveryReport;
use overlay_api::model::{Availability, Nat, Tunnel};

use super::ephemeral::parse_timeout;
use crate::cluster::intent::{
    AbsentNode, AdmitNode, BackendDrain, Intent, IntentError, MemberState, State, Transition,
    labels_with_fields, report_if_unknown,
};
use crate::cluster::model::Node;
use crate::cluster::model::release::Mark;
use crate::projects::ProjectOnHost;
use crate::projects::busy::is_busy;

/// A node that asks a manager to admit it, and has shown a token or a ticket.
#[derive(Debug, Clone)]
pub struct Applicant {
    /// The node as it describes itself, with the role that it may have. Its label says whether it is ephemeral.
    pub node: Node,
    /// The source address of its request.
    pub from: IpAddr,
    /// See [`AdmitNode::issuer`].
    pub issuer: String,
}

impl Applicant {
    /// Returns the transition that admits a new node.
    ///
    /// # Errors
    /// The node cannot be a member as it describes itself.
    pub fn join(self, intent: &Intent) -> Result<Transition, IntentError> {
        let mut admission = self.admission(intent)?;
        (admission.node.availability, admission.node.drained_at) = (Availability::Active, 0);
        // Clouds give the address of a destroyed worker to the next one. A permanent member's address stays with its host.
        let former = admission.replaces.map(|id| &intent.nodes[&id]);
        if let Some(former) = former.filter(|former| former.ephemeral.is_none()) {
            doubt_successor(intent, former, &mut admission.node);
        }
        Ok(Transition::Join(admission))
    }

    /// Returns the transition that admits an expired worker again. `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    /// The node has not expired, or cannot be a member as it describes itself.
    pub fn rejoin(self, state: &State, now: u64) -> Result<Transition, IntentError> {
        let mut admission = self.admission(&state.intent)?;
        let node = admission.node.id;
        match state.member_state(node) {
            MemberState::Removed => return Err(IntentError::NodeRemoved { node }),
            // A worker may have become ephemeral while it was cut off, but only its record can prove that.
            MemberState::Forgotten if admission.node.ephemeral.is_none() => {
                return Err(IntentError::NoSuchNode { node });
            }
            MemberState::Forgotten
            | MemberState::Absent(_)
            | MemberState::Member(_)
            | MemberState::Unknown(_) => {}
        }
        let (drains, projects) = restore(state, &mut admission.node, now);
        Ok(Transition::Return { admission, drains, projects })
    }

    /// Checks the node. Of its labels, only the one that makes it ephemeral counts.
    fn admission(self, intent: &Intent) -> Result<AdmitNode, IntentError> {
        let Self { mut node, from, issuer } = self;
        node.tunnel = tunnel(intent, from, &node);
        let timeout = std::mem::take(&mut node.labels).remove(Node::EPHEMERAL_LABEL);
        let timeout = timeout.map(|text| parse_timeout(&node, &text)).transpose();
        node.ephemeral =
            timeout.map_err(|refusal| IntentError::Limit { cause: refusal.cause, hint: refusal.hint })?;
        node.unknown = None;
        // Two agents cannot share an address and a gossip port, so the member that has both is gone.
        let has_its_address = |other: &&Node| {
            other.id != node.id
                && from == node.addr
                && (other.addr, other.gossip_port) == (node.addr, node.gossip_port)
        };
        let replaces = intent.nodes.values().find(has_its_address).map(|other| other.id);
        intent.check_newcomer(&node, replaces)?;
        intent.check_clear_text_of_newcomer(&node, from)?;
        Ok(AdmitNode { node, issuer, replaces })
    }
}

/// Returns the transition for a node that a recovery has missed, and that has now described itself as `node`.
pub fn recovered(state: &State, mut node: Node, now: u64) -> Transition {
    (node.manager, node.ca_generation) = (false, 0);
    node.labels.clear();
    let (drains, projects) = restore(state, &mut node, now);
    Transition::Recover { node, drains, projects }
}

/// Returns the `node` that restores a backup, with what users have said of it according to the recovered `intent`. As after
/// a promotion, it is no longer ephemeral.
pub fn as_restorer(intent: &Intent, mut node: Node, report: &mut RecoveryReport) -> Node {
    node.ephemeral = None;
    if let Some(Node { labels, availability, drained_at, unknown, .. }) = intent.nodes.get(&node.id).cloned()
    {
        node = Node { labels, availability, drained_at, unknown, ..node };
    } else {
        if let Some(former) = intent.nodes.values().find(|former| former.addr == node.addr) {
            doubt_successor(intent, former, &mut node);
        }
        report_if_unknown(&node, report);
    }
    // The backup may have a level at which only labels are stored.
    node.labels = labels_with_fields(&node);
    node.labels.remove(Node::EPHEMERAL_LABEL);
    node
}

/// Makes a new node unknown if it takes the place of a member that was unknown, or whose labels have kept it out of something.
fn doubt_successor(intent: &Intent, former: &Node, node: &mut Node) {
    let relabelled = Node { labels: node.labels.clone(), ephemeral: node.ephemeral, ..former.clone() };
    let mut constraints = intent.all_constraints().flat_map(|(_, constraints)| constraints);
    if former.is_unknown() || constraints.any(|it| relabelled.meets(it) && !former.meets(it)) {
        node.unknown = Some(
            "it has the address of a former node whose labels kept that node out of something".to_owned(),
        );
    }
}

/// Gives a node what its record says, and returns the drains of its backends and its rows of projects. Without a record, the node
/// keeps the availability that it knows, which a worker may set anyway.
fn restore(state: &State, node: &mut Node, now: u64) -> (Vec<BackendDrain>, BTreeMap<String, ProjectOnHost>) {
    let MemberState::Absent(record) = state.member_state(node.id) else {
        node.unknown = Some("it has returned, and the managers had no record of it".to_owned());
        return (Vec::new(), project_rows(&state.intent, None, now));
    };
    node.labels = record.labels.clone();
    (node.ephemeral, node.unknown) = (record.timeout, node.labels.remove(Node::UNKNOWN_LABEL));
    (node.availability, node.drained_at) = (record.availability, record.drained_at);
    (record.drains.clone(), project_rows(&state.intent, Some(record), now))
}

/// Returns what the projects have on a node that returns. Commands see only members. So where one may have run meanwhile, the
/// node's containers are not known to be current, and its spares are not known to be wanted.
fn project_rows(intent: &Intent, record: Option<&AbsentNode>, now: u64) -> BTreeMap<String, ProjectOnHost> {
    let projects = intent.projects();
    let mark = |service: &String| (service.clone(), Mark::UNKNOWN.to_owned());
    let Some(record) = record else {
        let rows = projects.records().into_iter().map(|(project, record)| {
            (
                project,
                ProjectOnHost {
                    current: record.services.keys().map(mark).collect(),
                    ..ProjectOnHost::default()
                },
            )
        });
        return rows.collect();
    };
    let mut rows = BTreeMap::new();
    for (project, (mut row, deployment)) in record.projects.clone() {
        if deployment != projects.deployment(&project) || is_busy(intent, &project, now) {
            let services =
                row.footprint.iter().flat_map(|footprint| footprint.services.union(&footprint.spares));
            row.current = services.map(mark).collect();
            row.spares.clear();
        }
        rows.insert(project, row);
    }
    rows
}

/// The node's end of the tunnel, if the cluster has one. A node is behind NAT if it names a private address, or if it allows that
/// and its request comes from an address that it does not have.
fn tunnel(intent: &Intent, from: IpAddr, node: &Node) -> Option<Tunnel> {
    let tunnel = node.tunnel.clone().filter(|_| intent.encryption().needs_tunnel())?;
    let is_translated = from != node.addr && !node.has_on_link(from);
    let nat = tunnel.nat.as_ref().filter(|asked| asked.private.is_some() || is_translated);
    let nat = nat.map(|_| Nat { private: Some(node.addr), public: None });
    Some(Tunnel { nat, ..tunnel })
}
