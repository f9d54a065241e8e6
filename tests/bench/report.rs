//! Medians, and the progress on standard error.

use std::io::IsTerminal as _;

/// Shows the current step on a line that the next call overwrites.
pub(crate) fn progress(step: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r{step:<70}\r");
    } else if !step.is_empty() {
        eprintln!("{step}");
    }
}

/// Returns the median, or 0 if there are no values.
pub(crate) fn median(values: &[f64]) -> f64 {
    percentile(values, 50)
}

/// Returns a percentile, or 0 if there are no values.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(at).copied().unwrap_or_default()
}
