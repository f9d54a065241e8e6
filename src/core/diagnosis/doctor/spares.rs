//! Finds the spares that stand in, and those that could not.

use std::collections::BTreeMap;

use overlay_api::model::NodeId;
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::projects::merged;
use super::text::list;
use crate::spares::{Condition, Spare};

pub(super) fn findings(examination: &Examination<'_>) -> Vec<Finding> {
    let Examination { intent, view, is_settled, .. } = examination;
    let spares = if *is_settled { Spare::all(intent, view) } else { Vec::new() };
    let hostnames = |nodes: &[NodeId]| list(&Vec::from_iter(nodes.iter().map(|it| intent.hostname(*it))));
    let finding = |spare: &Spare| {
        let (project, service) = spare.service.split_once('/')?;
        let subject =
            format!("On {}, the spare of {service} in the project {project}", intent.hostname(spare.node));
        let mut siblings = spares.iter().filter(|it| it.service == spare.service);
        let has_ready = siblings.any(|it| it.condition == Condition::Ready);
        let place =
            Place { service: Some(format!("{project}_{service}")), ..examination.place([spare.node]) };
        Some(match &spare.condition {
            Condition::Ready | Condition::Changing => return None,
            Condition::StandsIn(homes) => Finding {
                summary: format!("{subject} stands in for {}", hostnames(homes)),
                evidence: vec![format!("{} has been away, and its containers of {service} do not serve", hostnames(homes))],
                affected: match has_ready {
                    true => "nobody; another spare is ready".to_owned(),
                    false => format!("{service} has no spare for the failure of another host"),
                },
                hint: "the spare stops when those containers serve again; if they will not, run `overlayctl compose up` in \
                       the project's directory"
                    .to_owned(),
                ..FindingKind::SpareStandsIn.finding(place)
            },
            Condition::Unusable { cause, hint } => Finding {
                summary: format!("{subject} cannot stand in"),
                evidence: vec![(*cause).to_owned()],
                affected: match &spare.homes[..] {
                    _ if has_ready => format!("{service} has fewer spares than its file asks for"),
                    [home] => format!("{service} would not survive its host {}", intent.hostname(*home)),
                    homes => format!("nothing would start in place of {service} on {}", hostnames(homes)),
                },
                hint: (*hint).to_owned(),
                ..FindingKind::SpareUnusable.finding(place)
            },
        })
    };
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for spare in &spares {
        let project = spare.service.split('/').next().unwrap_or_default();
        let state =
            if matches!(spare.condition, Condition::StandsIn(_)) { "stand in" } else { "cannot stand in" };
        groups.entry((state, project)).or_default().extend(finding(spare));
    }
    groups.into_iter().filter_map(|((state, project), all)| merged(project, all, "spares", state)).collect()
}
