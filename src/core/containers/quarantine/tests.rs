use overlay_api::model::{Policy, TAG_LABEL};

use super::*;
use crate::cluster::intent::{Command, GrantBlock};
use crate::containers::attach::{self, AttachDecision, Random};
use crate::fixtures::{World, apply, attach_request, attachment, netns, node_id};

/// Node 1 has the addresses 10.1.0.11 to 10.1.0.13. Node 2 has c2, which a policy closes, and node 3 has c3.
struct Scene {
    world: World,
    alive: BTreeSet<NodeId>,
}

impl Scene {
    fn new() -> Self {
        let mut world = World::new();
        let mut policy = Policy::new("db".parse().unwrap(), "name=c2".parse().unwrap(), PolicyMode::Enforce);
        policy.incoming = Some(Vec::new());
        world.intent.policies.insert(policy.name.clone(), policy);
        for node in [2, 3] {
            world.add_remote(node, attachment(node, &world.network("mynet"), [10, 1, 0, node]));
        }
        let mut scene = Self { world, alive: [1, 2, 3].map(node_id).into() };
        for (node, last) in [(2, 2), (3, 3), (1, 11), (1, 12), (1, 13)] {
            scene.grant(node, last);
        }
        scene.follow();
        scene
    }

    fn address(&self, last: u8) -> Address {
        (self.world.network("mynet").id, [10, 1, 0, last].into())
    }

    fn grant(&mut self, node: u8, last: u8) {
        let (network, address) = self.address(last);
        let subnet = "10.1.0.0/24".parse().unwrap();
        let grant = GrantBlock { network, node: node_id(node), subnet, address: Some(address) };
        apply(&mut self.world.intent, &Command::GrantBlock(grant)).unwrap();
    }

    /// Calls `act` a second later.
    fn with<T>(&mut self, act: impl FnOnce(&mut Quarantine, &Knowledge<'_>) -> T) -> T {
        self.world.now += Duration::from_secs(1);
        let World { me, intent, view, now, quarantine, .. } = &mut self.world;
        act(
            quarantine,
            &Knowledge { me: *me, intent, view: &Arc::new(view.clone()), alive: &self.alive, now: *now },
        )
    }

    fn follow(&mut self) {
        let own = self.world.attachments.clone();
        self.with(|quarantine, known| quarantine.follow(known, &own, &Default::default()));
    }

    fn set_away(&mut self, node: u8) {
        self.alive.remove(&node_id(node));
        self.follow();
    }

    /// Starts the container `n`, which has a tag.
    fn start(&mut self, n: u8, last: u8) {
        let mut new = attachment(n, &self.world.network("mynet"), [10, 1, 0, last]);
        new.endpoint.labels.insert(format!("{TAG_LABEL}role"), format!("r{n}"));
        self.world.add_local(new);
        self.follow();
    }

    fn end(&mut self, n: u8) {
        self.world.attachments.remove(&EndpointId::from_bytes([n; 16]));
        self.follow();
    }

    /// Each live node answers this.
    fn review(&mut self, answer: &BTreeSet<Address>) -> bool {
        let answers = self.alive.iter().map(|node| (*node, answer.clone())).collect();
        self.with(|quarantine, known| {
            let review = quarantine.review(known, Duration::ZERO);
            quarantine.settle(known, &review, &answers)
        })
    }

    fn restart(&mut self) {
        let stored = serde_json::to_string(&self.world.quarantine.take_news().unwrap()).unwrap();
        self.world.quarantine = serde_json::from_str::<StoredQuarantine>(&stored).unwrap().into();
    }

    /// The last bytes of all addresses that a new endpoint may get without a further grant.
    fn offered(&self) -> Vec<u8> {
        BTreeSet::from_iter((0..12).filter_map(|seed| self.offered_from(seed))).into_iter().collect()
    }

    fn offered_from(&self, seed: u128) -> Option<u8> {
        let random = Random { id: seed.to_be_bytes(), mac: [2; 6] };
        match attach::plan(&attach_request("mynet", "job"), netns(99), &self.world.attach_context(), random) {
            Ok(AttachDecision::Ready(it)) => it.endpoint.ip4.map(|address| address.octets()[3]),
            _ => None,
        }
    }
}

const FORGOTTEN: BTreeSet<Address> = BTreeSet::new();

#[test]
fn an_address_returns_when_the_nodes_have_forgotten_its_endpoint() {
    let mut scene = Scene::new();
    scene.start(11, 11);
    scene.end(11);
    assert_eq!(scene.offered(), [12, 13]);
    assert!(!scene.review(&[scene.address(11)].into()));
    assert!(scene.review(&FORGOTTEN));
    assert_eq!(scene.offered(), [11, 12, 13]);
}

#[test]
fn without_an_enforced_policy_nothing_is_kept_or_stored() {
    let mut scene = Scene::new();
    scene.world.intent.policies.values_mut().for_each(|policy| policy.mode = PolicyMode::Audit);
    scene.start(11, 11);
    scene.end(11);
    assert_eq!(scene.offered(), [11, 12, 13]);
    assert!(scene.world.quarantine.take_news().is_none());
}

#[test]
fn an_absent_node_keeps_only_addresses_that_it_has_known_and_only_if_it_enforces() {
    for (away, expected) in [(2, vec![12, 13]), (3, vec![11, 12, 13])] {
        let mut scene = Scene::new();
        scene.start(11, 11);
        scene.set_away(away);
        scene.start(12, 12);
        scene.end(11);
        scene.end(12);
        assert_eq!(scene.world.quarantine.may_inherit(scene.address(11), &scene.world.intent), away == 3);
        scene.review(&FORGOTTEN);
        assert_eq!(scene.offered(), expected);
    }
}

#[test]
fn an_endpoint_that_ends_while_no_agent_runs_counts() {
    let mut scene = Scene::new();
    scene.start(11, 11);
    scene.set_away(2);
    scene.restart();
    scene.end(11);
    scene.restart();
    scene.follow();
    assert!(!scene.review(&FORGOTTEN));
    assert_eq!(scene.offered(), [12, 13]);

    scene.world.intent.nodes.remove(&node_id(2));
    assert!(scene.review(&FORGOTTEN));
}

#[test]
fn without_another_address_the_oldest_is_taken_and_reported_until_the_node_is_back() {
    let mut scene = Scene::new();
    [11, 12, 13].into_iter().for_each(|n| scene.start(n, n));
    scene.set_away(2);
    [12, 13, 11].into_iter().for_each(|n| scene.end(n));
    scene.review(&FORGOTTEN);
    assert!(scene.offered().is_empty());
    scene.world.exhausted.insert("10.1.0.0/24".parse().unwrap());
    assert_eq!(scene.offered(), [12]);

    scene.start(20, 12);
    let reuses = Vec::from_iter(scene.world.quarantine.reuses().map(|it| (it.address, it.nodes.clone())));
    assert_eq!(reuses, [(scene.address(12), BTreeSet::from([node_id(2)]))]);
    // The node has missed this container, but knows the one before.
    scene.end(20);
    assert!(!scene.review(&FORGOTTEN));

    scene.start(21, 13);
    scene.alive.insert(node_id(2));
    scene.review(&FORGOTTEN);
    assert_eq!(scene.world.quarantine.reuses().count(), 0);
}

#[test]
fn an_address_of_a_removed_node_stays_in_quarantine_on_the_next_one() {
    let mut scene = Scene::new();
    scene.set_away(2);
    scene.world.view = scene.world.view.only(&[node_id(2)]);
    scene.world.intent.nodes.remove(&node_id(3));
    scene.world.intent.grants.values_mut().for_each(|it| it.blocks.retain(|block| block.node != node_id(3)));
    scene.follow();
    scene.world.now += 2 * FOREIGN_MEMORY;
    scene.with(|quarantine, known| quarantine.expire(known));
    scene.grant(1, 3);
    assert!(!scene.review(&FORGOTTEN));
    assert_eq!(scene.offered(), [11, 12, 13]);
}

#[test]
fn what_could_not_be_stored_is_offered_again() {
    let mut scene = Scene::new();
    scene.start(11, 11);
    let quarantine = &mut scene.world.quarantine;
    assert!(quarantine.take_news().is_some() && quarantine.take_news().is_none());
    quarantine.mark_unsaved();
    assert_eq!(quarantine.take_news().unwrap().occupants.len(), 1);
}
