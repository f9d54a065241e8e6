//! Thousands of short-lived containers, beside services that stay.

use overlay_api::Verdict;
use overlay_api::model::{Direction, PolicyMode, Selector};
use serde_json::json;

use super::super::{intent_with, policy};
use super::{DAY, tcp};
use crate::cluster::facts::View;
use crate::cluster::intent::{Command, GrantBlock};
use crate::fixtures::{self, World, attachment, node_id};
use crate::policies::{Census, ConnectionLedger, ConnectionReport, Identity, OtherEnd, Sighting, merge};

/// The address of all other ends. It is the second node's.
const REMOTE: [u8; 4] = [10, 1, 0, 9];

/// The first node runs `db`, and the second one `c9`.
struct Node {
    world: World,
    ledger: ConnectionLedger,
    now: u64,
}

fn named(name: &str) -> Identity {
    serde_json::from_value(json!({"names": [name], "networks": ["mynet"]})).unwrap()
}

impl Node {
    fn new() -> Self {
        let mut world = World::new();
        let network = world.network("mynet");
        world.intent = intent_with([policy("all", "all", PolicyMode::Learn, ["-", "-"])]);
        let (subnet, address) = (network.subnets[0].net, Some(REMOTE.into()));
        let grant = GrantBlock { network: network.id, node: node_id(2), subnet, address };
        fixtures::apply(&mut world.intent, &Command::GrantBlock(grant)).unwrap();
        world.add_remote(2, attachment(9, &network, REMOTE));
        Self { world, ledger: ConnectionLedger::default(), now: DAY }
    }

    fn see(&mut self, own: &Identity, direction: Direction, other: &Identity) {
        let World { intent, view, attachments, .. } = &self.world;
        let other = OtherEnd::Endpoint(other, REMOTE.into());
        self.now += 1;
        self.ledger.add(intent, own, &Sighting::new(direction, other, tcp(80), Verdict::Allowed), self.now);
        if self.ledger.needs_room() {
            self.ledger.follow(intent, [named("db"), own.clone()].into_iter(), self.now);
            self.ledger.make_room(&Census::new((node_id(1), attachments), intent, view));
        }
    }

    fn serve(&mut self, client: &str) {
        self.see(&named("db"), Direction::In, &named(client));
    }

    fn ask(&mut self, client: &str) {
        self.see(&named(client), Direction::Out, &named("c9"));
    }

    fn report(&self) -> ConnectionReport {
        self.ledger.report(&Selector::default())
    }

    /// Whether each of these clients has a record.
    fn knows<const N: usize>(&self, clients: [&str; N]) -> [bool; N] {
        let known = Vec::from_iter(merge(&[self.report()], self.now).iter().map(|it| it.from.to_string()));
        clients.map(|client| known.contains(&format!("name={client}")))
    }
}

#[test]
fn the_jobs_that_a_server_has_seen_make_room_for_each_other() {
    let mut node = Node::new();
    node.ledger.add_lookup(&node.world.intent, &named("db"), "example.com", Verdict::Allowed, node.now);
    node.serve("c9");
    node.serve("nightly");
    node.now += DAY;
    node.serve("nightly");
    (0..2300).for_each(|n| node.serve(&format!("job{n}")));
    assert_eq!(node.knows(["job0", "job2299", "db", "c9", "nightly"]), [false, true, true, true, true]);
    assert_eq!(node.report().lost, 500);
}

#[test]
fn the_containers_of_an_unheard_node_have_not_ended() {
    let mut node = Node::new();
    node.world.view = View::default();
    (0..=2000).for_each(|n| node.serve(&format!("job{n}")));
    assert_eq!((node.knows(["job0", "job2000"]), node.report().lost), ([true, false], 1));
}

#[test]
fn the_jobs_of_a_node_make_room_for_each_other() {
    let mut node = Node::new();
    node.ask("db");
    node.ask("stopped");
    node.now += DAY;
    node.ask("stopped");
    (0..21_000).for_each(|n| node.ask(&format!("job{n}")));
    assert_eq!(
        node.knows(["job0", "job14000", "job20999", "db", "stopped"]),
        [false, true, true, true, true]
    );
}

#[test]
fn many_tags_leave_room_for_fewer_jobs() {
    let mut node = Node::new();
    for n in 0..2000 {
        let tags = serde_json::Map::from_iter((0..20).map(|key| (key.to_string(), n.to_string().into())));
        node.see(&serde_json::from_value(json!({"tags": tags})).unwrap(), Direction::Out, &named("c9"));
    }
    assert!((1000..1500).contains(&node.report().containers.len()));
}
