//! Histories in which workers expire, and return.

use overlay_api::model::Announcement::{Arp, Hook};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::cluster::Cluster;
use super::world::Fault::{AgentStops, CutOff, Drain, PowerCut, Split, TokenRotated};
use super::world::World;
use super::{announce, fault, histories};

/// One manager and three ephemeral workers, of which the first has the address.
fn held_by_worker(announce: overlay_api::model::Announcement) -> Cluster {
    let mut cluster = Cluster::new(World { ephemeral: 0b1110, ..World::of(4, announce, 1) });
    cluster.user_moves = Some((1, 1));
    cluster.run(50);
    assert_eq!(cluster.announcers(), [1]);
    cluster
}

#[test]
fn a_permanent_node_is_the_first_choice() {
    let cluster = Cluster::new(World { ephemeral: 0b0110, first: 1, ..World::of(4, Hook, 1) });
    assert_eq!(cluster.announcers(), [3]);
}

#[test]
fn a_worker_keeps_announcing_while_the_agent_of_the_only_witness_is_away() {
    let mut cluster = held_by_worker(Hook);
    for (faults, ticks) in [(&[AgentStops(0)][..], 300), (&[], 100)] {
        for _ in 0..ticks {
            cluster.run_with(faults, 1);
            assert_eq!(cluster.announcers(), [1], "with {faults:?}");
        }
    }
    cluster.run_with(&[Split(0b0001)], 50);
    assert_eq!(cluster.announcers(), [0], "the witness may give the address to a node on its side");
}

#[test]
fn a_worker_that_is_locked_out_gives_the_address_up() {
    for announce in [Arp, Hook] {
        let mut cluster = held_by_worker(announce);
        cluster.run_with(&[CutOff(1), TokenRotated], 250);
        assert_eq!(cluster.members(), [0, 2, 3]);
        cluster.run_with(&[TokenRotated, Drain(0)], 300);
        assert!(
            cluster.works() && cluster.members() == [0, 2, 3] && cluster.announcers() != [1],
            "{announce}"
        );
        let claims = cluster.claims.len();
        cluster.run_with(&[Drain(0)], 100);
        assert_eq!((cluster.members().len(), cluster.claims.len()), (4, claims));
    }
}

#[test]
fn an_address_survives_the_end_of_all_workers() {
    let mut cluster = held_by_worker(Hook);
    cluster.run_with(&[PowerCut(1), PowerCut(2), PowerCut(3)], 30);
    assert!(cluster.works());
    cluster.run(250);
    assert!(cluster.works() && cluster.members() == [0]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 50,
        ..ProptestConfig::with_cases(histories() / 2)
    })]

    #[test]
    fn after_any_faults_all_workers_are_back_and_one_node_keeps_the_address(
        (size, history) in (2..7_usize).prop_flat_map(|size| {
            let faults = prop::collection::vec(prop_oneof![4 => fault(size), 1 => Just(TokenRotated)], 1..4);
            (Just(size), prop::collection::vec((faults, 1..300_u32), 1..6))
        }),
        ephemeral in prop_oneof![Just(u8::MAX), 2..u8::MAX],
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(World { ephemeral, ..World::of(size, announce, chance) });
        for (faults, ticks) in history {
            cluster.run_with(&faults, ticks);
        }
        cluster.run_with(&[], 150);
        let claims = cluster.claims.len();
        prop_assert!(cluster.works(), "{:?} announce it", cluster.announcers());
        cluster.run(200);
        prop_assert_eq!((cluster.members().len(), cluster.claims.len()), (size, claims));
    }
}
