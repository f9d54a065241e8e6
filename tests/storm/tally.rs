//! Counts the model's answers. Only *yes* and *no* can fail a storm, so a storm with few of them has checked little.

use std::fmt;
use std::ops::AddAssign;

use anyhow::{Result, ensure};

use crate::model::{Answer, Family, Fate, Model};

/// The floors in percent. `README.md` says how they were found.
const MIN_DENIED_IN_BURSTS: u64 = 30;
const MIN_ALLOWED_AFTER_BURSTS: u64 = 5;
const MIN_CERTAIN_AFTER_BURSTS: u64 = 75;
const MIN_SURVIVING: u64 = 20;

/// What the model has demanded of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The probes after each step, and those after each burst, by their [`Answer`].
    in_bursts: Counts,
    after_bursts: Counts,
    /// The sessions at the end of their burst by their [`Fate`], and those among them that a load balancer has led.
    sessions: Counts,
    balanced: Counts,
}

/// A count for each of three values, from the lowest to the highest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Counts([u64; 3]);

impl Tally {
    pub(crate) fn count_step(&mut self, model: &Model) {
        self.in_bursts += Counts::of_probes(model);
    }

    /// Counts the checks at the end of a burst. Each session comes with its fate, and whether it is balanced.
    pub(crate) fn count_burst(&mut self, healed: &Model, sessions: impl IntoIterator<Item = (Fate, bool)>) {
        self.after_bursts += Counts::of_probes(healed);
        for (fate, is_balanced) in sessions {
            self.sessions.0[fate as usize] += 1;
            self.balanced.0[fate as usize] += u64::from(is_balanced);
        }
    }

    /// Whether so few probes after bursts had to pass that a few more closed bursts would miss the floor.
    pub(crate) fn allows_little(&self) -> bool {
        self.after_bursts.percent(&[Answer::Yes as usize]) < 2 * MIN_ALLOWED_AFTER_BURSTS
    }

    /// Checks that the storm has demanded enough to be worth its verdict.
    ///
    /// # Errors
    /// A share is below its floor.
    pub fn check_floors(&self) -> Result<()> {
        let [no, yes] = [Answer::No, Answer::Yes].map(|answer| answer as usize);
        let surviving = [Fate::Survives, Fate::Flows].map(|fate| fate as usize);
        for (share, floor, what) in [
            (self.in_bursts.percent(&[no]), MIN_DENIED_IN_BURSTS, "probes in bursts had to be denied"),
            (self.after_bursts.percent(&[yes]), MIN_ALLOWED_AFTER_BURSTS, "probes after bursts had to pass"),
            (
                self.after_bursts.percent(&[no, yes]),
                MIN_CERTAIN_AFTER_BURSTS,
                "probes after bursts were judged",
            ),
            (self.sessions.percent(&surviving), MIN_SURVIVING, "sessions had to survive"),
        ] {
            ensure!(
                share >= floor,
                "the storm has checked too little: {share} % of the {what}, and the floor is {floor} %\n\
                 hint: look for an excuse in the model that is too wide, or for steps that keep the cluster empty"
            );
        }
        Ok(())
    }
}

impl Counts {
    /// Counts the probes of IPv4, because the model treats both families alike.
    fn of_probes(model: &Model) -> Self {
        let mut counts = Self::default();
        for probe in model.probes().into_iter().filter(|probe| probe.family == Family::V4) {
            counts.0[model.answer(probe) as usize] += 1;
        }
        counts
    }

    fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    fn percent(&self, values: &[usize]) -> u64 {
        (100 * values.iter().map(|value| self.0[*value]).sum::<u64>()).checked_div(self.total()).unwrap_or(0)
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(count, more)| *count += more);
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.in_bursts += other.in_bursts;
        self.after_bursts += other.after_bursts;
        self.sessions += other.sessions;
        self.balanced += other.balanced;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (counts, what) in [(self.in_bursts, "in bursts"), (self.after_bursts, "after bursts")] {
            let [yes, no, maybe] =
                [Answer::Yes, Answer::No, Answer::Maybe].map(|it| counts.percent(&[it as usize]));
            writeln!(f, "{} probes {what}: {yes} % yes, {no} % no, {maybe} % maybe", counts.total())?;
        }
        for (counts, what) in [(self.sessions, "sessions"), (self.balanced, "of them balanced")] {
            let [survives, flows] = [Fate::Survives, Fate::Flows].map(|fate| fate as usize);
            let (survive, flow) = (counts.percent(&[survives, flows]), counts.percent(&[flows]));
            writeln!(f, "{} {what}: {survive} % had to survive, {flow} % without a stall", counts.total())?;
        }
        Ok(())
    }
}
