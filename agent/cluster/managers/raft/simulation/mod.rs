//! Runs the managers in simulated time: the Raft library with this project's storage and state machine, on a network
//! that loses, delays and cuts messages, and on disks that lose or tear unsynced writes.
//!
//! Each run has one thread, a clock that jumps to the next event, and one seed from which all randomness comes. The seed
//! determines everything but the order in which the asynchronous runtime handles events of the same instant. The seeds are
//! the same each time, unless `OVERLAY_SEED` names another first one, as `make sim` does.
//!
//! | module | is |
//! |---|---|
//! | `world`, `host` | the managers' hosts: start, crash, recovery |
//! | `clients`, `random_command` | clients, and the commands that they propose |
//! | `faults` | crashes, network failures, full disks, and changes of the voters |
//! | `closed_ports` | tests of who leads when connections can be opened in only one direction |
//! | `network`, `disk`, `runtime` | the simulated network, disks and time |
//! | `recorder` | a state machine that records what it applies |
//! | `history`, `allocations` | check the results: no confirmed command is lost, nothing is allocated twice |

mod allocations;
mod clients;
mod closed_ports;
mod disk;
mod faults;
mod history;
mod host;
mod network;
mod random_command;
mod recorder;
mod runtime;
mod world;

use std::num::NonZero;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use self::runtime::run;
use self::world::World;

/// The number of simulated runs per test, unless `OVERLAY_SIM_SCHEDULES` sets another one.
const RUNS: u64 = 50;

/// The longest round trip at which managers must work.
const FAR_APART: Duration = Duration::from_millis(300);

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[test]
fn managers_lose_nothing_whatever_fails() {
    let first = setting("OVERLAY_SEED").unwrap_or(1);
    let runs = setting("OVERLAY_SIM_SCHEDULES").unwrap_or(RUNS);
    let started = Instant::now();
    let (next, end) = (AtomicU64::new(first), first + runs);
    let worker = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return;
        }
        if std::panic::catch_unwind(|| simulate(seed)).is_err() {
            next.store(end, Ordering::Relaxed);
            panic!("repeat this run with OVERLAY_SEED={seed} OVERLAY_SIM_SCHEDULES=1");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(worker);
        }
    });
    println!("{runs} runs from seed {first} on in {:?}", started.elapsed());
}

#[test]
fn a_run_with_the_same_seed_has_the_same_history() {
    assert_eq!(simulate(7), simulate(7));
}

#[test]
fn managers_far_apart_find_their_majority_after_restarts() {
    for seed in 0..6 {
        let mut world = World::new(3 + 2 * u8::from(seed % 2 == 1), FAR_APART, SmallRng::seed_from_u64(seed));
        let longest = run(async move { world.run_restarts().await });
        assert!(longest < Duration::from_secs(15), "with seed {seed}, a recovery takes {longest:?}");
    }
}

/// Simulates a cluster: first with faults, then without, and then checks the results. Returns a digest of its history.
fn simulate(seed: u64) -> Vec<u8> {
    run(async move {
        let mut rng = SmallRng::seed_from_u64(seed);
        let managers = if rng.random_bool(0.5) { 3 } else { 5 };
        let round_trip = if rng.random_bool(0.25) { FAR_APART } else { Duration::ZERO };
        let mut world = World::new(managers, round_trip, rng);
        world.run(Duration::from_secs(20)).await;
        world.check()
    })
}
