//! Observes this node for [`overlay_core::diagnosis::doctor`], which decides what is wrong.
//!
//! | module | does |
//! |---|---|
//! | `examiner` | examines this node every few seconds, and thoroughly when somebody asks |
//! | `host` | observes the host and the agent |
//! | `endpoints` | looks into the endpoints' network namespaces |
//! | `paths` | probes the paths to other nodes |
//! | `answers` | collects what the nodes answer when `overlayctl doctor` asks |
//! | [`without_agent`] | asks them in the place of an agent that is stopped or frozen |

mod answers;
mod endpoints;
mod examiner;
mod host;
mod paths;
pub mod without_agent;

use std::collections::BTreeMap;

use overlay_api::model::NodeId;
use overlay_api::{Finding, PathRow};
use overlay_core::cluster::facts::Report;
use overlay_core::diagnosis::doctor::{self, Examination};

pub(crate) use self::answers::Answers;
pub use self::examiner::{Examiner, Inbox, channel};
use overlayd_kernel::clock;

use crate::node::state::{AgentState, MemberHandle};

/// The faults of the whole cluster, as far as this node has heard of them. It asks nobody.
pub fn findings(state: &AgentState) -> Vec<Finding> {
    let Some(member) = &state.member else { return Vec::new() };
    diagnose(member, &BTreeMap::from([(member.node, state.local.examined.history.own())]))
}

/// The faults of the whole cluster, by these reports, and by what the other nodes have announced.
pub fn diagnose(member: &MemberHandle, reports: &BTreeMap<NodeId, Report>) -> Vec<Finding> {
    let (intent, snapshot, now) = (member.intent(), member.snapshot(), clock::unix_seconds());
    let own = reports.get(&member.node);
    if let Some(own) = own.filter(|_| !member.speaks_for_node()) {
        return doctor::of_lone_host(&intent.hostname(member.node), own, now);
    }
    let (view, alive, is_settled) = (&*snapshot.view, &snapshot.alive, snapshot.settled);
    doctor::diagnose(&Examination { me: member.node, intent: &intent, view, alive, is_settled, reports, now })
}

/// What this node has measured on its paths to all other nodes.
pub fn paths(state: &AgentState) -> BTreeMap<NodeId, PathRow> {
    let Some(member) = &state.member else { return BTreeMap::new() };
    let (intent, snapshot, local) = (member.intent(), member.snapshot(), &state.local);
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
