//! `make storm`: runs storms, or replays or shrinks the history of one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;
use overlay_harness::binaries;
use overlay_storm::{Ending, History, Report, Tally};

/// A cluster gets about so many steps. A longer run takes further seeds, and so further shapes.
const STEPS_OF_A_SEED: usize = 100;

/// The floors hold for a seed with at least so many steps. A shorter one may end before its cluster has anything to check.
const STEPS_FOR_FLOORS: usize = 60;

#[derive(Parser)]
struct Options {
    /// The first seed
    #[arg(long)]
    seed: u64,
    /// The least number of steps
    #[arg(long)]
    steps: usize,
    /// The minutes for which the history of a failure is shrunk
    #[arg(long)]
    shrink: u64,
    /// A history to run in place of new steps
    #[arg(long)]
    replay: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all storms have passed. One that fails does not keep the further seeds from running.
fn run(options: &Options) -> Result<bool> {
    let print = |line: &str| println!("{line}");
    if let Some(file) = &options.replay {
        let history = read(file).with_context(|| {
            format!(
                "cannot read {}\nhint: give REPLAY a file that a storm has written to target/storm",
                file.display()
            )
        })?;
        let name = format!("replay-{}", file.file_stem().unwrap_or_default().display());
        return conclude(
            &name,
            &named(&name, || overlay_storm::replay(&history, Ending::Silent, &print))?,
            options,
        );
    }
    let (began, mut steps, mut failed) = (Instant::now(), 0, Vec::new());
    let mut tally = Tally::default();
    for seed in (0..).map(|offset| options.seed.wrapping_add(offset)) {
        println!("seed {seed}, after {steps} of {} steps", options.steps);
        let (name, length) = (format!("seed-{seed}"), STEPS_OF_A_SEED.min(options.steps - steps));
        let report = named(&name, || overlay_storm::draw(seed, length, Ending::Silent, &print))?;
        steps += report.history.steps().max(1);
        tally += report.tally;
        if !conclude(&name, &report, options)? || !has_checked_enough(&name, &report) {
            failed.push(seed);
        }
        if steps >= options.steps {
            break;
        }
    }
    let verdict = if failed.is_empty() {
        "all seeds have passed".to_owned()
    } else {
        format!("these seeds have failed: {failed:?}")
    };
    print!("all seeds together:\n{tally}");
    println!("{steps} steps in {} minutes; {verdict}", began.elapsed().as_secs() / 60);
    Ok(failed.is_empty())
}

/// Returns whether a seed has reached the floors. A history that has not is of no use for a replay, and is not shrunk.
fn has_checked_enough(name: &str, report: &Report) -> bool {
    report.history.steps() < STEPS_FOR_FLOORS
        || report.tally.check_floors().inspect_err(|error| println!("error: {name}: {error}")).is_ok()
}

fn read(file: &Path) -> Result<History> {
    fs::read_to_string(file)?.parse()
}

/// Runs a storm in a thread with this name, which the folder of its evidence gets too.
fn named(name: &str, storm: impl FnOnce() -> Report + Send) -> Result<Report> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(format!("storm-{name}")).spawn_scoped(scope, storm)?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Returns whether the storm has passed. Otherwise it saves, shrinks and prints the history.
fn conclude(name: &str, report: &Report, options: &Options) -> Result<bool> {
    print!("{}", report.tally);
    let Err(error) = &report.result else { return Ok(true) };
    let folder = binaries::target()?.join("storm");
    fs::create_dir_all(&folder)?;
    let save = |suffix: &str, history: &History| {
        let file = folder.join(format!("{name}{suffix}.jsonl"));
        fs::write(&file, history.to_string()).map(|()| println!("hint: make storm REPLAY={}", file.display()))
    };
    println!("error: {name} has failed after {} steps: {error:#}", report.history.steps());
    save("", &report.history)?;
    let deadline =
        Instant::now() + Duration::from_secs(options.shrink.saturating_mul(60).min(u32::MAX.into()));
    let shrunk = report.history.clone().shrink(|shorter| {
        (Instant::now() < deadline).then(|| {
            let again = named("shrinking", || overlay_storm::replay(shorter, Ending::Silent, &|_| ()));
            let fails = again.is_ok_and(|again| again.fails_like(report));
            println!(
                "shrinking: {} steps {}",
                shorter.steps(),
                if fails { "fail too" } else { "do not fail so" }
            );
            fails
        })
    });
    if shrunk != report.history {
        print!("the shortest history that fails:\n{shrunk}");
        save("-shrunk", &shrunk)?;
    }
    Ok(false)
}
