//! Asks the user whether a plan is to be carried out.

use std::io::{self, IsTerminal as _, Write};

use crate::error::{Error, failure};

/// Succeeds if the user agrees to the plan that was written to `out`. `otherwise` says what has not happened if not.
pub(super) fn ask(otherwise: &str, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    out.flush()?;
    match answer("Carry this plan out? [y/N] ", progress)?.as_deref() {
        None => Err(failure(format!("there is no terminal to ask on, so {otherwise}"), "add --yes")),
        Some("y" | "yes") => Ok(()),
        Some(_) => Err(failure(otherwise, "run the command again, and answer y")),
    }
}

/// Returns the user's answer in lower case, or nothing without a terminal.
pub(super) fn answer(question: &str, progress: &mut dyn Write) -> Result<Option<String>, Error> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    write!(progress, "{question}")?;
    progress.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(Some(answer.trim().to_lowercase()))
}
