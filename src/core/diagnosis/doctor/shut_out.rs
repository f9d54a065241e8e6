//! Finds the published services whose own rules keep all clients out. That is usually a typo. One client that gets in at any node shows
//! that the others are strangers.

use std::collections::BTreeMap;

use overlay_api::model::NodeId;

use super::kinds::FindingKind;
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::datapath::attempts::{Admission, Admissions};

/// The fewest dropped packets, and denied connections, that count.
const MIN_EXCLUDED: u64 = 5;
const MIN_DENIED: u64 = 3;

/// Returns the symptoms, each with a node that drops the clients. A node that does not say what it has seen may serve some.
pub fn shut_out_symptoms(
    intent: &Intent,
    seen: &BTreeMap<NodeId, Option<Admissions>>,
) -> Vec<(NodeId, Symptom)> {
    let Some(seen) = seen.iter().map(|(node, it)| Some((*node, it.as_ref()?))).collect::<Option<Vec<_>>>()
    else {
        return Vec::new();
    };
    let mut symptoms = Vec::new();
    for service in intent.services.values() {
        let name = &service.name;
        let seen =
            Vec::from_iter(seen.iter().filter_map(|(node, all)| Some((*node, *all.get(&service.id)?))));
        let mut judge = |tally: fn(&Admission) -> (u64, bool), least, rule: &str, unit: &str, hint: &str| {
            let tallies = || seen.iter().map(|(node, it)| (*node, tally(it)));
            if tallies().any(|(_, it)| it.1)
                || tallies().map(|(_, it)| it.0).fold(0, u64::saturating_add) < least
            {
                return;
            }
            let text = format!("{rule} keeps all clients from the published ports of {name}");
            let found =
                symptom(FindingKind::ClientsShutOut, [&text, &format!("the clients of {name}"), hint]);
            for (node, (count, _)) in tallies().filter(|(_, it)| it.0 > 0) {
                let evidence = vec![format!("{count} {unit} were dropped, and no client got in")];
                symptoms.push((node, Symptom { evidence, service: Some(name.to_string()), ..found.clone() }));
            }
        };
        let see = format!("`overlayctl monitor --service {name}` shows the clients; if they should get in");
        let hint = format!(
            "{see}, correct the addresses with `overlayctl service update {name} --allow-from`, or in the label"
        );
        judge(|it| (it.excluded, it.has_passed), MIN_EXCLUDED, "--allow-from", "packets", &hint);
        let hint = format!("{see}, `overlayctl policy check CLIENT :PORT` names the rule that is missing");
        judge(|it| (it.denied, it.was_answered), MIN_DENIED, "a policy", "connections", &hint);
    }
    symptoms
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use overlay_api::Counts;
    use overlay_api::model::{EndpointId, ServiceId};

    use super::*;
    use crate::datapath::attempts::AdmissionLog;
    use crate::datapath::flows::Backend;
    use crate::datapath::traffic::Traffic;
    use crate::fixtures::{cluster, create, create_service, network, node_id, publish, service};

    const WEB: ServiceId = ServiceId::from_bytes([1; 16]);

    fn open_to(clients: &str) -> Intent {
        let mut intent = cluster(2);
        network(&mut intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
        service(&mut intent, create_service(1, "web", &[1], &[publish("80", 80)])).unwrap();
        intent.services.values_mut().for_each(|it| it.options.allow_from = clients.parse().unwrap());
        intent
    }

    /// What a node says after these readings: the second, the rule, and its counters of excluded and forwarded packets.
    fn seen(readings: &[(u64, &str, u64, u64)]) -> Option<Admissions> {
        let (mut log, mut admissions) = (AdmissionLog::default(), None);
        for &(second, clients, excluded, packets) in readings {
            let backend = Backend { service: WEB, endpoint: EndpointId::from_bytes([1; 16]) };
            let traffic = Traffic {
                backends: [(backend, Counts { packets, ..Counts::default() })].into(),
                drops: [((WEB, "not_allowed".to_owned()), excluded)].into(),
                ..Traffic::default()
            };
            log.read_attempts(&[], &[], &open_to(clients), Duration::from_secs(second));
            log.read_counters(&traffic, &open_to(clients), Duration::from_secs(second));
            admissions = Some(log.admissions(&open_to(clients), Duration::from_secs(second)));
        }
        admissions
    }

    #[test]
    fn a_rule_that_admits_nobody_is_found_and_a_scanner_beside_served_clients_is_not() {
        let (right, typo) = ("192.0.2.0/24", "192.0.20.0/24");
        let nodes = |one, other| {
            let found = shut_out_symptoms(&open_to(typo), &[(node_id(1), one), (node_id(2), other)].into());
            Vec::from_iter(found.into_iter().map(|(node, _)| node))
        };
        let idle = || seen(&[(1, typo, 0, 0)]);
        let mistyped =
            [(1, right, 0, 0), (10, right, 0, 50), (11, typo, 0, 60), (12, typo, 3, 61), (20, typo, 9, 61)];
        assert_eq!(nodes(seen(&mistyped), idle()), [node_id(1)]);
        assert_eq!(nodes(seen(&mistyped), seen(&[(1, typo, 0, 0), (10, typo, 0, 4)])), []);
        assert_eq!(nodes(seen(&mistyped), None), []);
        assert_eq!(nodes(seen(&[(1, typo, 0, 0), (10, typo, 2, 0)]), idle()), []);
        assert_eq!(nodes(seen(&[(1, typo, 0, 0), (10, typo, 9, 0), (200, typo, 9, 0)]), idle()), []);
        // The agent has restarted.
        assert_eq!(nodes(seen(&[(1, typo, 70, 30), (10, typo, 90, 30)]), idle()), []);
    }
}
