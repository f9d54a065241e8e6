use overlay_api::model::Labels;

use super::Cluster;
use crate::cluster::intent::CreateNetwork;
use crate::fixtures::{attachment, bare_service, create, network, node_id};

fn label(key: &str, value: &str) -> Labels {
    Labels::from([(key.to_owned(), value.to_owned())])
}

#[test]
fn a_stored_label_with_a_wrong_value_is_named() {
    for (values, count) in [(["true", "any", "10mbit"], 0), (["yes", "http", "10M"], 3)] {
        let mut cluster = Cluster::healthy(2);
        let labels = label("overlay.multicast", values[0]);
        let request = CreateNetwork { labels, ..create(1, "lan", &["10.1.0.0/24"]) };
        let lan = network(&mut cluster.intent, request).unwrap();
        let mut service = bare_service(1, &[&lan]);
        service.labels = label("overlay.await", values[1]);
        cluster.intent.services.insert(service.id, service);
        let mut endpoint = attachment(1, &lan, [10, 1, 0, 1]).endpoint;
        endpoint.labels = label("overlay.bandwidth.in", values[2]);
        cluster.view.node_view_mut(node_id(2)).endpoints.insert(endpoint.id, endpoint);

        let findings = cluster.findings();
        assert_eq!(findings.len(), count, "{findings:?}");
        for ((finding, object), value) in
            findings.iter().zip(["network lan", "service s1", "endpoint c1"]).zip(values)
        {
            assert_eq!(finding.kind, "labels_ignored");
            assert!(finding.summary.contains(object) && finding.evidence[0].contains(value), "{finding:?}");
        }
    }
}
