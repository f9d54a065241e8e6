//! Containers of an earlier release.

use overlay_api::model::ContainerInfo;

use super::Cluster;
use crate::cluster::model::release::RELEASE_LABEL;
use crate::fixtures::{attachment, create, network, node_id, set_mark, set_release};

#[test]
fn a_container_is_a_finding_once_a_deployment_has_outdated_it() {
    let mut cluster = Cluster::healthy(2);
    let blue = network(&mut cluster.intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    let mut endpoint = attachment(2, &blue, [10, 1, 0, 2]).endpoint;
    set_release(&mut endpoint, "r1/amd64/a");
    let id = endpoint.id;
    cluster.view.node_view_mut(node_id(2)).endpoints.insert(id, endpoint);
    assert_eq!(cluster.named(), [""; 0]);
    set_mark(&mut cluster.intent, 2, "r1/amd64/a");
    assert_eq!(cluster.named(), [""; 0]);
    set_mark(&mut cluster.intent, 2, "r2/amd64/a");
    assert_eq!(cluster.named(), ["container_outdated 2"]);
    assert!(cluster.findings()[0].hint.contains("`overlayctl compose up`"));

    // A node of 0.2.0 tells no release.
    cluster.view.node_view_mut(node_id(2)).endpoints.get_mut(&id).unwrap().labels.remove(RELEASE_LABEL);
    assert_eq!(cluster.named(), [""; 0]);
    set_mark(&mut cluster.intent, 2, "r2/amd64/a new-settings");
    assert_eq!(cluster.named(), ["container_outdated 2"]);

    let labels = [("com.docker.compose.oneoff".to_owned(), "True".to_owned())].into();
    cluster.view.node_view_mut(node_id(2)).endpoints.get_mut(&id).unwrap().container_info =
        Some(ContainerInfo { labels, ..ContainerInfo::default() });
    assert_eq!(cluster.named(), [""; 0]);
}
