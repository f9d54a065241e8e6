//! What the spares of the cluster do, for users and for a node that leaves.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Name, NodeId};
use overlay_api::text::list;

use super::roster::Roster;
use super::{Assignment, uncovered_needs};
use crate::cluster::facts::{SpareState, View};
use crate::cluster::intent::Intent;
use crate::services::outdated::compose_service;

/// One spare, as any node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spare {
    /// `PROJECT/SERVICE`.
    pub service: String,
    /// Its node.
    pub node: NodeId,
    /// The nodes with the service's regular containers.
    pub homes: Vec<NodeId>,
    /// What it does.
    pub condition: Condition,
}

/// What a spare does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// It can start.
    Ready,
    /// It runs in place of the containers of these homes.
    StandsIn(Vec<NodeId>),
    /// It is about to stop, or its node has yet to tell.
    Changing,
    /// It cannot stand in.
    Unusable {
        /// Why not.
        cause: &'static str,
        /// What to do.
        hint: &'static str,
    },
}

impl Spare {
    /// The spares of all services that are not stopped.
    pub fn all(intent: &Intent, view: &View) -> Vec<Self> {
        let mut spares = Vec::new();
        for node in intent.nodes.values() {
            for (service, assignment) in
                intent.projects_on(node.id).assignments().filter(|(_, it)| !it.stopped)
            {
                let condition = condition(Roster { intent, view, service: &service }, node.id, assignment);
                spares.push(Self {
                    service,
                    node: node.id,
                    homes: assignment.homes.keys().copied().collect(),
                    condition,
                });
            }
        }
        spares
    }
}

fn condition(roster: Roster<'_>, node: NodeId, assignment: &Assignment) -> Condition {
    const UP: &str = "run `overlayctl compose up` in the project's directory, which creates a spare that can";
    const LOGS: &str = "`overlayctl compose logs` in the project's directory shows what it has printed, and the log of \
                        overlayd on its node why it has not started";
    let unusable = |cause, hint| Condition::Unusable { cause, hint };
    if roster.view.node(node).is_none() || !roster.view.presence(node).answers() {
        return unusable("its host does not answer", UP);
    }
    let short = assignment.wanted().filter(|(home, count)| roster.serving(*home) < *count);
    let short = Vec::from_iter(short.map(|(home, _)| home));
    match roster.state(node) {
        Some(SpareState::Starting | SpareState::Serving) if !short.is_empty() => Condition::StandsIn(short),
        _ if roster.view.is_unattended(node) => unusable("its node's agent is away", "start overlayd there"),
        _ if roster.leaves(node) => unusable("its node is drained, or shuts down", UP),
        Some(SpareState::Ready) => Condition::Ready,
        Some(SpareState::Missing) => unusable("its container is gone, as after `docker system prune`", UP),
        Some(SpareState::Failed) => unusable("it has not started, or has exited by itself", LOGS),
        Some(SpareState::Late) => unusable("it runs, and does not serve", LOGS),
        Some(SpareState::Unknown) => unusable("its host's Docker does not answer", "start Docker there"),
        Some(SpareState::Starting | SpareState::Serving | SpareState::Draining) | None => Condition::Changing,
    }
}

/// Whether a node can go: spares serve in place of its containers, or no further one could.
pub fn is_covered(intent: &Intent, view: &View, node: NodeId) -> bool {
    let services = BTreeSet::from_iter(view.endpoints_of(node).filter_map(compose_service));
    services.into_iter().all(|(project, name)| {
        let roster = Roster { intent, view, service: &format!("{project}/{name}") };
        let is_able = |it: &NodeId| *it != node && roster.view.is_attended(*it) && !roster.leaves(*it);
        let (serving, idle): (Vec<_>, Vec<_>) =
            roster.spares().filter(is_able).partition(|it| roster.serving(*it) > 0);
        let can_help = |node: &&NodeId| {
            matches!(
                roster.state(**node),
                Some(SpareState::Ready | SpareState::Starting | SpareState::Serving | SpareState::Draining)
            )
        };
        let is_away = |home: &NodeId| *home == node || roster.serving(*home) == 0;
        idle.iter().filter(can_help).filter_map(|it| roster.assignment(*it)).all(|assignment| {
            let away = assignment.wanted().filter(|(home, _)| is_away(home));
            away.map(|(_, count)| count).sum::<usize>() <= serving.len()
        })
    })
}

/// For each service of the cluster that a spare stands in for or could, or that depends on one host: a sentence that says so.
pub fn outlooks<'a>(intent: &Intent, view: &'a View) -> BTreeMap<&'a Name, String> {
    let mut services = BTreeMap::<&Name, (BTreeSet<NodeId>, BTreeSet<String>)>::new();
    for (node, endpoint) in view.backends() {
        if let Some(membership) = &endpoint.service {
            let (nodes, names) = services.entry(&membership.service).or_default();
            nodes.insert(node);
            names.extend(compose_service(endpoint).map(|(project, name)| format!("{project}/{name}")));
        }
    }
    let spares = Spare::all(intent, view);
    let uncovered = uncovered_needs(&intent.projects());
    let hostnames = |nodes: &[NodeId]| list(&Vec::from_iter(nodes.iter().map(|it| intent.hostname(*it))), 5);
    let outlook = |(service, (nodes, names)): (&'a Name, (BTreeSet<NodeId>, BTreeSet<String>))| {
        let sentence = |spare: &Spare| {
            let node = intent.hostname(spare.node);
            match &spare.condition {
                Condition::Ready => Some(format!("A spare is ready on {node}.")),
                Condition::StandsIn(homes) => {
                    Some(format!("The spare on {node} stands in for {}.", hostnames(homes)))
                }
                Condition::Changing | Condition::Unusable { .. } => None,
            }
        };
        let own = || spares.iter().filter(|it| names.contains(&it.service));
        let mut sentences = Vec::from_iter(own().filter_map(sentence));
        if nodes.len() == 1 && intent.nodes.len() > 1 && own().all(|it| it.condition != Condition::Ready) {
            sentences.push(format!("It would not survive its host {}.", hostnames(&Vec::from_iter(nodes))));
        }
        for (need, host) in names.iter().filter_map(|name| uncovered.get(name)).flatten() {
            sentences.push(format!("It needs {need}, which would not survive its host {host}."));
        }
        (!sentences.is_empty()).then(|| (service, sentences.join(" ")))
    };
    services.into_iter().filter_map(outlook).collect()
}
