use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::ServiceId;
use proptest::prelude::*;

use super::*;
use crate::cluster::codec;
use crate::cluster::intent::tests::properties::{command, with_existing_block};
use crate::cluster::intent::{Command, Intent, IntentDelta};
use crate::cluster::model::Service;
use crate::fixtures::{World, apply, bare_service, cluster, create_service, publish};

thread_local! {
    static COMPARISONS: Cell<usize> = const { Cell::new(0) };
}

/// A key that counts how often keys are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Counted(u32);

impl Ord for Counted {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Counted {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The first key, the number of keys, and their new value. Such runs split and merge the nodes of a tree.
fn run() -> impl Strategy<Value = (u16, u16, Option<u8>)> {
    (0..700_u16, prop_oneof![3 => 1..3_u16, 1 => 1..300_u16], prop::option::of(0..3_u8))
}

/// Checks that the searches find what a visit of all objects finds.
fn check_searches(intent: &Intent) {
    let all = || intent.services.values();
    for service in all() {
        assert_eq!(intent.service_named(&service.name), all().find(|it| it.name == service.name));
        for vip in &service.vips {
            assert_eq!(
                intent.service_with_vip(vip.network, vip.address),
                all().find(|it| it.vips.contains(vip))
            );
        }
        for port in &service.publish {
            let sharing =
                all().filter(|it| it.publish.iter().any(|theirs| port.shared_port(theirs).is_some()));
            assert!(intent.services_publishing(&[*port]).eq(sharing));
        }
    }
    for network in intent.networks.values() {
        assert_eq!(intent.network_named(&network.name), Some(network));
        assert_eq!(intent.network_with_vni(network.vni.get()), Some(network));
        assert!(intent.services_in(network.id).eq(all().filter(|it| it.networks.contains(&network.id))));
        assert_eq!(
            intent.vips_in(network.id),
            BTreeSet::from_iter(all().flat_map(|it| it.vips_in(network.id)))
        );
    }
    let everything = ServiceKey::Name(String::new())..=ServiceKey::PrefersNearest;
    let keys = all().flat_map(|it| it.index_keys().into_iter().map(|key| (key, it.id)));
    assert_eq!(BTreeSet::from_iter(intent.services.search(everything)), BTreeSet::from_iter(keys));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Followers get exactly these changes, so one that is missed would make replicas differ.
    #[test]
    fn versions_read_compare_and_serialize_as_plain_maps(
        versions in prop::collection::vec(prop::collection::vec(run(), 0..4), 2..8),
    ) {
        let mut plain = BTreeMap::from_iter((0..600_u16).map(|key| (key, 0_u8)));
        let mut shared = SharedMap::from_iter(plain.clone());
        let mut history = vec![(plain.clone(), shared.clone())];
        for runs in versions {
            for (first, count, value) in runs {
                for key in first..first + count {
                    match value {
                        Some(value) => prop_assert_eq!(shared.insert(key, value), plain.insert(key, value)),
                        None => prop_assert_eq!(shared.remove(&key), plain.remove(&key)),
                    }
                }
            }
            for (plain_before, before) in &history {
                let keys = BTreeSet::from_iter(plain_before.keys().chain(plain.keys()));
                let pairs = keys.into_iter().map(|key| (key, plain_before.get(key), plain.get(key)));
                let expected = Vec::from_iter(pairs.filter(|(_, old, new)| old != new));
                prop_assert_eq!(shared == *before, expected.is_empty());
                prop_assert_eq!(Vec::from_iter(shared.changes_since(before)), expected);
            }
            history.push((plain.clone(), shared.clone()));
        }
        for (plain, shared) in history {
            prop_assert_eq!(codec::encode(&shared).unwrap(), codec::encode(&plain).unwrap());
            prop_assert_eq!(serde_json::to_vec(&shared).unwrap(), serde_json::to_vec(&plain).unwrap());
        }
    }

    #[test]
    fn the_index_follows_commands_and_deltas(commands in prop::collection::vec(command(), 0..80)) {
        let mut intent = cluster(3);
        let mut replica = intent.clone();
        for command in commands {
            let (before, command) = (intent.clone(), with_existing_block(&intent, &command));
            let _ = apply(&mut intent, &command);
            IntentDelta::between(&before, &intent).apply_to(&mut replica).unwrap();
            check_searches(&intent);
        }
        prop_assert_eq!(&replica, &intent);
        check_searches(&replica);
    }
}

#[test]
fn a_comparison_visits_only_the_neighbours_of_a_change() {
    let before = SharedMap::from_iter((0..10_000).map(|key| (Counted(2 * key), key)));
    for key in [0, 4_001, 12_000, 30_000] {
        let mut after = before.clone();
        after.insert(Counted(key), u32::MAX);
        COMPARISONS.set(0);
        assert_eq!(after.changes_since(&before).count(), 1);
        assert!(COMPARISONS.get() < 100, "{} comparisons for the key {key}", COMPARISONS.get());
    }
}

#[test]
fn a_command_and_its_delta_copy_no_other_object() {
    let mut before = World::new().intent;
    for n in 1..=50 {
        apply(&mut before, &Command::CreateService(create_service(n, &format!("s{n}"), &[1], &[]))).unwrap();
    }
    let (mut manager, mut follower) = (before.clone(), before.clone());
    let request = create_service(51, "new", &[1], &[publish("80", 80)]);
    apply(&mut manager, &Command::CreateService(request)).unwrap();
    IntentDelta::between(&before, &manager).apply_to(&mut follower).unwrap();
    for after in [manager, follower] {
        assert_eq!(after.services.len(), 51);
        assert!(before.services.values().all(|it| std::ptr::eq(it, &after.services[&it.id])));
        assert!(before.networks.values().all(|it| std::ptr::eq(it, &after.networks[&it.id])));
        assert!(before.nodes.values().all(|it| std::ptr::eq(it, &after.nodes[&it.id])));
    }
}

#[test]
fn a_borrowed_object_is_found_by_what_it_has_afterwards() {
    let (mut world, id) = (World::new(), ServiceId::from_bytes([1; 16]));
    let service = bare_service(1, &[&world.network("mynet")]);
    world.intent.services.insert(id, service.clone());
    let before = world.intent.clone();
    let borrowed: &mut Service = world.intent.services.get_mut(&id).unwrap();
    borrowed.name = "other".parse().unwrap();
    borrowed.publish.push(publish("20-90", 80));
    check_searches(&world.intent);
    check_searches(&before);
    assert_eq!(world.intent.service_named(&service.name), None);
    world.intent.services.insert(id, service);
    check_searches(&world.intent);
}
