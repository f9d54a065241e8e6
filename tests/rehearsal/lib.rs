//! `make rehearsal`: applications serve clients on three machines while steps happen, such as an upgrade. It fails if a
//! step loses more than its budget. See `tests/rehearsal/README.md`.
//!
//! | module | contents |
//! |---|---|
//! | `steps` | what happens, and what each step may lose |
//! | `stage` | what steps work with: the machines, their cluster and the load |
//! | `package` | installs a build, and checks which one runs |
//! | `application` | nginx, PostgreSQL and the writers, started by Compose |
//! | `load` | the clients |
//! | `intruder` | a container that policies must shut out |
//! | `bystanders` | containers that show whether multicast and policies hold during an upgrade |
//! | `partner` | a server outside that must see only the floating address |
//! | `doctor` | checks what `overlayctl doctor` says |
//! | `tally`, `budget`, `table` | count, judge and print the results; they do no I/O |

mod application;
mod budget;
mod bystanders;
mod doctor;
mod intruder;
mod load;
mod package;
mod partner;
mod stage;
mod steps;
mod table;
mod tally;

use std::process::ExitCode;
use std::sync::LazyLock;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Topology};

use crate::stage::Stage;
use crate::steps::{Act, Step};
use crate::table::Row;

/// Runs the act or the step with this name, or else all steps, and prints the table.
pub fn run(step: Option<&str>) -> ExitCode {
    let acts = match steps::select(step) {
        Ok(acts) => acts,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    let (mut rows, mut exit_code) = (Vec::new(), ExitCode::SUCCESS);
    for Act { name, steps } in acts {
        // A failed lab saves its evidence under the name of its thread.
        let thread = thread::Builder::new().name(format!("rehearsal-{name}"));
        // The fourth node is for a clone, a worker behind NAT, or a laptop. The fifth is for an ephemeral worker.
        let lab = || Lab::run(Topology::of(5), |lab| rehearse(lab, steps, &mut rows));
        if thread::scope(|scope| thread.spawn_scoped(scope, lab).expect("a thread can be started").join())
            .is_err()
        {
            exit_code = ExitCode::FAILURE;
        }
    }
    println!("\n{}", table::render(&rows));
    exit_code
}

/// Runs an act, and adds its rows. A step that exceeds its budget does not stop the later ones. One that cannot do its work
/// does.
fn rehearse(lab: &Lab, steps: &[Step], rows: &mut Vec<Row>) -> Result<()> {
    let mut stage = Stage::set_up(lab, steps[0].starts_from)?;
    let first_row = rows.len();
    for (step, number) in steps.iter().zip(1..) {
        progress(&format!("step {number} of {}: {}", steps.len(), step.name));
        let done = (step.run)(&mut stage).and_then(|()| doctor::expect_quiet(&stage.hosts));
        let done =
            done.and_then(|()| stage.partner.iter().try_for_each(|it| it.expect_one_source(&stage.hosts)));
        let counted = stage.load.finish_step(&stage.hosts).map(|tally| {
            let mut faults = step.may_lose.exceeded_by(&tally);
            faults.extend(done.is_err().then(|| "the step did not finish".to_owned()));
            progress(&format!("  {}", if faults.is_empty() { "ok".to_owned() } else { faults.join("; ") }));
            rows.push(Row { step: step.name, tally, faults });
        });
        done.and(counted).with_context(|| format!("in the step {}", step.name))?;
    }
    ensure!(rows[first_row..].iter().all(|row| row.faults.is_empty()), "a step has lost more than it may");
    Ok(())
}

/// Tells what happens now.
fn progress(what: &str) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let seconds = START.elapsed().as_secs();
    eprintln!("rehearsal {}:{:02}  {what}", seconds / 60, seconds % 60);
}
