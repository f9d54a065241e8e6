//! A place has no two writers that the file does not ask for, and no acknowledged write is lost. The real plans, rollouts and
//! moves play seeded histories, and each safeguard has a mutation that shows that it is needed.

mod cases;
mod history;
pub(super) mod shapes;
pub(super) mod world;

use self::history::History;

/// `ROLLOUT_HISTORIES` asks for another number.
const HISTORIES: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Breach {
    TwoWriters,
    /// A write is deleted, or a container runs without it.
    LostWrite,
    /// The project cannot be deployed although nothing goes wrong any more.
    NoWayOn,
}

impl Breach {
    fn unless(self, holds: bool) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(self) }
    }
}

/// A fault that is planted between the code and the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    OrphansGoLast,
    OnlyOwnContainers,
    OnlyOwnMoves,
    OnlyActiveProfiles,
    /// The hosts keep no copy of their footprints.
    OnlyLabels,
    VolumesGoWithContainers,
    /// After a failure, the former container gets only the volumes that Compose passes on.
    OnlyComposeRestores,
    OldCopiesNeverChange,
}

#[test]
fn no_history_gives_a_place_two_writers_or_loses_a_write() {
    let histories = std::env::var("ROLLOUT_HISTORIES").map_or(HISTORIES, |count| count.parse().unwrap());
    let mut unseen = vec![
        "deployed shop postgres",
        "deployed blog",
        "went back",
        "failed before",
        "killed",
        "renewed",
        "stray",
        "restored",
        "Ended(Moved)",
    ];
    for seed in 0..histories {
        let mut history = History::new(seed, None);
        assert_eq!(history.play(), Ok(()), "seed {seed}:\n{}", history.log.join("\n"));
        unseen.retain(|event| !history.log.iter().any(|line| line.starts_with(event)));
    }
    assert!(unseen.is_empty(), "no history has {unseen:?}");
}

#[test]
fn each_safeguard_is_needed() {
    for (mutation, breach) in [
        (Mutation::OrphansGoLast, Breach::TwoWriters),
        (Mutation::OnlyOwnContainers, Breach::TwoWriters),
        (Mutation::OnlyOwnMoves, Breach::LostWrite),
        (Mutation::OnlyActiveProfiles, Breach::LostWrite),
        (Mutation::OnlyLabels, Breach::LostWrite),
        (Mutation::VolumesGoWithContainers, Breach::LostWrite),
        (Mutation::OnlyComposeRestores, Breach::LostWrite),
        (Mutation::OldCopiesNeverChange, Breach::LostWrite),
    ] {
        assert!(
            (0..2000).any(|seed| History::new(seed, Some(mutation)).play() == Err(breach)),
            "{mutation:?}"
        );
    }
}
