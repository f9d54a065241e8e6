//! Connections that fail become a part of the finding that explains them.

use std::net::SocketAddr;
use std::time::Duration;

use super::Cluster;
use crate::cluster::facts::{Knock, Path, Symptom};
use crate::cluster::intent::{Command, GrantBlock};
use crate::datapath::attempts::{
    Attempt, AttemptLocation, AttemptOutcome, FailingTarget, FailureWindow, Subject, Target, Way,
};
use crate::diagnosis::doctor::Scene;
use crate::fixtures::{World, apply, attachment, node_id};

const CLIENT: [u8; 4] = [10, 1, 0, 2];
const SERVER: [u8; 4] = [10, 1, 0, 200];

/// The symptom of a client whose server is not in the view. The server's address is granted to the node `owner`.
fn without_server(owner: u8) -> Symptom {
    let mut world = World::new();
    let network = world.network("mynet");
    let (subnet, address) = ("10.1.0.0/24".parse().unwrap(), Some(SERVER.into()));
    let grant = GrantBlock { network: network.id, node: node_id(owner), subnet, address };
    apply(&mut world.intent, &Command::GrantBlock(grant)).unwrap();
    let client = attachment(1, &network, CLIENT);
    let attempt = Attempt {
        location: AttemptLocation::Endpoint(0, [0; 6]),
        way: Way::Inside,
        client: CLIENT.into(),
        server: SocketAddr::from((SERVER, 5432)),
        backend: None,
        outcome: AttemptOutcome::Unanswered,
        is_repeated: true,
        is_crafted: false,
        at: Duration::ZERO,
    };
    let failing = FailingTarget {
        subject: Subject::Endpoint(client.endpoint.id),
        target: Target { way: Way::Inside, address, port: 5432 },
        failures: FailureWindow::new(attempt),
        is_ejected: false,
        outside_answers: false,
        drops: Vec::new(),
    };
    world.add_local(client);
    let World { me, intent, view, attachments, .. } = &world;
    let scene = Scene { me: *me, intent, view, attachments, boot: Duration::ZERO };
    scene.complaint(&failing).unwrap().symptom
}

#[test]
fn a_node_that_is_down_explains_only_the_connections_to_its_own_addresses() {
    let silent = |path: &mut Path| {
        (path.api, path.gossip_tcp, path.gossip_udp) = (Knock::Silent, Knock::Silent, Knock::Silent);
        path.is_silent = true;
    };
    let named = |owner| {
        let mut cluster = Cluster::healthy(3).without_report(3).with_paths(|_, to| to == 3, silent);
        cluster.alive.remove(&node_id(3));
        cluster.report(1).symptoms = vec![without_server(owner)];
        cluster.named()
    };
    assert_eq!(named(3), ["node_down 3"]);
    assert_eq!(named(2), ["node_down 3", "connections_fail 1"]);
}
