//! Runs the elections of a few nodes through seeded histories of faults. `ADDRESS_HISTORIES` sets the number of histories.
//!
//! | module | content |
//! |---|---|
//! | `world`, `cloud` | the hosts, their LANs, the cloud's API, and their faults |
//! | `agent` | the agent of one node |
//! | `cluster` | runs them, and notes each move that does harm |
//! | `past` | histories after which nodes stay dead, or split |
//! | `ephemeral` | histories in which workers expire, and return |
//! | `situations` | single histories |

mod agent;
mod cloud;
mod cluster;
mod ephemeral;
mod past;
mod situations;
mod world;

use overlay_api::model::Announcement;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use self::cloud::Service;
use self::cluster::Cluster;
use self::world::{Fault, World};
use super::TestResult;

/// Sets of faults, each with the ticks for which it lasts.
type History = Vec<(Vec<Fault>, u32)>;

fn fault(size: usize) -> impl Strategy<Value = Fault> {
    (0..5_usize, 0..size, 1..size).prop_map(move |(kind, n, step)| {
        [
            Fault::PowerCut(n),
            Fault::AgentStops(n),
            Fault::Drain(n),
            Fault::CutOff(n),
            Fault::BrokenPath(n, (n + step) % size),
        ][kind]
    })
}

fn lack(size: usize) -> impl Strategy<Value = Fault> {
    prop_oneof![(0..size).prop_map(Fault::NoRoute), (0..size).prop_map(Fault::NoBackend)]
}

fn any_fault(size: usize) -> impl Strategy<Value = Fault> {
    let late = (1..60_u32, 1..60_u32, select(&[TestResult::Yes, TestResult::No, TestResult::Unknown][..]));
    prop_oneof![
        4 => fault(size),
        2 => lack(size),
        1 => (0..size).prop_map(Fault::HookBroken),
        1 => select(&[TestResult::No, TestResult::Unknown][..]).prop_map(|answer| Fault::Api(Service::Fails(answer))),
        1 => late.prop_map(|(effect, delay, answer)| Fault::Api(Service::Late(effect, delay, answer))),
    ]
}

fn announce() -> impl Strategy<Value = Announcement> {
    select(&[Announcement::Arp, Announcement::Hook][..])
}

/// A world, what its nodes lack all the time, and a history.
fn story() -> impl Strategy<Value = (World, Vec<Fault>, History)> {
    (2..7_usize).prop_flat_map(|size| {
        let world = (announce(), 0..=size / 2, any::<bool>(), 0..size, any::<u64>()).prop_map(
            move |(announce, at_home, is_anchored, first, chance)| World {
                at_home,
                is_anchored,
                first,
                ..World::of(size, announce, chance)
            },
        );
        let history = prop::collection::vec((prop::collection::vec(any_fault(size), 0..3), 1..300_u32), 1..6);
        (world, prop::collection::vec(lack(size), 0..size), history)
    })
}

/// Returns the cluster after the history, and after the time that it needs to recover.
fn live_through(world: World, lacks: &[Fault], history: &History) -> Cluster {
    let mut cluster = Cluster::new(world);
    cluster.run_with(lacks, 150);
    for (faults, ticks) in history {
        cluster.run_with(&[lacks, faults].concat(), *ticks);
    }
    cluster.run_with(lacks, 100);
    for _ in 0..30 {
        if is_stuck(&cluster, world) {
            cluster.run(100);
        }
    }
    cluster
}

/// Whether the address does not work, although it could.
fn is_stuck(cluster: &Cluster, world: World) -> bool {
    !cluster.works() && (0..world.size).any(|n| cluster.can_serve(n))
}

fn histories() -> u32 {
    std::env::var("ADDRESS_HISTORIES").map_or(40, |it| it.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 200,
        ..ProptestConfig::with_cases(histories())
    })]

    #[test]
    fn one_fault_at_a_time_moves_the_address_once_if_it_must_and_else_not_at_all(
        (size, faults) in (3..8_usize).prop_flat_map(|size| (Just(size), prop::collection::vec(fault(size), 1..5))),
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(World::of(size, announce, chance));
        for fault in faults {
            let [holder] = cluster.announcers().try_into().unwrap();
            let claims = cluster.claims.len();
            let others = |cluster: &Cluster| cluster.announcers().into_iter().filter(|n| *n != holder).count();
            let must_move = [Fault::PowerCut(holder), Fault::CutOff(holder), Fault::Drain(holder)].contains(&fault);
            for _ in 0..13 {
                cluster.run_with(&[fault], 1);
                prop_assert!(fault != Fault::Drain(holder) || !cluster.announcers().is_empty(), "a gap in a handover");
            }
            prop_assert_eq!(others(&cluster), usize::from(must_move), "after {:?}", fault);
            cluster.run(120);
            cluster.run_with(&[], 150);
            prop_assert_eq!(cluster.claims.len(), claims + usize::from(must_move), "after {:?}: {:?}", fault, cluster.claims);
            prop_assert_eq!((cluster.announcers().len(), others(&cluster)), (1, usize::from(must_move)));
        }
    }

    #[test]
    fn after_any_faults_one_node_has_the_address_and_keeps_it(
        (size, history) in (2..8_usize).prop_flat_map(|size| {
            (Just(size), prop::collection::vec((prop::collection::vec(fault(size), 0..4), 1..250_u32), 1..8))
        }),
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(World::of(size, announce, chance));
        for (faults, ticks) in history {
            cluster.run_with(&faults, ticks);
        }
        cluster.run_with(&[], 80);
        let settled = (cluster.announcers(), cluster.claims.len());
        prop_assert_eq!(settled.0.len(), 1);
        cluster.run(250);
        prop_assert_eq!((cluster.announcers(), cluster.claims.len()), settled);
    }

    #[test]
    fn an_address_never_leaves_a_node_where_it_works_for_one_where_it_does_not((world, lacks, history) in story()) {
        let mut cluster = live_through(world, &lacks, &history);
        cluster.run(100);
        prop_assert!(!is_stuck(&cluster, world), "it stays on {:?}", cluster.announcers());
        let claims = cluster.claims.len();
        cluster.run(200);
        prop_assert_eq!(cluster.claims.len(), claims, "it keeps moving");
        prop_assert!(cluster.harms.is_empty(), "{:?}", cluster.harms);
    }
}
