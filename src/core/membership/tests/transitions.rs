//! A node that returns is the node that left, or is unknown: at both levels, and across the rise.

use std::time::Duration;

use overlay_api::model::{Availability, Endpoint, EndpointId, Level, NodeId, Seconds};
use overlay_api::{NodeUpdate, RecoveryReport};

use crate::cluster::codec;
use crate::cluster::facts::View;
use crate::cluster::intent::{
    AbsentNodes, Command, GrantBlock, Intent, IntentDelta, MemberState, Reply, user_labels,
};
use crate::cluster::model::{Network, Node};
use crate::cluster::upgrade;
use crate::fixtures::{
    apply, assign, attachment, cluster, create, create_service, network, node, node_id, propose, service,
    set_release,
};
use crate::membership::simulation::{Manager, applicant, make_ephemeral, upgraded};
use crate::membership::*;
use crate::projects::Assignment;
use crate::services::outdated;

const LEVELS: [Level; 2] = [Level::SEVENTH, Level::EIGHTH];
const PERMANENT: NodeId = NodeId::from_bytes([2; 16]);
const WORKER: NodeId = NodeId::from_bytes([3; 16]);
const PLAIN: NodeId = NodeId::from_bytes([4; 16]);

/// A manager, a permanent worker and two ephemeral ones. The network `inner` is closed to the zone `dmz`.
struct World {
    intent: Intent,
    manager: Manager,
    inner: Network,
    /// The nodes as they describe themselves. They have missed all that users have said of them.
    own: Intent,
}

impl World {
    fn at(level: Level) -> Self {
        let mut intent = cluster(4);
        make_ephemeral(&mut intent, level, [WORKER, PLAIN]);
        let mut request = create(1, "inner", &["10.1.0.0/24"]);
        request.options.constraints.insert("node.labels.zone!=dmz".parse().unwrap());
        let inner = network(&mut intent, request).unwrap();
        Self { manager: Manager::new(&intent), inner, own: intent.clone(), intent }
    }

    /// Also drains the worker and one of its backends, and gives it a label, a container and a spare.
    fn with_all_said(level: Level) -> Self {
        let mut world = Self::at(level);
        let open = network(&mut world.intent, create(2, "open", &["10.2.0.0/24"])).unwrap();
        let service = service(&mut world.intent, create_service(1, "web", &[2], &[])).unwrap().id;
        let Ok(Reply::Block(block)) = apply(&mut world.intent, &grant(&open, WORKER)) else { panic!() };
        let endpoint = EndpointId::new([7; 16], open.id, block.first);
        apply(&mut world.intent, &Command::DrainBackend { service, endpoint, since: Some(5) }).unwrap();
        world.label(WORKER, "zone", "dmz");
        world.label(
            WORKER,
            "overlay.compose.shop",
            r#"{"services":["web"],"spares":["db"],"recorded":true}"#,
        );
        assign(&mut world.intent, WORKER, "shop/db", Assignment::default());
        world.update(WORKER, NodeUpdate { availability: Some(Availability::Drain), ..NodeUpdate::default() });
        world.label(PERMANENT, "overlay.compose.shop", r#"{"services":["web"],"recorded":true}"#);
        world.deploy(1);
        world
    }

    fn deploy(&mut self, serial: u64) {
        crate::projects::tests::update(&mut self.intent, |record| {
            record.histories = [(serial, "digest".into())].into();
        });
    }

    fn update(&mut self, node: NodeId, update: NodeUpdate) {
        let change = node_change(&self.intent.nodes[&node], update).unwrap();
        propose(&mut self.intent, Command::UpdateNode { node, change, at: 9 });
    }

    fn label(&mut self, node: NodeId, key: &str, value: &str) {
        self.update(
            node,
            NodeUpdate { labels_add: [(key.into(), value.into())].into(), ..NodeUpdate::default() },
        );
    }

    fn execute(&mut self, transition: Transition) {
        self.manager.execute(&mut self.intent, transition);
    }

    fn readmit(&mut self, node: NodeId) {
        self.manager.readmit(&mut self.intent, &self.own.nodes[&node]).unwrap();
    }

    fn elect_new_leader(&mut self) {
        self.manager.restart(&self.intent);
        self.manager.lead(&mut self.intent, node_id(1), &View::default(), Duration::ZERO);
    }

    fn admits(&self, node: NodeId) -> bool {
        self.intent.admits(node, self.inner.id)
    }

    /// All that users have said of the worker.
    fn said(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let node = &self.intent.nodes[&WORKER];
        let rows = self.intent.projects_on(WORKER).clone();
        (user_labels(node), node.ephemeral, node.availability, node.drained_at, rows, self.drains())
    }

    fn drains(&self) -> Vec<u64> {
        self.intent.services.values().flat_map(|service| service.drained.values().copied()).collect()
    }

    /// Whether the worker's container is outdated, beside one of the release `r2` on the permanent node.
    fn is_outdated(&self, release: &str) -> bool {
        let container = |n, release| -> Endpoint {
            let mut endpoint = attachment(n, &self.inner, [10, 1, 0, n]).endpoint;
            set_release(&mut endpoint, release);
            endpoint
        };
        let (own, other) = (container(3, release), container(2, "r2/amd64/a"));
        outdated::among(&self.intent, [(WORKER, &own), (PERMANENT, &other)]).contains(&own.id)
    }

    /// Lets workers join and expire, each at the address of the one before.
    fn churn(&mut self, numbers: std::ops::Range<u32>, label: Option<&str>) {
        for number in numbers {
            let id = NodeId::from_bytes((u128::from(number) << 88 | 1).to_be_bytes());
            let labels = [(Node::EPHEMERAL_LABEL.to_owned(), "5m".to_owned())].into();
            let join = applicant(&upgraded(Node { id, labels, ..node(9) })).join(&self.intent).unwrap();
            self.execute(join);
            label.into_iter().for_each(|key| self.label(id, key, "batch"));
            if number % 2 == 0 {
                self.execute(Transition::Expire(id));
            }
        }
    }
}

fn grant(network: &Network, node: NodeId) -> Command {
    Command::GrantBlock(GrantBlock {
        network: network.id,
        node,
        subnet: network.subnets[0].net,
        address: None,
    })
}

#[test]
fn a_worker_returns_with_all_that_was_said_of_it_and_a_plain_one_still_meets_a_negation() {
    for level in LEVELS {
        let mut world = World::with_all_said(level);
        let said = world.said();
        for _ in 0..2 {
            [WORKER, PLAIN].into_iter().for_each(|node| world.execute(Transition::Expire(node)));
            assert!(
                world.intent.nodes.len() == 2 && world.intent.removed.is_empty() && world.drains().is_empty()
            );
            // The second request repeats one whose answer was lost.
            [WORKER, PLAIN, WORKER].into_iter().for_each(|node| world.readmit(node));
            assert_eq!(world.said(), said, "level {level}");
            let own_addresses = grant(world.intent.network("open").unwrap(), WORKER);
            apply(&mut world.intent, &own_addresses).unwrap();
            assert!(!world.admits(WORKER) && world.admits(PLAIN) && world.manager.absent.is_empty());
        }
    }
}

#[test]
fn a_worker_gives_itself_no_label_and_sheds_none() {
    for level in LEVELS {
        let mut world = World::at(level);
        world.label(WORKER, "zone", "dmz");
        world.execute(Transition::Expire(WORKER));
        let own = world.own.nodes.get_mut(&WORKER).unwrap();
        (own.labels, own.ephemeral) =
            ([("zone".into(), "a".into()), ("disk".into(), "ssd".into())].into(), None);
        world.readmit(WORKER);
        assert_eq!(
            world.intent.labels_for_clients(&world.intent.nodes[&WORKER]),
            [("zone".into(), "dmz".into()), (Node::EPHEMERAL_LABEL.into(), "10s".into())].into()
        );
    }
}

#[test]
fn each_transition_is_one_command_and_one_version_and_has_no_new_field_at_level_7() {
    for level in LEVELS {
        let mut world = World::with_all_said(level);
        world.label(WORKER, Node::UNKNOWN_LABEL, "why");
        let check = |world: &World, command: Command| {
            let [command] = &upgrade::nodes::commands(&world.intent, command)[..] else {
                panic!("several commands")
            };
            let text = serde_json::to_string(command).unwrap();
            let is_new = ["ephemeral", "unknown", "projects", "settings", "Leave"]
                .iter()
                .any(|it| text.contains(&format!("\"{it}\":")));
            assert!(command.level() <= level && (level == Level::EIGHTH || !is_new), "{text}");
            let mut intent = world.intent.clone();
            apply(&mut intent, &codec::decode_exact(&codec::encode(command).unwrap()).unwrap()).unwrap();
            assert_eq!(intent.version, world.intent.version + 1);
        };
        let heir = upgraded(Node { addr: node(3).addr, ephemeral: Some(Seconds(60)), ..node(9) });
        check(&world, applicant(&heir).join(&world.intent).unwrap().into());
        check(&world, Command::PutNode(Node { data_port: 1, ..world.intent.nodes[&WORKER].clone() }));
        check(&world, Transition::Promote(WORKER).into());
        check(&world, Transition::Remove { id: WORKER, force: false }.into());
        check(&world, Transition::Leave(WORKER).into());
        check(&world, Transition::Expire(WORKER).into());
        world.execute(Transition::Expire(WORKER));
        let (state, own) = (world.manager.state(&world.intent), &world.own.nodes[&WORKER]);
        check(&world, applicant(own).rejoin(&state, 0).unwrap().into());
        check(&world, recovered(&state, own.clone(), 0).into());
    }
}

#[test]
fn the_rise_to_level_8_moves_labels_into_fields_and_users_see_no_difference() {
    let mut world = World::with_all_said(Level::SEVENTH);
    [WORKER, PLAIN].into_iter().for_each(|node| world.label(node, Node::UNKNOWN_LABEL, "why"));
    world.label(PERMANENT, Node::EPHEMERAL_LABEL, "2min");
    let (said, before) = (world.said(), world.intent.clone());
    world.execute(Transition::Expire(WORKER));
    propose(&mut world.intent, Command::RaiseLevel(Level::EIGHTH));
    world.readmit(WORKER);
    assert_eq!(world.said(), said);
    let shown = |intent: &Intent, node| intent.labels_for_clients(&intent.nodes[&node]);
    assert_eq!(shown(&world.intent, PLAIN), shown(&before, PLAIN));
    assert_eq!(Vec::from_iter(world.intent.nodes.values().flat_map(|node| node.labels.keys())), ["zone"]);
    assert_eq!(world.intent.member_state(PLAIN), MemberState::Unknown(&world.intent.nodes[&PLAIN]));
    let constraint: overlay_api::model::Constraint = "node.labels.overlay.ephemeral!=2m".parse().unwrap();
    assert!([&before, &world.intent].iter().all(|intent| !intent.nodes[&PERMANENT].meets(&constraint)));

    let labels_rm = vec![Node::EPHEMERAL_LABEL.into(), Node::UNKNOWN_LABEL.into()];
    world.update(PLAIN, NodeUpdate { labels_rm, ..NodeUpdate::default() });
    assert!(shown(&world.intent, PLAIN).is_empty() && world.admits(PLAIN));
}

#[test]
fn the_fields_follow_the_labels_in_what_0_6_0_sends() {
    let world = World::with_all_said(Level::SEVENTH);
    let mut sent = world.intent.clone();
    sent.nodes.values_mut().for_each(|node| node.ephemeral = None);
    assert_eq!(codec::decode::<Intent>(&codec::encode(&sent).unwrap()).unwrap(), world.intent);
    let mut replica = Intent::default();
    IntentDelta::between(&replica, &sent).apply_to(&mut replica).unwrap();
    assert_eq!(replica, world.intent);
}

#[test]
fn a_worker_that_was_made_ephemeral_while_it_was_cut_off_returns_and_no_other_permanent_one() {
    for level in LEVELS {
        let mut world = World::at(level);
        world.label(PERMANENT, Node::EPHEMERAL_LABEL, "1m");
        world.execute(Transition::Expire(PERMANENT));
        let (mut intent, own) = (world.intent.clone(), world.own.nodes[&PERMANENT].clone());
        Manager::new(&intent).readmit(&mut intent, &own).unwrap_err();
        world.readmit(PERMANENT);
        assert!(world.intent.nodes[&PERMANENT].ephemeral == Some(Seconds(60)) && world.admits(PERMANENT));
    }
}

#[test]
fn an_expiry_that_was_interrupted_below_level_7_is_completed() {
    let mut world = World::with_all_said(Level::SIXTH);
    let said = world.said();
    let removal = Command::RemoveNode { id: WORKER, force: false };
    world.manager.propose(&mut world.intent, &[removal]);
    propose(&mut world.intent, Command::RaiseLevel(Level::SEVENTH));
    world.elect_new_leader();
    assert!(world.intent.removed.is_empty() && world.drains().is_empty());
    world.readmit(WORKER);
    assert_eq!(world.said(), said);
}

#[test]
fn a_worker_that_has_left_or_that_a_user_has_removed_stays_removed() {
    let removal = Transition::Remove { id: WORKER, force: false };
    for (level, transition) in [
        (Level::SEVENTH, removal.clone()),
        (Level::EIGHTH, removal),
        (Level::EIGHTH, Transition::Leave(WORKER)),
    ] {
        let mut world = World::with_all_said(level);
        world.execute(transition);
        world.elect_new_leader();
        assert!(world.intent.removed.contains(&WORKER) && world.drains().is_empty());
        assert!(world.manager.readmit(&mut world.intent, &world.own.nodes[&WORKER]).is_err());
    }
    let mut world = World::at(Level::SIXTH);
    "0.5.0+ce2c40d.level6".clone_into(&mut world.intent.nodes.get_mut(&node_id(1)).unwrap().version);
    world.manager.propose(&mut world.intent, &[Command::RemoveNode { id: WORKER, force: false }]);
    world.elect_new_leader();
    assert!(world.intent.removed.contains(&WORKER), "that may have been `node rm` on a manager of 0.5.0");
}

#[test]
fn a_worker_without_a_record_is_unknown_until_a_user_confirms_it() {
    for level in LEVELS {
        let mut world = World::with_all_said(level);
        world.execute(Transition::Expire(WORKER));
        world.manager.absent = AbsentNodes::default();
        world.readmit(WORKER);
        assert!(!world.admits(WORKER) && world.is_outdated("r1/amd64/a"));
        world.execute(Transition::Expire(WORKER));
        world.readmit(WORKER);
        let unmet = world.intent.check_in_network(WORKER, &world.inner).unwrap_err();
        assert!(unmet.hint().ends_with("`overlayctl node update host-3 --confirm`"), "{}", unmet.hint());

        let request = grant(&world.inner, WORKER);
        assert!(world.intent.check_quotas(WORKER, &request).is_err());
        assert!(apply(&mut world.intent.clone(), &request).is_ok(), "old entries keep their meaning");
        world.update(
            WORKER,
            NodeUpdate { labels_rm: vec![Node::UNKNOWN_LABEL.into()], ..NodeUpdate::default() },
        );
        assert!(world.admits(WORKER));
    }
}

#[test]
fn containers_that_have_missed_a_deployment_are_outdated_unless_they_have_its_release() {
    for level in LEVELS {
        for is_under_way in [false, true] {
            let mut world = World::with_all_said(level);
            world.execute(Transition::Expire(WORKER));
            if is_under_way {
                crate::projects::tests::lock(&mut world.intent, overlay_api::LockAction::Take, 0);
            } else {
                world.deploy(2);
            }
            world.readmit(WORKER);
            assert!(world.is_outdated("r1/amd64/a") && !world.is_outdated("r2/amd64/a"), "level {level}");
            assert_eq!(world.intent.projects_on(WORKER).assignments().count(), 0);
        }
    }
}

#[test]
fn ten_thousand_destroyed_workers_leave_a_bounded_state_and_open_nothing() {
    let mut world = World::with_all_said(Level::EIGHTH);
    let said = world.said();
    world.execute(Transition::Expire(WORKER));
    let size = codec::encode(&world.intent).unwrap().len();
    world.churn(0..10_001, None);
    assert!(codec::encode(&world.intent).unwrap().len() < size + 100);
    assert!(codec::encode(&world.manager.absent).unwrap().len() < 150 * AbsentNodes::MAX);
    world.readmit(WORKER);
    assert_eq!(world.said(), said, "workers of which nothing was said displace no other record");

    world.execute(Transition::Expire(WORKER));
    world.churn(20_000..25_001, Some("pool"));
    world.readmit(WORKER);
    assert!(world.intent.nodes[&WORKER].is_unknown() && !world.admits(WORKER));
}

#[test]
fn a_new_node_is_unknown_only_in_the_place_of_a_permanent_one_whose_labels_kept_it_out() {
    for (former, zone, is_unknown) in [(2, "dmz", true), (2, "a", false), (3, "dmz", false)] {
        let mut world = World::at(Level::EIGHTH);
        world.label(node_id(former), "zone", zone);
        let heir = upgraded(Node { addr: node(former).addr, ..node(9) });
        if former == 2 {
            let mut report = RecoveryReport::default();
            assert_eq!(as_restorer(&world.intent, heir.clone(), &mut report).is_unknown(), is_unknown);
            assert_eq!(report.unrecovered.len(), usize::from(is_unknown));
        }
        let join = applicant(&heir).join(&world.intent).unwrap();
        world.execute(join);
        assert_eq!(world.admits(heir.id), !is_unknown);
    }
}

#[test]
fn an_ephemeral_worker_that_restores_a_backup_becomes_permanent() {
    let World { mut intent, own, .. } = World::at(Level::EIGHTH);
    for is_in_backup in [true, false] {
        if !is_in_backup {
            intent.nodes.remove(&WORKER);
        }
        let restorer = as_restorer(&intent, own.nodes[&WORKER].clone(), &mut RecoveryReport::default());
        assert!(restorer.ephemeral.is_none() && restorer.labels.is_empty());
    }
}
