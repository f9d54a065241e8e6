//! What the leader decides by its view.

use std::time::Duration;

use overlay_api::model::{Announcement, FloatingAddress, Level, Name, Seconds};

use crate::cluster::facts::{NodeFact, Presence, View};
use crate::cluster::intent::{Command, Intent, IntentDelta, NodeChange};
use crate::fixtures::{apply, cluster, fact, node_id, propose};
use crate::membership::simulation::make_ephemeral;
use crate::membership::*;

const FRONT: Option<&str> = Some("front");

/// The leader is node 1.
struct Leader {
    intent: Intent,
    choice: WitnessChoice,
    expiry: Expiry,
    now: Duration,
}

impl Leader {
    fn of(nodes: u8, ephemeral: &[u8]) -> Self {
        Self::at(Level::EIGHTH, nodes, ephemeral)
    }

    fn at(level: Level, nodes: u8, ephemeral: &[u8]) -> Self {
        let mut intent = cluster(nodes);
        make_ephemeral(&mut intent, level, []);
        for n in ephemeral {
            intent.nodes.get_mut(&node_id(*n)).unwrap().ephemeral = Some(Seconds(60));
        }
        Self { choice: WitnessChoice::new(&intent), intent, expiry: Expiry::default(), now: Duration::ZERO }
    }

    fn create_address(&mut self) {
        let address = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 250].into()], Announcement::Hook);
        self.intent.floating.insert(address.name.clone(), address);
    }

    fn view(&self, dead: &[u8]) -> View {
        let mut view = View::default();
        for node in self.intent.nodes.values() {
            let n = node.id.as_bytes()[0];
            let fact = NodeFact { version: node.version.clone(), ..fact(n, 1500) };
            if dead.contains(&n) {
                view.add_departed(node.id, fact);
            } else {
                view.node_view_mut(node.id).fact = Some(fact);
            }
        }
        view
    }

    /// Returns the workers whose time is over at the end.
    fn watch(&mut self, view: &View, seconds: u32) -> Vec<u8> {
        let mut due = Vec::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            if let Some(command) = self.choice.step(&self.intent, view, self.now) {
                propose(&mut self.intent, command);
            }
            let nodes = self.expiry.step(node_id(1), &self.intent, view, self.now);
            due = nodes.iter().map(|node| node.id.as_bytes()[0]).collect();
        }
        due
    }

    fn run(&mut self, dead: &[u8], seconds: u32) -> Vec<u8> {
        self.watch(&self.view(dead), seconds)
    }

    fn witnesses(&self, address: Option<&str>) -> Vec<u8> {
        self.intent
            .witnesses_of(address.map(Name::fit).as_ref())
            .unwrap_or_default()
            .all()
            .map(|it| it.as_bytes()[0])
            .collect()
    }
}

#[test]
fn only_an_ephemeral_worker_without_data_expires_and_only_after_unbroken_silence() {
    let mut leader = Leader::of(6, &[4, 5, 6]);
    let footprint = r#"{"services":["db"],"data":{"db":["shop_data"]}}"#;
    let labels_add = [("overlay.compose.shop".to_owned(), footprint.to_owned())].into();
    let change = NodeChange { labels_add, ..NodeChange::default() };
    apply(&mut leader.intent, &Command::UpdateNode { node: node_id(5), change, at: 0 }).unwrap();
    propose(&mut leader.intent, Transition::Promote(node_id(6)).into());
    assert!(leader.run(&[3, 4, 5, 6], 59).is_empty());
    leader.run(&[3, 5, 6], 1);
    assert!(leader.run(&[3, 4, 5, 6], 60).is_empty());
    assert_eq!(leader.run(&[3, 4, 5, 6], 1), [4]);
}

#[test]
fn doubt_removes_nobody() {
    let mut leader = Leader::of(3, &[3]);
    for presence in [Presence::Unattended, Presence::Lost] {
        let mut view = leader.view(&[]);
        view.set_presence(node_id(3), presence);
        assert!(leader.watch(&view, 100).is_empty(), "half of the worker answers");
    }
    assert!(leader.run(&[2, 3], 100).is_empty(), "the leader may be cut off");
    leader.run(&[3], 1);
    leader.now += Duration::from_secs(3600);
    assert!(leader.run(&[3], 1).is_empty(), "the leader was frozen");
    assert_eq!(Leader::of(3, &[2, 3]).run(&[2, 3], 61), [2, 3], "an autoscaler may go down to zero");
}

#[test]
fn a_new_address_gets_living_witnesses_that_stay_and_the_managers_first() {
    let mut leader = Leader::of(12, &[2, 3]);
    leader.intent.nodes.get_mut(&node_id(12)).unwrap().manager = true;
    let (dead, version) = ([4, 5, 6, 7, 8, 9], leader.intent.version);
    leader.run(&dead, 1);
    assert_eq!(leader.intent.version, version, "nothing needs witnesses yet");
    leader.create_address();
    leader.run(&dead, 1);
    assert_eq!(leader.witnesses(FRONT), [1, 10, 12]);
    let version = leader.intent.version;
    leader.run(&dead, 100);
    assert_eq!(leader.intent.version, version);
    leader.intent.floating.remove(&Name::fit("front"));
    leader.run(&dead, 1);
    assert!(leader.intent.witnesses.is_empty());
}

#[test]
fn only_a_removal_takes_the_votes_of_most_witnesses() {
    let mut leader = Leader::of(9, &[]);
    leader.create_address();
    leader.run(&[], 1);
    leader.run(&[3, 4, 5], 100);
    assert_eq!(leader.witnesses(FRONT), [1, 2, 3, 4, 5]);
    assert_eq!(leader.witnesses(None), [1, 2, 6, 7, 8]);
    for n in [3, 4, 5] {
        apply(&mut leader.intent, &Command::RemoveNode { id: node_id(n), force: false }).unwrap();
    }
    leader.run(&[], 1);
    assert_eq!(leader.witnesses(FRONT), [1, 2, 6, 7, 8]);
}

#[test]
fn each_manager_has_a_copy_of_the_witnesses_until_level_8_moves_them_out_of_the_labels() {
    let mut leader = Leader::at(Level::SEVENTH, 4, &[]);
    let keepers = |intent: &Intent| {
        let keepers =
            intent.nodes.values().filter(|node| node.labels.contains_key("overlay.witnesses.front"));
        Vec::from_iter(keepers.map(|node| node.id.as_bytes()[0]))
    };
    leader.create_address();
    leader.run(&[4], 1);
    let (chosen, before) = (leader.intent.witnesses.clone(), leader.intent.clone());
    assert_eq!((leader.witnesses(FRONT), keepers(&leader.intent)), (vec![1, 2, 3], vec![1]));
    for (n, manager) in [(2, true), (3, true), (1, false)] {
        propose(&mut leader.intent, Command::SetRole { node: node_id(n), manager });
    }
    leader.run(&[4], 1);
    assert_eq!(keepers(&leader.intent), [2, 3]);

    propose(&mut leader.intent, Command::RaiseLevel(Level::EIGHTH));
    assert!(leader.intent.nodes.values().all(|node| node.labels.is_empty()));
    assert_eq!(leader.intent.witnesses, chosen);
    assert_eq!(leader.choice.step(&leader.intent, &leader.view(&[4]), leader.now), None);
    let mut replica = before.clone();
    IntentDelta::between(&before, &leader.intent).apply_to(&mut replica).unwrap();
    assert_eq!(replica, leader.intent);
}

#[test]
fn an_address_gets_living_witnesses_although_the_leader_has_died_right_after_its_creation() {
    let mut leader = Leader::of(12, &[]);
    leader.create_address();
    leader.choice = WitnessChoice::new(&leader.intent);
    leader.run(&[4, 5, 6, 7, 8, 9, 10, 11, 12], 1);
    assert_eq!(leader.witnesses(FRONT), [1, 2, 3]);
}

#[test]
fn only_a_node_that_the_cluster_has_gone_on_without_is_locked_out() {
    let leader = Leader::of(4, &[4]);
    let locks_out = |n, dead: &[u8]| {
        [Rejection::Removed, Rejection::NotListed, Rejection::Untrusted]
            .map(|rejection| rejection.locks_out(node_id(n), &leader.intent, &leader.view(dead)))
    };
    assert_eq!(locks_out(3, &[1]), [true, false, false], "the manager may have returned from a snapshot");
    assert_eq!(locks_out(3, &[1, 2, 4]), [true, true, false]);
    assert_eq!(locks_out(4, &[]), [true, true, false], "the manager's clock may be wrong");
    assert_eq!(locks_out(4, &[1, 2, 3]), [true; 3]);
}
