//! Runs the elections of a few nodes through seeded histories of faults. `SPARE_HISTORIES` sets the number of histories.

mod cluster;

use overlay_api::model::Level;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngSeed, TestRunner};

use self::cluster::{Cluster, Fault, Temper};

/// Sets of faults, each with the seconds for which it lasts.
type History = Vec<(Vec<Fault>, u32)>;

/// The regular containers of each home, the number of spares, and the number of further nodes.
const LAYOUTS: [(&[u16], usize, usize); 5] =
    [(&[1], 1, 1), (&[1], 2, 0), (&[1, 1], 1, 0), (&[2, 1], 2, 0), (&[1], 2, 2)];

fn history(size: usize) -> impl Strategy<Value = History> {
    let fault = (0..11_usize, 0..size, 1..size).prop_map(move |(kind, n, step)| {
        [
            Fault::PowerCut(n),
            Fault::PowerCut(n),
            Fault::AgentStops(n),
            Fault::DockerStops(n),
            Fault::LiveRestore(n),
            Fault::Drain(n),
            Fault::Split(n, n),
            Fault::Split(n, (n + step) % size),
            Fault::BrokenPath(n, (n + step) % size),
            Fault::Spare(n, Temper::Crashes),
            Fault::Spare(n, Temper::Hangs),
        ][kind]
    });
    prop::collection::vec((prop::collection::vec(fault, 0..3), 1..30_u32), 1..6)
}

fn histories() -> usize {
    std::env::var("SPARE_HISTORIES").map_or(100, |count| count.parse().unwrap())
}

fn runner() -> TestRunner {
    TestRunner::new(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })
}

#[test]
fn a_healed_cluster_ends_with_exactly_the_containers_of_the_file() {
    let (count, mut runner) = (histories(), runner());
    let (mut starts, mut shortages) = (0, [0, 0]);
    for (homes, spares, others) in LAYOUTS.into_iter().cycle().take(count) {
        let history = history(homes.len() + spares + others).new_tree(&mut runner).unwrap().current();
        for (elects, shortage) in [true, false].into_iter().zip(&mut shortages) {
            let mut cluster = Cluster::new(homes, spares, others);
            cluster.elects = elects;
            history.iter().for_each(|(faults, seconds)| cluster.run(faults, *seconds));
            *shortage += cluster.shortage;
            if elects {
                cluster.run(&[], 30);
                assert_eq!((cluster.running(), cluster.lacking()), (vec![], 0), "{homes:?} {history:?}");
                starts += cluster.starts;
            }
        }
    }
    let [with, without] = shortages;
    println!("{starts} starts; containers lacked for {with} ticks with spares, and for {without} without");
    assert!(starts >= count / 4 && 4 * with < 3 * without);
}

#[test]
fn one_spare_serves_within_ten_seconds_of_a_power_cut_or_of_the_end_of_docker() {
    let faults = [Fault::PowerCut, Fault::DockerStops];
    for ((homes, spares, others), fault) in
        LAYOUTS.into_iter().flat_map(|layout| faults.map(|it| (layout, it)))
    {
        let mut cluster = Cluster::new(homes, spares, others);
        let lost = fault(homes.len() - 1);
        cluster.run(&[lost], 4);
        assert_eq!(cluster.starts, 0, "the host is not lost yet");
        cluster.run(&[lost], 6);
        assert_eq!(cluster.lacking(), 0);
        cluster.run(&[lost], 60);
        assert_eq!((cluster.starts, cluster.running()), (1, vec![homes.len()]));
        cluster.shortage = 0;
        cluster.run(&[], 30);
        assert_eq!((cluster.shortage, cluster.running()), (0, vec![]));
    }
}

#[test]
fn nothing_starts_unless_a_home_is_lost_to_most() {
    for faults in [
        &[Fault::AgentStops(0)][..],
        &[Fault::ContainerStops(0)],
        &[Fault::LiveRestore(0)],
        &[Fault::LiveRestore(0), Fault::Unhealthy(0)],
        &[Fault::DockerStops(0), Fault::AgentStops(0)],
        &[Fault::DockerStops(0), Fault::ComposeStop],
        &[Fault::Split(1, 1)],
        &[Fault::BrokenPath(0, 1)],
        &[Fault::PowerCut(0), Fault::PowerCut(2)],
        &[Fault::PowerCut(0), Fault::Drain(1)],
        &[Fault::PowerCut(0), Fault::ComposeStop],
    ] {
        let mut cluster = Cluster::new(&[1], 1, 1);
        cluster.run(faults, 60);
        // A node whose drain ended now would rightly stand in until the container of the home serves.
        cluster.run(&Vec::from_iter(faults.iter().copied().filter(|it| matches!(it, Fault::Drain(_)))), 30);
        assert_eq!(cluster.starts, 0, "{faults:?}");
    }
}

#[test]
fn a_spare_goes_on_in_doubt_and_through_restarts_of_its_agent() {
    for doubt in [Fault::AgentStops(1), Fault::Split(1, 1), Fault::PowerCut(2)] {
        let mut cluster = Cluster::new(&[1], 1, 1);
        cluster.run(&[Fault::PowerCut(0)], 10);
        cluster.run(&[Fault::PowerCut(0), doubt], 30);
        // The host is back, but nothing has started its container.
        cluster.run(&[Fault::ContainerStops(0)], 30);
        assert_eq!((cluster.starts, cluster.running()), (1, vec![1]), "{doubt:?}");
        // The agent goes while the spare drains.
        cluster.run(&[], 8);
        cluster.run(&[Fault::AgentStops(1)], 3);
        assert_eq!(cluster.running(), [1]);
        cluster.run(&[], 7);
        assert_eq!(cluster.running(), [0; 0]);
    }
}

#[test]
fn the_next_spare_takes_over_from_one_that_fails() {
    for temper in [Temper::Crashes, Temper::Hangs] {
        let mut cluster = Cluster::new(&[1], 2, 0);
        cluster.run(&[Fault::PowerCut(0), Fault::Spare(1, temper)], 60);
        assert_eq!((cluster.lacking(), cluster.running()), (0, vec![2]), "{temper:?}");
    }
    let mut cluster = Cluster::new(&[1], 1, 1);
    cluster.run(&[Fault::PowerCut(0), Fault::Spare(1, Temper::Crashes)], 300);
    assert!((4..10).contains(&cluster.starts), "{} starts", cluster.starts);
    cluster.run(&[Fault::PowerCut(0)], 130);
    assert_eq!(cluster.lacking(), 0);
}

#[test]
fn a_node_that_leaves_is_covered_while_it_still_serves() {
    let mut cluster = Cluster::new(&[1], 2, 2);
    // First the home leaves, and then the node that stands in for it.
    for (leaving, gone) in [(0, &[][..]), (1, &[Fault::PowerCut(0)])] {
        assert!(!cluster.is_covered(leaving));
        cluster.run(&[gone, &[Fault::AsksForCover(leaving)]].concat(), 4);
        assert!(cluster.is_covered(leaving) && cluster.running().contains(&(leaving + 1)));
        cluster.run(&[gone, &[Fault::PowerCut(leaving)]].concat(), 20);
    }
    assert_eq!((cluster.shortage, cluster.starts), (0, 2));
    assert!(cluster.is_covered(2), "no spare is left to wait for");
}

#[test]
fn a_container_that_has_outlived_docker_is_replaced_when_it_exits() {
    let mut cluster = Cluster::new(&[1], 2, 0);
    cluster.run(&[Fault::LiveRestore(0)], 60);
    assert_eq!((cluster.starts, cluster.shortage), (0, 0));
    cluster.run(&[Fault::LiveRestore(0), Fault::ContainerStops(0)], 4);
    // The same holds for the spare.
    cluster.run(&[Fault::LiveRestore(0), Fault::LiveRestore(1)], 60);
    assert_eq!((cluster.lacking(), cluster.running()), (0, vec![1]));
    cluster.run(&[Fault::LiveRestore(0), Fault::DockerStops(1)], 10);
    assert_eq!((cluster.lacking(), cluster.running()), (0, vec![2]));
}

#[test]
fn dead_workers_keep_no_spare_from_starting() {
    for workers in [1, 2, 8] {
        let mut cluster = Cluster::new(&[1], 1, 1 + workers);
        let dead = |servers: &[usize]| {
            Vec::from_iter(servers.iter().copied().chain(3..3 + workers).map(Fault::PowerCut))
        };
        cluster.run(&dead(&[]), 15);
        cluster.run(&dead(&[0]), 12);
        assert_eq!(cluster.running(), [1], "beside {workers}");
        cluster.run(&dead(&[0, 1]), 20);
        cluster.run(&dead(&[0]), 25);
        assert_eq!(cluster.running(), [1], "after a boot beside {workers}");
    }
}

#[test]
fn a_cluster_that_is_left_alone_with_a_dead_home_ends_with_its_spares_running() {
    let mut runner = runner();
    for (homes, spares, others) in LAYOUTS.into_iter().cycle().take(histories() / 2) {
        let history = history(homes.len() + spares + others).new_tree(&mut runner).unwrap().current();
        let dead = [Fault::PowerCut(homes.len() - 1)];
        let mut cluster = Cluster::new(homes, spares, others);
        history.iter().for_each(|(faults, seconds)| cluster.run(&[faults, &dead[..]].concat(), *seconds));
        cluster.run(&dead, 70);
        assert_eq!((cluster.running().len(), cluster.lacking()), (1, 0), "{homes:?} {history:?}");
    }
}

#[test]
fn a_worker_that_has_expired_and_returned_still_has_its_spare() {
    for level in [Level::SEVENTH, Level::EIGHTH] {
        let mut cluster = Cluster::new(&[1, 1], 1, 1).with_ephemeral_workers(level);
        cluster.run(&[Fault::Split(2, 2)], 30);
        cluster.run(&[], 10);
        assert_eq!((cluster.returns, cluster.starts), (1, 0));
        cluster.run(&[Fault::PowerCut(1)], 40);
        assert_eq!((cluster.running(), cluster.lacking()), (vec![2], 0), "also after the home has expired");
        cluster.run(&[], 30);
        assert_eq!((cluster.returns, cluster.running()), (2, vec![]));
    }
}

#[test]
fn a_healed_cluster_of_ephemeral_workers_ends_with_exactly_the_containers_of_the_file() {
    let (mut runner, mut returns) = (runner(), 0);
    let levels = [Level::SEVENTH, Level::EIGHTH].into_iter().cycle();
    for ((homes, spares, others), level) in LAYOUTS.into_iter().cycle().zip(levels).take(histories() / 2) {
        let history = history(homes.len() + spares + others).new_tree(&mut runner).unwrap().current();
        let mut cluster = Cluster::new(homes, spares, others).with_ephemeral_workers(level);
        history.iter().for_each(|(faults, seconds)| cluster.run(faults, *seconds));
        cluster.run(&[], 30);
        assert_eq!((cluster.running(), cluster.lacking()), (vec![], 0), "{homes:?} {history:?}");
        returns += cluster.returns;
    }
    assert!(returns > 0);
}
