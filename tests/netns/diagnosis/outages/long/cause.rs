//! How a fault is made, and how it is cured.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::ForeignProgram;

use super::servers::Program;
use crate::diagnosis::outages::site::{Place, Site};

/// Says whether a fault is to end.
pub(super) type IsOver<'a> = &'a (dyn Fn() -> bool + Sync);

#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// A shell command, and the one that undoes it.
    Change(&'static str, &'static str),
    /// A shell command that nobody undoes.
    Once(&'static str),
    /// A shell command that runs again and again, with half a second in between.
    Repeated(&'static str),
    /// A rule in a chain of the table `fault`: the table's family, the chain's hook, and the rule.
    Rule(&'static str, &'static str, &'static str),
    /// A foreign BPF program at `eth0`.
    Foreign(&'static str),
    /// A sound server, and the one that takes its place.
    Replace(Program, Program),
    /// A function that sends packets from the place until the fault is over.
    Noise(fn(&Site<'_>, Place, IsOver<'_>) -> Result<()>),
}

impl Cause {
    /// Runs `watch` while the fault lasts.
    pub(super) fn during(
        self,
        site: &Site<'_>,
        place: Place,
        watch: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let run = |script: &str| site.run(place, script);
        match self {
            Self::Change(script, cure) => {
                run(script)?;
                watch()?;
                run(cure)
            }
            Self::Once(script) => run(script).and_then(|()| watch()),
            Self::Repeated(script) => beside(watch, |is_over| {
                while !is_over() {
                    run(script)?;
                    sleep(Duration::from_millis(500));
                }
                Ok(())
            }),
            Self::Rule(family, hook, rule) => {
                let table = format!("{family} fault");
                let chain = format!("{table} it {{ type filter hook {hook} priority -300; }}");
                run(&format!(r#"nft "add table {table}; add chain {chain}; add rule {table} it {rule}""#))?;
                watch()?;
                run(&format!("nft delete table {table}"))
            }
            Self::Foreign(name) => {
                let _program = ForeignProgram::attach(site.netns(place), "eth0", name)?;
                watch()
            }
            Self::Replace(sound, faulty) => {
                site.serve(place, sound.port(), |netns| faulty.start(netns))?;
                watch()?;
                site.serve(place, sound.port(), |netns| sound.start(netns))
            }
            Self::Noise(noise) => beside(watch, |is_over| noise(site, place, is_over)),
        }
    }
}

/// Runs `cause` on another thread until `watch` has ended.
fn beside(
    watch: impl FnOnce() -> Result<()>,
    cause: impl FnOnce(IsOver<'_>) -> Result<()> + Send,
) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let cause = scope.spawn(|| cause(&|| is_over.load(Ordering::Relaxed)));
        let verdict = watch();
        is_over.store(true, Ordering::Relaxed);
        cause.join().expect("no cause panics").context("the fault has ended early").and(verdict)
    })
}
