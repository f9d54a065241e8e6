//! Asks the user whether a plan is to be carried out.

use std::io::{self, IsTerminal as _, Write};

use crate::error::{Error, failure};

/// Succeeds if the user agrees to the plan that was written to `out`. `otherwise` says what has not happened if not.
pub(super) fn ask(otherwise: &str, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    out.flush()?;
    if !io::stdin().is_terminal() {
        return Err(failure(format!("there is no terminal to ask on, so {otherwise}"), "add --yes"));
    }
    write!(progress, "Carry this plan out? [y/N] ")?;
    progress.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(failure(otherwise, "run the command again, and answer y")),
    }
}
