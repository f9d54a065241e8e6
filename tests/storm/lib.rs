//! The storm takes five real agents through random commands and faults, and compares the cluster with a model of the manual.
//! `README.md` says how to run it, and how to add a feature.
//!
//! | module | contents |
//! |---|---|
//! | `model` | what must hold, without any I/O |
//! | `site` | the lab, its servers and its clients |
//! | `steps` | the commands and faults, with one file for each feature |
//! | `checks` | the comparison of the two |
//! | `tally` | how much the model has demanded |
//! | `shape`, `history` | the cluster at the start; a failure's steps, and how they are shrunk |

mod checks;
mod dice;
mod history;
mod model;
mod shape;
mod site;
mod steps;
mod tally;
#[cfg(test)]
mod tests;

use std::time::Instant;

use anyhow::{Context as _, Result};
pub use history::History;
use overlay_harness::Lab;
pub use tally::Tally;

use self::checks::{Broken, Watch};
use self::dice::Dice;
use self::model::Model;
use self::shape::Shape;
use self::site::Site;
use self::steps::{Cluster, Generator, Step};

/// Whether a storm ends with a wait until `doctor` has forgotten the harm of its faults and probes, which can take minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It ends with the checks of its last burst.
    Quick,
    /// It waits.
    Silent,
}

/// What a storm has done, and how it has ended.
pub struct Report {
    /// The steps that have run, including one that has failed.
    pub history: History,
    /// What the model has demanded.
    pub tally: Tally,
    /// The first fault that was found.
    pub result: Result<()>,
}

impl Report {
    /// Whether both storms have failed, and have found the same promise broken.
    pub fn fails_like(&self, other: &Self) -> bool {
        let broken =
            |report: &Self| report.result.as_ref().err().map(|error| error.downcast_ref::<Broken>().copied());
        broken(self).is_some() && broken(self) == broken(other)
    }
}

/// Draws a cluster and at least so many steps from a seed, and runs them. It calls `progress` with each line of the history.
pub fn draw(seed: u64, steps: usize, ending: Ending, progress: &dyn Fn(&str)) -> Report {
    let mut dice = Dice::new(seed);
    let shape = Shape::draw(&mut dice);
    let mut generator = Generator::new(dice);
    let (mut drawn, mut burst_end) = (0, generator.burst_length());
    let next = |model: &Model| {
        if drawn == burst_end {
            burst_end += generator.burst_length();
            return (drawn < steps).then_some(None);
        }
        drawn += 1;
        Some(Some(generator.next(model)))
    };
    run(shape, next, ending, progress)
}

/// Runs a history again, and skips the steps that are not possible. It calls `progress` with each line that it runs.
pub fn replay(history: &History, ending: Ending, progress: &dyn Fn(&str)) -> Report {
    let mut lines = history.lines.iter().cloned();
    let next = |model: &Model| lines.find(|line| line.as_ref().is_none_or(|step| step.is_possible(model)));
    run(history.shape.clone(), next, ending, progress)
}

/// Runs the lines that `next` returns, in a new lab.
fn run(
    shape: Shape,
    next: impl FnMut(&Model) -> Option<Option<Step>>,
    ending: Ending,
    progress: &dyn Fn(&str),
) -> Report {
    let mut history = History { shape, lines: Vec::new() };
    progress(history.to_string().trim_end());
    let (began, mut tally) = (Instant::now(), Tally::default());
    let note = |line: &str| progress(&format!("{:5.0} s  {line}", began.elapsed().as_secs_f32()));
    let result = Lab::try_run(history.shape.topology(), |lab| {
        let mut site = Site::new(lab)?;
        let model = history.shape.form_cluster(&mut site).context("the cluster cannot be formed")?;
        let mut cluster = Cluster { site, model };
        let mut result = run_bursts(&mut cluster, next, &mut history.lines, &mut tally, &note);
        if result.is_ok() && ending == Ending::Silent {
            note("# waiting until doctor has forgotten the storm");
            result = checks::wait_for_silence(&cluster.site, &cluster.model);
        }
        result.inspect_err(|_| lab.save_evidence())
    });
    Report { history, tally, result }
}

fn run_bursts(
    cluster: &mut Cluster<'_>,
    mut next: impl FnMut(&Model) -> Option<Option<Step>>,
    lines: &mut Vec<Option<Step>>,
    tally: &mut Tally,
    progress: &dyn Fn(&str),
) -> Result<()> {
    // The samples of the checks have dice of their own, so that they do not change which steps a seed draws.
    let mut dice = Dice::new(0);
    let mut watch = Watch::start(cluster, &mut dice)?;
    checks::wait_until_whole(cluster, &watch, &mut dice, progress)?;
    loop {
        let line = next(&cluster.model);
        let step = line.as_ref().and_then(Option::as_ref);
        progress(&history::line(step));
        lines.push(step.cloned());
        if let Some(step) = step {
            cluster.note_time();
            step.run(cluster)?;
            watch.judge(cluster)?;
            watch.update(cluster, cluster.model.probes())?;
            cluster.model.note_harm();
            tally.count_step(&cluster.model);
            continue;
        }
        cluster.heal()?;
        checks::wait_until_whole(cluster, &watch, &mut dice, progress)?;
        let sessions = watch.fates(&cluster.model);
        cluster.model.settle();
        tally.count_burst(&cluster.model, sessions);
        drop(watch);
        if line.is_none() {
            return Ok(());
        }
        watch = Watch::start(cluster, &mut dice)?;
    }
}
