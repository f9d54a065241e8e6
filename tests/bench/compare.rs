//! Runs measurements on several paths, and prints them as ratios to the first one.

use anyhow::{Context as _, Result};

use crate::paths::NetworkPath;
use crate::report::{self, Row};
use crate::{Effort, Measurement};

pub(crate) fn heading(title: &str, paths: &[NetworkPath], effort: &Effort) {
    report::heading(title, effort.rounds, &paths.iter().map(|path| path.name).collect::<Vec<_>>());
}

/// Runs the measurements whose name contains `filter`, prints their results and returns them.
pub(crate) fn measure_all(
    measurements: &[Measurement],
    filter: &str,
    paths: &[NetworkPath],
    effort: &Effort,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for measurement in measurements.iter().filter(|measurement| measurement.name.contains(filter)) {
        let name = measurement.name;
        for row in run_rounds(measurement, paths, effort).with_context(|| format!("measuring {name}"))? {
            row.print();
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Runs one measurement. The paths take turns in each round, so that other load on the machine affects all of them.
fn run_rounds(measurement: &Measurement, paths: &[NetworkPath], effort: &Effort) -> Result<Vec<Row>> {
    let Measurement { name, unit, figures, run } = measurement;
    let mut rows: Vec<_> =
        figures.iter().map(|(figure, goal)| Row::new(name, figure, unit, *goal, paths.len())).collect();
    for round in 1..=effort.rounds {
        report::progress(&format!("{name}: round {round} of {}", effort.rounds));
        for (column, path) in paths.iter().enumerate() {
            let values = run(&path.ends, effort).with_context(|| format!("over the {} path", path.name))?;
            for (row, value) in rows.iter_mut().zip(values) {
                row.rounds[column].push(value);
            }
        }
    }
    report::progress("");
    Ok(rows)
}
