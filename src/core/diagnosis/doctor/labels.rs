//! Labels of options whose values are wrong. Requests with such a value are refused, but stored data may have one.

use overlay_api::model::Multicast;
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use crate::cluster::model::{InvalidLabel, LabelledFields};

pub(super) fn findings(examination: &Examination<'_>) -> Vec<Finding> {
    let intent = examination.intent;
    let mut findings = Vec::new();
    for network in intent.networks.values() {
        let Err(cause) = Multicast::of_labels(&network.labels) else { continue };
        let name = &network.name;
        let hint =
            format!("run `overlayctl network update {name}` with `--multicast` or `--multicast=false`");
        let place = Place { network: Some(name.to_string()), ..Place::default() };
        findings.push(finding(&format!("network {name}"), &cause.to_string(), hint, place));
    }
    for service in intent.services.values() {
        let name = &service.name;
        for InvalidLabel { key, cause, .. } in &LabelledFields::of_service(&service.labels).invalid {
            let hint = format!(
                "run `overlayctl service update {name}` with `--label-add {key}=VALUE` or `--label-rm {key}`"
            );
            let place = Place { service: Some(name.to_string()), ..Place::default() };
            findings.push(finding(&format!("service {name}"), cause, hint, place));
        }
    }
    for (node, facts) in examination.view.node_views() {
        for endpoint in facts.endpoints.values() {
            for InvalidLabel { cause, .. } in &LabelledFields::of_container(&endpoint.labels).invalid {
                let hint =
                    "correct the label, and create the container or attach the endpoint again".to_owned();
                let place = Place {
                    network: intent.networks.get(&endpoint.network).map(|network| network.name.to_string()),
                    endpoints: vec![endpoint.name.to_string()],
                    ..examination.place([node])
                };
                findings.push(finding(&format!("endpoint {}", endpoint.name), cause, hint, place));
            }
        }
    }
    findings
}

fn finding(object: &str, cause: &str, hint: String, place: Place) -> Finding {
    Finding {
        summary: format!("The {object} has a label with a wrong value"),
        evidence: vec![cause.to_owned()],
        affected: "the option is not as the label says".to_owned(),
        hint,
        ..FindingKind::LabelsIgnored.finding(place)
    }
}
