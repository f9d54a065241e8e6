//! Measures several paths in turns, and prints each as a ratio to the first one.
//!
//! A round gives each path one short turn, in a random order. A ratio is the median of the ratios within the rounds. So
//! other load on the machine spoils single rounds, and favours no path.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::seq::SliceRandom as _;

use crate::Effort;
use crate::measure::{self, ClientServer};
use crate::paths::NetworkPath;
use crate::report::{median, percentile, progress};

/// The data path needs about a second to settle on a new UDP connection, and on the format for a new tunnel.
const WARM_UP: Duration = Duration::from_millis(1500);

/// What is measured.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) name: &'static str,
    pub(crate) unit: &'static str,
    /// By the name of the path.
    pub(crate) goals: &'static [(&'static str, Goal)],
    /// Whether the paths take turns for [`WARM_UP`] before the rounds that count.
    pub(crate) warms_up: bool,
}

/// The worst ratio that is good enough.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    ToFirstPath(f64),
    /// To the same path of the [other version](crate::beside).
    ToBeside(f64),
}

/// Which path takes a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) name: &'static str,
    pub(crate) is_beside: bool,
}

/// A figure, and how to get it from a client and a server.
#[derive(Clone, Copy)]
pub(crate) struct Measurement {
    pub(crate) figure: Figure,
    pub(crate) rounds: fn(&Effort) -> usize,
    pub(crate) run: fn(&ClientServer, &Effort) -> Result<f64>,
}

pub(crate) const ROUND_TRIP: Measurement = Measurement {
    figure: Figure::new("TCP round trip", "us"),
    rounds: |effort| effort.batches,
    run: |ends, _| measure::tcp_round_trip(ends),
};

pub(crate) const UDP_ROUND_TRIP: Measurement = Measurement {
    figure: Figure::new("UDP round trip", "us").after_warm_up(),
    run: |ends, _| measure::udp_round_trip(ends),
    ..ROUND_TRIP
};

pub(crate) const CONNECTIONS: Measurement = Measurement {
    figure: Figure::new("new connections", "1/s"),
    run: |ends, _| measure::connections(ends),
    ..ROUND_TRIP
};

pub(crate) const PACKETS: Measurement = Measurement {
    figure: Figure::new("small packets", "M/s").after_warm_up(),
    run: |ends, _| measure::small_packets(ends),
    ..ROUND_TRIP
};

pub(crate) const BURST: Measurement = Measurement {
    figure: Figure::new("a burst of UDP with GSO", "us").after_warm_up(),
    run: |ends, _| measure::burst(ends),
    ..ROUND_TRIP
};

pub(crate) const STREAM: Measurement = Measurement {
    figure: Figure::new("one stream", "Gbit/s"),
    rounds: |effort| effort.streams,
    run: |ends, effort| measure::stream(ends, effort.stream_time),
};

impl Measurement {
    pub(crate) const fn named(self, name: &'static str) -> Self {
        Self { figure: Figure { name, ..self.figure }, ..self }
    }

    pub(crate) const fn with_goals(self, goals: &'static [(&'static str, Goal)]) -> Self {
        Self { figure: Figure { goals, ..self.figure }, ..self }
    }

    /// Measures these paths, and prints the result.
    pub(crate) fn compare(&self, paths: &[NetworkPath], effort: &Effort) -> Result<Comparison> {
        let labels: Vec<_> = paths.iter().map(NetworkPath::label).collect();
        self.figure.compare(&labels, (self.rounds)(effort), |index| (self.run)(&paths[index].ends, effort))
    }
}

/// Runs the measurements whose name contains `filter`.
pub(crate) fn measure_all(
    measurements: &[Measurement],
    filter: &str,
    paths: &[NetworkPath],
    effort: &Effort,
) -> Result<()> {
    let mut wanted = measurements.iter().filter(|measurement| measurement.figure.name.contains(filter));
    wanted.try_for_each(|measurement| measurement.compare(paths, effort).map(drop))
}

/// Refuses a filter that selects none of a part's measurements.
pub(crate) fn check_filter(filter: &str, names: &[&str]) -> Result<()> {
    ensure!(
        names.iter().any(|name| name.contains(filter)),
        "no measurement has {filter:?} in its name\nhint: this part has: {}",
        names.join("; ")
    );
    Ok(())
}

/// Prints the head of a table of comparisons.
pub(crate) fn heading(title: &str) {
    println!(
        "\n{title}\n{:<40}{:>7}{:>7}{:>8}{:>14}{:>13}{:>7}{:>8}",
        "", "ratio", "", "goal", "beside", "this/beside", "", "goal"
    );
}

impl Figure {
    pub(crate) const fn new(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, goals: &[], warms_up: false }
    }

    pub(crate) const fn after_warm_up(self) -> Self {
        Self { warms_up: true, ..self }
    }

    /// [Measures](Self::measure), and prints the result.
    pub(crate) fn compare(
        self,
        labels: &[Label],
        rounds: usize,
        turn: impl FnMut(usize) -> Result<f64>,
    ) -> Result<Comparison> {
        self.measure(labels, rounds, turn).inspect(Comparison::print)
    }

    /// Calls `turn` with the index of each label in each round.
    pub(crate) fn measure(
        self,
        labels: &[Label],
        rounds: usize,
        mut turn: impl FnMut(usize) -> Result<f64>,
    ) -> Result<Comparison> {
        progress(&format!("{}: {rounds} rounds", self.name));
        let mut turn =
            |index: usize| turn(index).with_context(|| format!("{}: {}", self.name, labels[index].name));
        let started = Instant::now();
        while self.warms_up && started.elapsed() < WARM_UP {
            (0..labels.len()).try_for_each(|index| turn(index).map(drop))?;
        }
        let mut paths: Vec<_> = labels.iter().map(|label| (*label, Vec::new())).collect();
        let mut order: Vec<_> = (0..labels.len()).collect();
        for _ in 0..rounds {
            order.shuffle(&mut rand::rng());
            for &index in &order {
                paths[index].1.push(turn(index)?);
            }
        }
        progress("");
        Ok(Comparison { figure: self, paths })
    }

    /// Whether lower is better.
    fn is_time(&self) -> bool {
        ["ns", "us", "ms"].contains(&self.unit)
    }
}

/// The values of all rounds, for each path.
pub(crate) struct Comparison {
    pub(crate) figure: Figure,
    paths: Vec<(Label, Vec<f64>)>,
}

impl Comparison {
    /// How fast a path is beside the first path. More is better, also for times.
    pub(crate) fn speed(&self, label: Label) -> Option<f64> {
        let ratio = median(&ratios(self.values(label)?, &self.paths[0].1));
        Some(if self.figure.is_time() { ratio.recip() } else { ratio })
    }

    pub(crate) fn median(&self, label: Label) -> Option<f64> {
        self.values(label).map(median)
    }

    /// The ratio of this version's path to the other version's, with its error.
    pub(crate) fn change(&self, label: Label) -> Option<String> {
        let other = self.values(Label { is_beside: true, ..label }).filter(|_| !label.is_beside)?;
        Some(with_error(&ratios(self.values(label)?, other)))
    }

    /// Removes the last path, and subtracts its value in each round from those of the others.
    pub(crate) fn minus_last_path(mut self) -> Self {
        let overheads = self.paths.pop().map(|(_, values)| values).unwrap_or_default();
        for (_, values) in &mut self.paths {
            values.iter_mut().zip(&overheads).for_each(|(value, overhead)| *value -= overhead);
        }
        self
    }

    fn values(&self, wanted: Label) -> Option<&[f64]> {
        self.paths.iter().find(|(label, _)| *label == wanted).map(|(_, values)| values.as_slice())
    }

    fn print(&self) {
        let (first, base) = &self.paths[0];
        let Figure { name, unit, goals, .. } = self.figure;
        println!("{name}, as ratios to {} with {:.2} {unit}", first.name, median(base));
        let sign = if self.figure.is_time() { '≤' } else { '≥' };
        for (label, values) in self.paths[1..].iter().filter(|(label, _)| !label.is_beside) {
            let (mut goal, mut goal_beside) = (String::new(), String::new());
            for (_, wanted) in goals.iter().filter(|(path, _)| *path == label.name) {
                match wanted {
                    Goal::ToFirstPath(ratio) => goal = format!("{sign} {ratio:.2}"),
                    Goal::ToBeside(ratio) => goal_beside = format!("{sign} {ratio:.2}"),
                }
            }
            let mut line = format!("  {:<38}{}{goal:>8}", label.name, with_error(&ratios(values, base)));
            if let Some(other) = self.values(Label { is_beside: true, ..*label }) {
                let (before, change) = (median(&ratios(other, base)), with_error(&ratios(values, other)));
                line += &format!("{before:>14.3}{change:>20}{goal_beside:>8}");
            }
            println!("{}", line.trim_end());
        }
    }
}

fn ratios(values: &[f64], base: &[f64]) -> Vec<f64> {
    values.iter().zip(base).map(|(value, base)| value / base).collect()
}

/// The median, and its confidence interval of 95 %, as the notches of a box plot have it.
fn with_error(ratios: &[f64]) -> String {
    let error = 1.57 * (percentile(ratios, 75) - percentile(ratios, 25)) / (ratios.len() as f64).sqrt();
    format!("{:>7.3} ±{error:.3}", median(ratios))
}
