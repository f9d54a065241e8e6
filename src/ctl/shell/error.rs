//! Why a program has given no answer. None of these is the answer "no".

use std::io;
use std::process::ExitStatus;

/// How many of its last lines say why a program has failed.
const LAST_LINES: usize = 5;

/// The failure of a program, on this machine or on a host.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// It has done nothing. The kind is `NotFound` if this machine has no such program.
    #[error("{0}")]
    NotStarted(io::Error),
    /// It was given up, and may have done any part of its work.
    #[error("{0}")]
    TimedOut(String),
    /// It has ended without success. There is no `code` after a signal, or if its input or output has broken.
    #[error("{cause}")]
    Failed { code: Option<i32>, output: String, cause: String },
}

impl RunError {
    pub(super) fn not_started(program: &str, error: &io::Error) -> Self {
        Self::NotStarted(io::Error::new(error.kind(), format!("cannot run {program}: {error}")))
    }

    /// The cause is the last lines that the program has printed as errors.
    pub(super) fn exited(program: &str, status: ExitStatus, output: String, errors: &str) -> Self {
        let lines = Vec::from_iter(errors.lines().map(str::trim).filter(|line| !line.is_empty()));
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        let cause = if last.is_empty() { format!("{program} has failed with {status}") } else { last };
        Self::Failed { code: status.code(), output, cause }
    }

    pub(super) fn broken(error: &io::Error, errors: &str) -> Self {
        let cause = errors.lines().next_back().map_or(error.to_string(), |last| format!("{error}: {last}"));
        Self::Failed { code: None, output: String::new(), cause }
    }
}
