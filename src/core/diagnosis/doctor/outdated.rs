//! Finds the containers of an earlier release, on hosts that were away during a deployment.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{ContainerState, Endpoint};
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::services::outdated;

/// One finding for each service of a project and each node.
pub(super) fn findings(examination: &Examination<'_>) -> Vec<Finding> {
    let Examination { intent, view, .. } = examination;
    let ids = outdated::among(intent, view.endpoints());
    let stays =
        |it: &Endpoint| it.container_info.as_ref().is_none_or(|it| it.state != ContainerState::Stopping);
    let mut places = BTreeMap::<_, Vec<&Endpoint>>::new();
    for (node, endpoint) in view.endpoints().filter(|(_, it)| ids.contains(&it.id) && stays(it)) {
        if let Some(service) = outdated::compose_service(endpoint) {
            places.entry((service, node)).or_default().push(endpoint);
        }
    }
    let mut findings = Vec::new();
    for (((project, service), node), endpoints) in places {
        let names = Vec::from_iter(BTreeSet::from_iter(endpoints.iter().map(|it| it.name.to_string())));
        let hostname = intent.hostname(node);
        findings.push(Finding {
            summary: format!(
                "On {hostname}, the service {service} of the project {project} runs an outdated release"
            ),
            evidence: vec![format!(
                "{hostname} did not answer when {service} was last deployed, and has kept {}",
                list(&names)
            )],
            affected: "clients get the earlier release whenever no current container serves".to_owned(),
            hint: format!("run `overlayctl compose up` in the directory of the project {project}"),
            ..FindingKind::ContainerOutdated.finding(Place {
                service: endpoints.iter().find_map(|it| Some(it.service.as_ref()?.service.to_string())),
                endpoints: names,
                ..examination.place([node])
            })
        });
    }
    findings
}
