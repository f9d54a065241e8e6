//! Prints the table on standard output, and the progress on standard error.

use std::io::IsTerminal as _;

/// The index of the path to which the others are compared.
pub(crate) const BARE: usize = 0;
/// The spread of a ratio that is printed, as a part of the ratio.
const NOTABLE_SPREAD: f64 = 0.03;

/// The results of all rounds of one measured value, by path.
pub(crate) struct Row {
    measurement: &'static str,
    figure: &'static str,
    unit: &'static str,
    goal: Option<f64>,
    pub(crate) rounds: Vec<Vec<f64>>,
}

impl Row {
    pub(crate) fn new(
        measurement: &'static str,
        figure: &'static str,
        unit: &'static str,
        goal: Option<f64>,
        paths: usize,
    ) -> Self {
        Self { measurement, figure, unit, goal, rounds: vec![Vec::new(); paths] }
    }

    pub(crate) fn is(&self, measurement: &str, figure: &str) -> bool {
        (self.measurement, self.figure) == (measurement, figure)
    }

    /// Whether lower is better.
    pub(crate) fn is_time(&self) -> bool {
        ["us", "ms"].contains(&self.unit)
    }

    pub(crate) fn median(&self, path: usize) -> f64 {
        median(&self.rounds[path])
    }

    /// The median of the ratios to [`BARE`] in the same round.
    pub(crate) fn ratio(&self, path: usize) -> f64 {
        median(&self.ratios(path))
    }

    fn ratios(&self, path: usize) -> Vec<f64> {
        self.rounds[path].iter().zip(&self.rounds[BARE]).map(|(value, bare)| value / bare).collect()
    }

    /// Prints how far the middle half of the rounds' ratios reaches to each side, if that could hide a difference.
    fn print_spread(&self) {
        let spread = |path| (percentile(&self.ratios(path), 75) - percentile(&self.ratios(path), 25)) / 2.0;
        let paths = 1..self.rounds.len();
        if paths.clone().any(|path| spread(path) > NOTABLE_SPREAD * self.ratio(path)) {
            print!("{:<48}", "  spread of the middle half");
            paths.for_each(|path| print!("{:>10}", format!("±{:.2}", spread(path))));
            println!();
        }
    }

    pub(crate) fn print(&self) {
        let space = if self.figure.is_empty() { "" } else { " " };
        let title = format!("{}{space}{}, {}", self.measurement, self.figure, self.unit);
        print!("{title:<38}{:>10.2}", self.median(BARE));
        (1..self.rounds.len()).for_each(|path| print!("{:>10.2}", self.ratio(path)));
        println!("{:>7}", self.goal.map_or(String::new(), |goal| format!("{goal:.2}")));
        self.print_spread();
    }
}

/// Prints the head of a table with these paths.
pub(crate) fn heading(title: &str, rounds: usize, paths: &[&str]) {
    println!("\n{title:<52}ratios to {}", paths[BARE]);
    print!("{:<38}", format!("medians of {rounds} rounds"));
    for path in paths {
        print!("{path:>10}");
    }
    println!("{:>7}", "goal");
}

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
