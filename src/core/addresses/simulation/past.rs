//! Histories after which nodes stay dead, or the cluster stays split.

use overlay_api::model::Announcement::{Arp, Hook};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::cluster::Cluster;
use super::world::Fault::{self, PowerCut, Split};
use super::world::World;
use super::{announce, fault, histories};

fn power_cuts(nodes: impl IntoIterator<Item = usize>) -> Vec<Fault> {
    nodes.into_iter().map(PowerCut).collect()
}

#[test]
fn two_of_three_lose_power_and_the_other_one_returns() {
    for announce in [Arp, Hook] {
        let mut cluster = Cluster::new(World::of(3, announce, 1));
        cluster.run_with(&power_cuts([0, 1]), 200);
        cluster.run_with(&power_cuts([0]), 220);
        assert!(cluster.works(), "{announce}");
    }
}

#[test]
fn a_holder_that_dies_with_more_nodes_than_a_list_can_name_is_replaced_at_once() {
    let mut cluster = Cluster::new(World { first: 21, ..World::of(22, Hook, 1) });
    assert_eq!(cluster.announcers(), [21]);
    let witnesses = cluster.witnesses();
    cluster.run_with(&power_cuts((0..22).filter(|n| !witnesses[..3].contains(n))), 15);
    assert!(cluster.works());
}

#[test]
fn workers_that_die_two_at_a_time_lose_their_votes() {
    let mut cluster = Cluster::new(World::of(9, Hook, 1));
    for first_dead in [7, 5, 3] {
        cluster.run_with(&power_cuts(first_dead..9), 150);
    }
    assert_eq!((cluster.witnesses(), cluster.claims.len()), (vec![0, 1, 2], 1));
    cluster.run_with(&power_cuts((3..9).chain([0])), 15);
    assert!(cluster.works(), "the only manager was the holder");
}

#[test]
fn only_the_lan_can_confirm_that_most_witnesses_have_died_at_once() {
    for (announce, holders) in [(Arp, 1), (Hook, 0)] {
        let mut cluster = Cluster::new(World { first: 2, ..World::of(5, announce, 1) });
        cluster.run_with(&power_cuts(2..5), 200);
        assert_eq!(cluster.announcers().len(), holders, "{announce}");
    }
}

#[test]
fn nodes_that_have_missed_a_change_of_the_witnesses_learn_it_from_one_that_has_not() {
    let mut cluster = Cluster::new(World::of(5, Hook, 1));
    cluster.run_with(&[Split(0b11000)], 200);
    assert_eq!(cluster.witnesses(), [0, 1, 2]);
    // These three are most of the former witnesses.
    cluster.run_with(&[Split(0b11100)], 200);
    assert_eq!((cluster.announcers(), cluster.claims.len()), (vec![0], 1));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 50,
        ..ProptestConfig::with_cases(histories() / 4)
    })]

    #[test]
    fn a_cluster_that_is_left_alone_with_a_dead_holder_gets_another_one(
        (size, history) in (3..7_usize).prop_flat_map(|size| {
            (Just(size), prop::collection::vec((prop::collection::vec(fault(size), 1..4), 1..250_u32), 1..4))
        }),
        first in 0..3_usize,
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(World { first, ..World::of(size, announce, chance) });
        let dead = power_cuts(cluster.announcers());
        for (faults, ticks) in history {
            cluster.run_with(&[&faults[..], &dead].concat(), ticks);
        }
        cluster.run_with(&dead, 300);
        prop_assert!(cluster.works(), "{:?} announce it", cluster.announcers());
    }

    #[test]
    fn no_series_of_splits_gives_an_address_of_a_cloud_two_holders(
        size in 4..8_usize,
        first in 0..4_usize,
        // The witnesses change after about 120 ticks, so some splits interrupt that.
        splits in prop::collection::vec((1..128_u32, 100..160_u32), 2..7),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(World { first, ..World::of(size, Hook, chance) });
        for (mask, ticks) in splits {
            cluster.run_with(&[Split(mask)], 10);
            for _ in 10..ticks {
                cluster.run(1);
                prop_assert!(cluster.announcers().windows(2).all(|it| mask >> it[0] & 1 == mask >> it[1] & 1));
            }
            prop_assert!(cluster.announcers().len() <= 1);
        }
        cluster.run_with(&[], 150);
        prop_assert_eq!(cluster.announcers().len(), 1);
    }
}
