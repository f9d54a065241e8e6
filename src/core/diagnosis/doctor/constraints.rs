//! Unknown nodes, and endpoints that the nodes ignore because of a constraint. Each node finds them by itself: their own node may
//! hide them.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Name, NodeId};
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::intent::{Constrained, UnmetConstraint, confirmation_hint};

pub(super) fn findings(examination: &Examination<'_>) -> Vec<Finding> {
    let Examination { intent, view, .. } = examination;
    let services = intent.services.values().filter(|service| !service.options.constraints.is_empty());
    let services: BTreeSet<_> = services.map(|service| &service.name).collect();
    let networks = intent.networks.values().filter(|network| !network.options.constraints.is_empty());
    let networks: BTreeSet<_> = networks.map(|network| network.id).collect();
    let ignored = view.only_ignored();
    // The view follows a change of the intent a moment later.
    let constrained = view.endpoints().filter(|(_, it)| {
        networks.contains(&it.network) || it.service.as_ref().is_some_and(|it| services.contains(&it.service))
    });
    let (mut causes, mut served) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeSet::new());
    for (node, endpoint) in ignored.endpoints().chain(constrained) {
        match intent.why_ignored(node, endpoint) {
            Some(unmet) => causes.entry(unmet).or_default().extend([endpoint.name.to_string()]),
            None => served.extend(endpoint.service.as_ref().map(|it| &it.service)),
        }
    }
    let unmet =
        causes.into_iter().map(|(unmet, endpoints)| finding(&unmet, Vec::from_iter(endpoints), &served));
    unknown_nodes(examination).into_iter().chain(unmet).collect()
}

/// Returns one finding for the nodes that are unknown for the same cause.
fn unknown_nodes(examination: &Examination<'_>) -> Vec<Finding> {
    let mut causes = BTreeMap::<&String, Vec<NodeId>>::new();
    for node in examination.intent.nodes.values() {
        if let Some(cause) = &node.unknown {
            causes.entry(cause).or_default().push(node.id);
        }
    }
    let finding = |(cause, nodes): (&String, Vec<NodeId>)| {
        let closed: Vec<String> = examination.intent.all_constraints().map(|(name, _)| name).collect();
        let place = examination.place(nodes.iter().copied());
        Finding {
            severity: FindingKind::NodeUnknown.severity_unless(closed.is_empty()),
            summary: format!(
                "The labels of {} are unknown, so no constraint is met there",
                list(&place.nodes)
            ),
            evidence: vec![cause.clone()],
            affected: if closed.is_empty() {
                "whatever gets a constraint, and services of Compose that have one".to_owned()
            } else {
                format!("these are closed there: {}", list(&closed))
            },
            // Names of hosts need not be unique, or safe in a shell.
            hint: confirmation_hint(&if let [node] = nodes[..] { node.short() } else { "NODE".to_owned() }),
            ..FindingKind::NodeUnknown.finding(place)
        }
    };
    causes.into_iter().map(finding).collect()
}

/// Returns the finding for an unmet constraint. `served` has the services that have a backend left.
fn finding(unmet: &UnmetConstraint, endpoints: Vec<String>, served: &BTreeSet<&Name>) -> Finding {
    let UnmetConstraint { constrained, constraint, hostname, .. } = unmet;
    let summary = format!(
        "{hostname} does not meet the constraint {constraint} of the {constrained}, so the nodes ignore {} there",
        list(&endpoints)
    );
    let place = Place { nodes: vec![hostname.clone()], endpoints, ..Place::default() };
    let (is_mild, affected, place) = match constrained {
        Constrained::Network(name) => (
            false,
            format!("those containers reach no other node in {name}, and get no clients"),
            Place { network: Some(name.to_string()), ..place },
        ),
        Constrained::Service(name) if !served.contains(name) => (
            false,
            format!("{name} has no other backend, so its clients are refused"),
            Place { service: Some(name.to_string()), ..place },
        ),
        Constrained::Service(name) => (
            true,
            format!("those containers get no clients of {name}"),
            Place { service: Some(name.to_string()), ..place },
        ),
    };
    let kind = FindingKind::ConstraintUnmet;
    Finding {
        severity: kind.severity_unless(is_mild),
        summary,
        affected,
        hint: unmet.hint(),
        ..kind.finding(place)
    }
}
