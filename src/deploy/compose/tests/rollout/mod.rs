//! The real planner and the real rollout against a model of hosts, in seeded histories. Each promise has a mutation that breaks it.

mod history;
mod world;

use self::history::{History, Tally};
use self::world::World;
use super::*;

/// `make sim` asks for more, by `ROLLOUT_HISTORIES`.
const HISTORIES: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Promise {
    /// No service starts on empty data while its data is elsewhere.
    NoEmptyData,
    /// No container is killed for being slow while it writes data.
    NoKill,
    /// After success, clients get this release, and nothing else outdates a container.
    ThisRelease,
    /// A run that has started a container which serves and then exits does not succeed.
    NoCrashWins,
    /// What ran together stays together.
    Together,
    /// A setting works as with Compose: no container starts before the hook of its release has succeeded.
    Settings,
    /// A container that serves goes only if another one serves, or its clients wait.
    NoRefusal,
    /// When nothing goes wrong any more, one run succeeds, and leaves the replicas spread.
    GoesOn,
    /// Compose starts no spare, and after success only those of this release are left.
    Spares,
}

/// A fault that is planted between the code and the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// A host that does not answer passes for one that has nothing.
    SilenceIsEmptiness,
    /// A container that is late passes for one that has failed.
    SlowIsDead,
    NothingOutdates,
    NothingWatches,
    /// A service without data starts on the first host.
    FirstHostForAll,
    NoHooks,
    NothingHolds,
    /// The file turns the holds of the database off.
    HoldsAreOff,
    NoSpares,
}

type Verdict<T> = Result<T, Promise>;

fn ensure(holds: bool, promise: Promise) -> Verdict<()> {
    if holds { Ok(()) } else { Err(promise) }
}

/// A database, replicas with a migration, and a proxy that depends on nothing. The last release changes all three.
fn releases(mutation: Option<Mutation>) -> Vec<Project> {
    let release = |[db, web, proxy]: [u8; 3]| {
        let mut stage = Stage::new(json!({
            "db": {"environment": {"RELEASE": db}, "volumes": [volume("data")]},
            "web": {
                "environment": {"RELEASE": web},
                "depends_on": {"db": {"condition": "service_healthy"}},
                "deploy": {"replicas": 2},
                "pre_start": [{"command": ["migrate"]}],
            },
            "proxy": {"environment": {"RELEASE": proxy}},
        }));
        ["db", "web", "proxy"]
            .into_iter()
            .for_each(|it| stage.set(it, "labels", json!({"overlay.spares": "1"})));
        if mutation == Some(Mutation::NoHooks) {
            stage.set("web", "pre_start", Value::Null);
        }
        if mutation == Some(Mutation::HoldsAreOff) {
            stage.set("db", "labels", json!({"overlay.hold": "false"}));
        }
        stage.project().unwrap()
    };
    [[0, 0, 0], [0, 1, 0], [1, 2, 1], [2, 2, 2], [3, 3, 3]].map(release).into()
}

/// Plays histories until one breaks a promise.
fn play(seeds: impl Iterator<Item = u64>, mutation: Option<Mutation>) -> Result<Tally, (u64, Promise)> {
    let releases = releases(mutation);
    let world = World::new(Stage::new(json!({})).cluster);
    let mut tally = Tally::new();
    for seed in seeds {
        let mut history = History::new(seed, &releases, &world, mutation);
        history.play().map_err(|promise| (seed, promise))?;
        history.tally.into_iter().for_each(|(end, count)| *tally.entry(end).or_default() += count);
    }
    Ok(tally)
}

#[test]
fn histories_keep_the_promises() {
    let histories = std::env::var("ROLLOUT_HISTORIES").map_or(HISTORIES, |count| count.parse().unwrap());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let tallies: Vec<Tally> = std::thread::scope(|scope| {
        let share =
            |first| scope.spawn(move || play((0..histories as u64).skip(first).step_by(threads), None));
        let players = Vec::from_iter((0..threads).map(share));
        players
            .into_iter()
            .map(|player| player.join().unwrap().expect("a seed and the promise that it breaks"))
            .collect()
    });
    for end in
        ["succeeded", "refused", "killed", "overtaken", "OldServes", "Restored", "Slow", "Down", "Unknown"]
    {
        let count: usize = tallies.iter().filter_map(|tally| tally.get(end)).sum();
        println!("{end}: {count}");
        assert!(count >= histories / 100, "only {count} runs have ended as {end}");
    }
}

#[test]
fn each_mutation_breaks_its_promise() {
    for (mutation, promise) in [
        (Mutation::SilenceIsEmptiness, Promise::NoEmptyData),
        (Mutation::SlowIsDead, Promise::NoKill),
        (Mutation::NothingOutdates, Promise::ThisRelease),
        (Mutation::NothingWatches, Promise::NoCrashWins),
        (Mutation::FirstHostForAll, Promise::Together),
        (Mutation::NoHooks, Promise::Settings),
        (Mutation::NothingHolds, Promise::NoRefusal),
        (Mutation::HoldsAreOff, Promise::NoRefusal),
        (Mutation::NoSpares, Promise::Spares),
    ] {
        let breaks = |seed| play(seed..=seed, Some(mutation)).is_err_and(|(_, broken)| broken == promise);
        assert!((0..1000).any(breaks), "{mutation:?}");
    }
}
