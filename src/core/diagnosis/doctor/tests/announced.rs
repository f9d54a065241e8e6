//! Faults that a node finds in the endpoints of all nodes.

use overlay_api::model::{ContainerInfo, Endpoint};

use super::{Cluster, NOW};
use crate::cluster::facts::UngrantedEndpoints;
use crate::cluster::intent::Claim;
use crate::diagnosis::doctor::{AnnouncedFaults, EndpointObservation, Interface};
use crate::fixtures::{attachment, create, network, node_id};

/// A cluster with the network blue, and two endpoints for it.
fn with_network() -> (Cluster, [Endpoint; 2]) {
    let mut cluster = Cluster::healthy(3);
    let blue = network(&mut cluster.intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    (cluster, [2, 3].map(|n| attachment(n, &blue, [10, 1, 0, n]).endpoint))
}

fn announce(cluster: &mut Cluster, node: u8, endpoint: &Endpoint) {
    cluster.view.node_view_mut(node_id(node)).endpoints.insert(endpoint.id, endpoint.clone());
    cluster.announced = AnnouncedFaults::find(&cluster.intent, &cluster.view, cluster.view.endpoints(), &[]);
}

#[test]
fn a_name_is_shared_only_if_another_endpoint_has_it() {
    let (mut cluster, [one, other]) = with_network();
    let aliases = vec![one.name.clone()];
    announce(&mut cluster, 2, &Endpoint { aliases: aliases.clone(), ..one });
    assert_eq!(cluster.named(), [""; 0]);
    announce(&mut cluster, 3, &Endpoint { aliases, ..other });
    assert_eq!(cluster.named(), ["name_shared 2,3"]);
    assert!(cluster.findings()[0].summary.ends_with("blue/c2"));
}

#[test]
fn data_is_split_if_one_service_has_its_own_on_two_hosts() {
    let (mut cluster, [one, other]) = with_network();
    let with_data = |endpoint: &Endpoint, value: &str| {
        let labels = [(ContainerInfo::OWN_DATA_LABEL.to_owned(), value.to_owned())].into();
        Endpoint {
            container_info: Some(ContainerInfo { labels, ..ContainerInfo::default() }),
            ..endpoint.clone()
        }
    };
    announce(&mut cluster, 2, &with_data(&one, "shop db /data"));
    announce(
        &mut cluster,
        2,
        &with_data(&Endpoint { name: "second".parse().unwrap(), ..other.clone() }, "shop db /data"),
    );
    for value in ["blog db /data", "shop cache /data", "shop"] {
        announce(&mut cluster, 3, &with_data(&other, value));
        assert_eq!(cluster.named(), [""; 0], "{value}");
    }
    announce(&mut cluster, 3, &with_data(&other, "shop db /my data"));
    assert_eq!(cluster.named(), ["data_split 2,3"]);
    assert!(cluster.findings()[0].evidence[2].ends_with("writes to its own /my data"));
}

#[test]
fn labels_that_did_not_travel_are_named_with_their_size() {
    let (mut cluster, [endpoint, _]) = with_network();
    let container_info =
        Some(ContainerInfo { omitted_label_bytes: Some(24_012), ..ContainerInfo::default() });
    announce(&mut cluster, 2, &Endpoint { container_info, ..endpoint });
    assert_eq!(cluster.named(), ["labels_too_large 2"]);
    assert_eq!(cluster.findings()[0].evidence, ["they have 24012 bytes"]);
}

#[test]
fn an_endpoint_without_a_grant_is_named_once_whether_its_node_admits_it_or_not() {
    let (mut cluster, [endpoint, _]) = with_network();
    let claim = Claim::Address([10, 1, 0, 2].into());
    let ungranted = [(node_id(2), UngrantedEndpoints { endpoint: endpoint.clone(), claim, endpoints: 1 })];
    cluster.announced = AnnouncedFaults::find(&cluster.intent, &cluster.view, [].into_iter(), &ungranted);
    assert_eq!(cluster.named(), ["endpoint_ungranted 2"]);

    let observed = EndpointObservation::Present { interface: Interface::default(), listeners: Vec::new() };
    let symptom = observed.symptom(&cluster.intent, node_id(2), &endpoint, NOW);
    cluster.report(2).symptoms.extend(symptom);
    assert_eq!(cluster.named(), ["endpoint_rejected 2"]);
}
