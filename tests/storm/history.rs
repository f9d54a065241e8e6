//! The history of a storm: its shape and its steps, as lines of JSON that can be replayed and shrunk.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result};

use crate::shape::Shape;
use crate::steps::Step;

/// The line that ends a burst.
const HEAL: &str = "heal";

/// All that is needed to repeat a storm, except for the timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    pub(crate) shape: Shape,
    /// `None` ends a burst: all faults are healed, and the cluster is checked.
    pub(crate) lines: Vec<Option<Step>>,
}

impl History {
    /// The number of steps.
    pub fn steps(&self) -> usize {
        self.lines.iter().flatten().count()
    }

    /// Returns a shorter history that still fails, by delta debugging: it leaves out ever smaller runs of lines. It ends when no
    /// single line can go, or when `fails` returns `None` because the time is up.
    #[must_use]
    pub fn shrink(mut self, mut fails: impl FnMut(&Self) -> Option<bool>) -> Self {
        let mut run = self.lines.len().div_ceil(2);
        while run > 0 {
            let (length, mut start) = (self.lines.len(), 0);
            while start < self.lines.len() {
                let mut shorter = self.clone();
                shorter.lines.drain(start..self.lines.len().min(start + run));
                match fails(&shorter) {
                    Some(true) => self = shorter,
                    Some(false) => start += run,
                    None => return self,
                }
            }
            if run > 1 || self.lines.len() == length {
                run /= 2;
            }
        }
        self
    }
}

/// One line of a history.
pub(crate) fn line(step: Option<&Step>) -> String {
    step.map_or_else(|| HEAL.to_owned(), |step| serde_json::json!(step).to_string())
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", serde_json::json!(self.shape))?;
        self.lines.iter().try_for_each(|step| writeln!(f, "{}", line(step.as_ref())))
    }
}

impl FromStr for History {
    type Err = anyhow::Error;

    /// Skips empty lines, and comments that begin with `#`.
    fn from_str(text: &str) -> Result<Self> {
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
        let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let (number, first) = lines.next().context("the history is empty")?;
        let shape = serde_json::from_str(first)
            .with_context(|| format!("line {number} is not the shape of a cluster"))?;
        let step = |(number, line): (usize, &str)| {
            (line != HEAL)
                .then(|| serde_json::from_str(line))
                .transpose()
                .with_context(|| format!("line {number} is not a step"))
        };
        Ok(Self { shape, lines: lines.map(step).collect::<Result<_>>()? })
    }
}
