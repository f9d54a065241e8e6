//! Observes this node for [`overlay_core::diagnosis::doctor`], which decides what is wrong.
//!
//! | module | does |
//! |---|---|
//! | `examiner` | examines this node every few seconds, and thoroughly when somebody asks |
//! | `agent` | observes the agent |
//! | `host` | observes the host |
//! | `endpoints` | looks into the endpoints' network namespaces |
//! | `surroundings`, `neighbours`, `routes` | observe what others do to the host |
//! | `harm` | describes the connections that fail, and traces some |
//! | `unsent` | looks for connections that never leave their container |
//! | `stalls` | looks for connections that stall after their handshake, and reads the containers' counters |
//! | `vrrp` | looks for the routers of VRRP among the containers that share an address |
//! | `paths` | probes the paths to other nodes |
//! | `answers` | collects what the nodes answer when `overlayctl doctor` asks |
//! | [`without_agent`] | asks them in the place of an agent that is stopped or frozen |

mod agent;
mod answers;
mod endpoints;
mod examiner;
mod harm;
mod host;
mod neighbours;
mod paths;
mod routes;
mod stalls;
mod surroundings;
mod unsent;
mod vrrp;
pub mod without_agent;

use std::collections::BTreeMap;

use overlay_api::model::NodeId;
use overlay_api::{Finding, PathRow};
use overlay_core::cluster::facts::Report;
use overlay_core::config::Config;
use overlay_core::diagnosis::doctor::{
    self, AgentObservation, AnnouncedFaults, Examination, FindingKind, HostObservation,
};
use overlayd_cluster::store::Store;

pub(crate) use self::answers::Answers;
pub use self::examiner::{Examine, Examiner, Inbox, channel};
pub(crate) use self::stalls::backends_answer;
use overlayd_kernel::clock;

use crate::node::member::description::hostname;
use crate::node::state::{AgentState, MemberHandle};

/// The cluster's current faults, as far as this node has heard of them.
pub struct Assessment {
    /// What the agent knows about itself.
    pub agent: AgentObservation,
    /// What is wrong with the endpoints of all nodes.
    pub announced: AnnouncedFaults,
    /// The faults of the whole cluster, including those of the other fields.
    pub findings: Vec<Finding>,
}

/// Makes findings of the agent's state, its last examination, and what the other nodes have announced. It asks nobody.
pub fn assess(config: &Config, store: &Store, state: &AgentState) -> Assessment {
    let agent = agent::observe(state, store);
    let examined = &state.local.examined;
    let Some(member) = &state.member else {
        // Unless somebody asks `doctor`, it is no fault that a host has not joined, or is not fit to.
        let mut symptoms = HostObservation::default().symptoms(&agent);
        symptoms.retain(|symptom| !FindingKind::NotMember.is(&symptom.kind));
        let findings =
            doctor::of_lone_host(&hostname(config), &examined.history.own(symptoms), clock::unix_seconds());
        return Assessment { agent, announced: AnnouncedFaults::default(), findings };
    };
    let own = examined.history.own(examined.host.symptoms(&agent));
    let (announced, findings) = diagnose(state, member, &BTreeMap::from([(member.node, own)]));
    Assessment { agent, announced, findings }
}

/// The faults of the endpoints of all nodes, and all findings: by these reports, and by what the other nodes have announced.
pub fn diagnose(
    state: &AgentState,
    member: &MemberHandle,
    reports: &BTreeMap<NodeId, Report>,
) -> (AnnouncedFaults, Vec<Finding>) {
    let me = member.node;
    let intent = &*member.intent();
    let snapshot = member.snapshot();
    let now = clock::unix_seconds();
    let view = &*snapshot.view;
    let alive = &snapshot.alive;
    let is_settled = snapshot.settled;
    let endpoints = view.endpoints_with(me, &state.shown);
    let announced = AnnouncedFaults::find(intent, view, endpoints, &member.facts.ungranted_endpoints());
    let findings = match reports.get(&me).filter(|_| !member.speaks_for_node()) {
        Some(own) => doctor::of_lone_host(&intent.hostname(me), own, now),
        None => doctor::diagnose(&Examination {
            me,
            intent,
            view,
            announced: &announced,
            alive,
            is_settled,
            reports,
            now,
        }),
    };
    (announced, findings)
}

/// What this node has measured on its paths to all other nodes.
pub fn paths(state: &AgentState) -> BTreeMap<NodeId, PathRow> {
    let Some(member) = &state.member else { return BTreeMap::new() };
    let intent = member.intent();
    let snapshot = member.snapshot();
    let local = &state.local;
    let row = |node: &NodeId| {
        let measured = local.examined.paths.get(node);
        let vtep = snapshot.view.node(*node).map(|fact| fact.vtep);
        PathRow {
            from: intent.hostname(member.node),
            to: intent.hostname(*node),
            answers: local.reachability.answers(*node),
            round_trip_us: measured.and_then(|it| it.round_trip?.as_micros().try_into().ok()),
            loss: measured.and_then(|it| it.loss),
            mtu: vtep.and_then(|vtep| local.reachability.path_mtus.get(&vtep).copied()),
        }
    };
    intent.nodes.keys().filter(|node| **node != member.node).map(|node| (*node, row(node))).collect()
}
