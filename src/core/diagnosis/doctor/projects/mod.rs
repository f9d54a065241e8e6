//! Compares the records of the projects with what runs. These findings say what users suffer, and the others say why.

mod census;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use overlay_api::model::{Availability, NodeId};
use overlay_api::{Finding, Place};

use self::census::{Census, Tally};
use super::Examination;
use super::absent::Absent;
use super::kinds::FindingKind;
use super::text::list;
use crate::projects::{Lifetime, ProjectRecord, WantedService};

/// Returns the projects' findings: first the services that are down, and of those the ones that most others need. `causes` are all
/// other findings.
pub(super) fn findings(examination: &Examination<'_>, absent: &Absent, causes: &[Finding]) -> Vec<Finding> {
    let intent = examination.intent;
    let records = intent.projects().records();
    // A node that hears nobody does not know what runs elsewhere.
    if records.is_empty()
        || !examination.is_settled
        || causes.iter().any(|it| FindingKind::NodeCutOff.is(&it.kind))
    {
        return Vec::new();
    }
    let census = Census::new(examination, absent);
    let (mut down, mut warnings) = (Vec::new(), Vec::new());
    for (project, record) in &records {
        let (mut mixed, mut missing, mut surplus) = (Vec::new(), Vec::new(), Vec::new());
        for (name, service) in &record.services {
            // `compose down` of 0.3.0 leaves no other trace for a service whose nodes have been removed.
            let is_gone = service.network.as_ref().is_some_and(|it| intent.network_named(it).is_none());
            if service.stopped || service.lifetime == Lifetime::Job || is_gone {
                continue;
            }
            let service = &service.among(|node| intent.nodes.contains_key(node));
            let tally = &census.tally(project, name, service);
            let case = Comparison { examination, causes, project, record, name, service, tally };
            let is_counted = service.lifetime != Lifetime::Unknown;
            if tally.serving == 0 && service.count() > 0 {
                let has_data = record.data.iter().any(|it| it.service == *name);
                down.push(((record.dependents(name).len(), has_data), case.down()));
            } else if !tally.releases.is_empty() {
                mixed.push(case.mixed());
            } else if is_counted && tally.running < service.count() {
                missing.push(case.missing());
            } else if is_counted && tally.running > service.count() && !tally.surplus.is_empty() {
                surplus.push(case.surplus());
            }
        }
        warnings.extend(merged(project, mixed, "services", "run several releases"));
        warnings.extend(merged(project, missing, "services", "run too few containers"));
        warnings.extend(merged(project, surplus, "services", "run too many containers"));
    }
    down.sort_by_key(|(weight, _)| Reverse(*weight));
    down.into_iter().map(|(_, finding)| finding).chain(warnings).collect()
}

/// Makes one finding of a project's warnings of one kind, so that a lost host does not give one for each service.
pub(super) fn merged(
    project: &str,
    mut findings: Vec<Finding>,
    subjects: &str,
    predicate: &str,
) -> Option<Finding> {
    if findings.len() < 2 {
        return findings.pop();
    }
    let distinct = |text: fn(&Finding) -> &str| {
        Vec::from_iter(BTreeSet::from_iter(findings.iter().map(text))).join("; ")
    };
    let nodes = BTreeSet::from_iter(findings.iter().flat_map(|it| it.place.nodes.iter().cloned()));
    Some(Finding {
        place: Place {
            nodes: nodes.into_iter().collect(),
            service: Some(project.to_owned()),
            ..Place::default()
        },
        summary: format!("{} {subjects} of the project {project} {predicate}", findings.len()),
        evidence: findings.iter().map(|it| format!("{}: {}", it.summary, it.evidence.join("; "))).collect(),
        affected: distinct(|it| &it.affected),
        hint: distinct(|it| &it.hint),
        ..findings[0].clone()
    })
}

/// What should run of one service, and what does.
struct Comparison<'a> {
    examination: &'a Examination<'a>,
    causes: &'a [Finding],
    project: &'a str,
    record: &'a ProjectRecord,
    name: &'a str,
    service: &'a WantedService,
    tally: &'a Tally,
}

impl Comparison<'_> {
    fn down(&self) -> Finding {
        let Self { project, name, .. } = self;
        Finding {
            summary: format!("The service {name} of the project {project} is down"),
            affected: match &self.record.dependents(name)[..] {
                [] => format!("all clients of {name}"),
                others => format!("all clients of {name}, and what depends on it: {}", list(others)),
            },
            ..self.lack(FindingKind::ServiceDown)
        }
    }

    fn missing(&self) -> Finding {
        let Self { project, name, service, tally, .. } = self;
        Finding {
            summary: format!(
                "The service {name} of the project {project} runs {} of {} containers",
                tally.running,
                service.count()
            ),
            affected: "the other containers have all the load".to_owned(),
            ..self.lack(FindingKind::ReplicasMissing)
        }
    }

    fn mixed(&self) -> Finding {
        let Self { project, name, tally, .. } = self;
        let hosts = |nodes: &BTreeSet<NodeId>| list(&self.place(nodes.iter().copied()).nodes);
        Finding {
            summary: format!(
                "The service {name} of the project {project} runs {} releases",
                tally.releases.len()
            ),
            evidence: tally
                .releases
                .iter()
                .map(|nodes| format!("one release runs on {}", hosts(nodes)))
                .collect(),
            affected: "a deployment has stopped half way, so clients get either release".to_owned(),
            hint: format!(
                "`overlayctl compose -p {project} rollback` goes back, and `overlayctl compose up -p {project}` in the \
                 project's directory goes on"
            ),
            ..FindingKind::ReleasesMixed.finding(
                self.place(tally.releases.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter()),
            )
        }
    }

    fn surplus(&self) -> Finding {
        let Self { project, name, service, tally, .. } = self;
        let place = self.place(tally.surplus.iter().copied());
        let command = match service.count() {
            0 => format!("`overlayctl compose -p {project} down {name}`"),
            _ => format!("`overlayctl compose up -p {project}` in the project's directory"),
        };
        Finding {
            summary: format!(
                "The service {name} of the project {project} runs too many containers: {} instead of {}",
                tally.running,
                service.count()
            ),
            evidence: vec![format!("the last command has not reached those on {}", list(&place.nodes))],
            affected: "work may be done twice, and clients may find different data".to_owned(),
            hint: format!("run {command}"),
            ..FindingKind::ReplicasSurplus.finding(place)
        }
    }

    /// Says where containers lack, and what brings them back. A host that is down has not lost its data.
    fn lack(&self, kind: FindingKind) -> Finding {
        let Self { examination: Examination { intent, .. }, project, name, .. } = self;
        let nodes = || self.tally.lacking.iter().map(|(node, _)| *node);
        let data_on =
            |node: NodeId| self.record.data.iter().find(|it| it.node == node && it.service == *name);
        let evidence = self.tally.lacking.iter().map(|(node, reason)| match data_on(*node) {
            Some(data) => format!("{}, which has its data in {}, {reason}", data.host, data.describe()),
            None => format!("its node {} {reason}", intent.hostname(*node)),
        });
        let no_room = (self.service.unplaced > 0)
            .then(|| "the hosts had no room for all at the last deployment".to_owned());
        let place = self.place(nodes().filter(|node| intent.nodes.contains_key(node)));
        let cause = |kind: FindingKind| {
            self.causes
                .iter()
                .find(|it| kind.is(&it.kind) && it.place.nodes.iter().any(|node| place.nodes.contains(node)))
        };
        let is_drained =
            |node| intent.nodes.get(&node).is_some_and(|it| it.availability == Availability::Drain);
        let hosts = list(&place.nodes);
        let up = format!("`overlayctl compose up -p {project}` in the project's directory");
        let cause = [FindingKind::NodeDown, FindingKind::AgentAway, FindingKind::DockerDown]
            .into_iter()
            .find_map(cause);
        let fix = cause.map(|it| match FindingKind::DockerDown.is(&it.kind) {
            true => format!("start Docker on {hosts}"),
            false => format!("bring {hosts} back"),
        });
        let hint = match (fix, nodes().any(|node| data_on(node).is_some())) {
            (Some(fix), true) => format!("{fix}; if that is impossible, {up} says how to go on"),
            (Some(fix), false) => format!("{fix}, or run {up}"),
            (None, _) if nodes().any(is_drained) => format!("end the drain, or run {up}"),
            (None, true) if place.nodes.is_empty() => format!("{up} says how to go on"),
            (None, false) if place.nodes.is_empty() && no_room.is_some() => {
                format!("add a host or make one active again, and run {up}")
            }
            (None, false) if place.nodes.is_empty() => format!("run {up}"),
            (None, _) => format!(
                "`overlayctl compose -p {project} logs {name}` shows why, and {up} starts it; if it shall not run, run \
                 `overlayctl compose -p {project} stop {name}`"
            ),
        };
        Finding {
            evidence: evidence.chain(no_room).collect(),
            seconds: cause.and_then(|it| it.seconds),
            hint,
            ..kind.finding(place)
        }
    }

    fn place(&self, nodes: impl Iterator<Item = NodeId>) -> Place {
        let own = || format!("{}_{}", self.project, self.name);
        Place {
            service: Some(self.service.front.as_ref().map_or_else(own, ToString::to_string)),
            ..self.examination.place(nodes)
        }
    }
}
