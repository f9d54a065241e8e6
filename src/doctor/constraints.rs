//! Endpoints that the nodes ignore because of a constraint. Each node finds them by itself: their own node may hide them.

use std::collections::{BTreeMap, BTreeSet};

use super::Examination;
use super::text::list;
use crate::api::{Finding, Place};
use crate::intent::{Constrained, UnmetConstraint};
use crate::model::Severity;

pub(super) fn findings(Examination { intent, view, .. }: &Examination<'_>) -> Vec<Finding> {
    let constrained = intent.services.values().filter(|service| !service.options.constraints.is_empty());
    let constrained: BTreeSet<_> = constrained.map(|service| &service.name).collect();
    let (ignored, mut causes) = (view.only_ignored(), BTreeMap::<_, BTreeSet<_>>::new());
    let backends = view
        .endpoints()
        .filter(|(_, it)| it.service.as_ref().is_some_and(|it| constrained.contains(&it.service)));
    for (node, endpoint) in ignored.endpoints().chain(backends) {
        if let Some(unmet) = intent.why_ignored(node, endpoint) {
            causes.entry(unmet).or_default().insert(endpoint.name.to_string());
        }
    }
    causes.into_iter().map(|(unmet, endpoints)| finding(&unmet, Vec::from_iter(endpoints))).collect()
}

fn finding(unmet: &UnmetConstraint, endpoints: Vec<String>) -> Finding {
    let UnmetConstraint { constrained, constraint, hostname } = unmet;
    let summary = format!(
        "{hostname} does not meet the constraint {constraint} of the {constrained}, so the nodes ignore {} there",
        list(&endpoints)
    );
    let place = Place { nodes: vec![hostname.clone()], endpoints, ..Place::default() };
    let (severity, affected, place) = match constrained {
        Constrained::Network(name) => (
            Severity::Error,
            format!("those containers reach no other node in {name}, and get no clients"),
            Place { network: Some(name.to_string()), ..place },
        ),
        Constrained::Service(name) => (
            Severity::Warning,
            format!("those containers get no clients of {name}"),
            Place { service: Some(name.to_string()), ..place },
        ),
    };
    Finding {
        kind: "constraint_unmet".to_owned(),
        severity,
        place,
        summary,
        evidence: Vec::new(),
        seconds: None,
        affected,
        hint: unmet.hint(),
    }
}
