//! Spares that stand in, and those that could not.

use super::Cluster;
use crate::cluster::facts::{NodeFact, SpareFacts, SpareState};
use crate::fixtures::{attachment, create, fact, membership, network, node_id, set_release};
use crate::spares::{Assignment, outlooks};

#[test]
fn a_spare_is_a_finding_while_it_stands_in_or_could_not() {
    let mut cluster = Cluster::healthy(3);
    let blue = network(&mut cluster.intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    let mut endpoint = attachment(1, &blue, [10, 1, 0, 2]).endpoint;
    set_release(&mut endpoint, "r1/amd64/a");
    endpoint.service = membership(1, 100);
    cluster.view.node_view_mut(node_id(1)).endpoints.insert(endpoint.id, endpoint.clone());
    let outlook =
        |cluster: &Cluster| String::from_iter(outlooks(&cluster.intent, &cluster.view).into_values());
    assert_eq!(outlook(&cluster), "It would not survive its host host-1.");

    let set = |cluster: &mut Cluster, state, stopped| {
        let assignment = Assignment { homes: [(node_id(1), 1)].into(), stopped };
        crate::fixtures::assign(&mut cluster.intent, node_id(2), "shop/web", assignment);
        let spares = SpareFacts { states: [("shop/web".to_owned(), state)].into(), ..SpareFacts::default() };
        cluster.view.node_view_mut(node_id(2)).fact =
            Some(NodeFact { version: "0.3.0".to_owned(), spares, ..fact(2, 1500) });
        Vec::from_iter(cluster.findings().into_iter().filter(|it| it.kind.starts_with("spare_")))
    };
    assert_eq!(set(&mut cluster, SpareState::Ready, false), []);
    assert_eq!(outlook(&cluster), "A spare is ready on host-2.");
    assert_eq!(set(&mut cluster, SpareState::Missing, true), []);
    for state in [SpareState::Missing, SpareState::Failed, SpareState::Late, SpareState::Unknown] {
        let [finding] = set(&mut cluster, state, false).try_into().unwrap();
        assert_eq!(
            (&*finding.kind, &*finding.affected),
            ("spare_unusable", "web would not survive its host host-1")
        );
    }

    cluster.view.node_view_mut(node_id(1)).endpoints.remove(&endpoint.id);
    cluster.view.node_view_mut(node_id(2)).endpoints.insert(endpoint.id, endpoint);
    let [finding] = set(&mut cluster, SpareState::Serving, false).try_into().unwrap();
    assert_eq!(finding.summary, "On host-2, the spare of web in the project shop stands in for host-1");
    assert_eq!(
        outlook(&cluster),
        "The spare on host-2 stands in for host-1. It would not survive its host host-2."
    );
}
