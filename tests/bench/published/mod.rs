//! A published port of one node, with a backend on another node and a client outside of the cluster.
//!
//! The benchmark runs the routing mesh in tc and in XDP. It compares both with a direct connection to the backend's
//! node, with nftables over the classic layout, and with the floor: the least work that tc programs can do with SNAT
//! (`floor/published.rs`).

mod floor;
mod layouts;
mod switch;

use anyhow::{Context as _, Result};

use self::layouts::{Layout, LayoutLab};
use crate::report::{median, progress};
use crate::{Effort, Measurement, measure};

/// The indexes of the layouts.
const BARE: usize = 0;
const NFTABLES: usize = 1;

/// The goals are ratios to nftables.
const MEASUREMENTS: [Measurement; 5] = [
    Measurement {
        name: "connections",
        unit: "1/s",
        figures: &[("", Some(2.0))],
        run: |ends, effort| measure::connections(ends, effort.duration),
    },
    Measurement {
        name: "64 B UDP packets",
        unit: "M/s",
        figures: &[("", Some(2.0))],
        run: |ends, effort| measure::flood(ends, effort.duration),
    },
    Measurement {
        name: "TCP, wire, 1 stream",
        unit: "Gbit/s",
        figures: &[("", None)],
        run: |ends, effort| measure::streams(ends, 1, effort.duration),
    },
    Measurement {
        name: "TCP, wire, 4 streams",
        unit: "Gbit/s",
        figures: &[("", None)],
        run: |ends, effort| measure::streams(ends, 4, effort.duration),
    },
    Measurement {
        name: "TCP request/response",
        unit: "us",
        figures: &[("p50", None), ("p99", None)],
        run: |ends, effort| measure::tcp_round_trips(ends, effort.round_trips),
    },
];

/// Runs the measurements whose name contains `filter`, and prints the results.
pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    progress("making the labs of a published port");
    let labs = [
        LayoutLab::bare()?,
        LayoutLab::nftables()?,
        LayoutLab::floor()?,
        LayoutLab::mesh("tc", "mesh_hook = \"tc\"\n")?,
        LayoutLab::mesh("xdp", "mesh_hook = \"xdp\"\n")?,
    ];
    let layouts: Vec<&Layout> = labs.iter().flat_map(|lab| &lab.layouts).collect();
    heading(&layouts);
    for measurement in MEASUREMENTS.iter().filter(|measurement| measurement.name.contains(filter)) {
        let name = measurement.name;
        // A TCP stream needs some time to reach its full speed.
        let effort = if name.contains("stream") { *effort } else { effort.with_short_rounds() };
        let rounds =
            run_rounds(measurement, &layouts, &effort).with_context(|| format!("measuring {name}"))?;
        for ((figure, goal), layouts) in measurement.figures.iter().zip(&rounds) {
            let space = if figure.is_empty() { "" } else { " " };
            print_figure(&format!("{name}{space}{figure}, {}", measurement.unit), layouts, *goal);
        }
    }
    labs.iter().try_for_each(LayoutLab::ensure_hook)
}

/// Returns the values of all rounds, by value name and layout. The layouts take turns in each round, so that other load
/// on the machine affects all of them.
fn run_rounds(measurement: &Measurement, layouts: &[&Layout], effort: &Effort) -> Result<Vec<Vec<Vec<f64>>>> {
    let mut rounds = vec![vec![Vec::new(); layouts.len()]; measurement.figures.len()];
    for round in 1..=effort.rounds {
        progress(&format!("published port, {}: round {round} of {}", measurement.name, effort.rounds));
        for (index, layout) in layouts.iter().enumerate() {
            let values = (measurement.run)(&layout.ends, effort).with_context(|| layout.name.clone())?;
            for (figure, value) in rounds.iter_mut().zip(values) {
                figure[index].push(value);
            }
        }
    }
    progress("");
    Ok(rounds)
}

fn heading(layouts: &[&Layout]) {
    println!("\npublished port on one node, backend on another node, external client");
    let names: String = layouts.iter().map(|layout| format!("{:>14}", layout.name)).collect();
    println!("{:<36}{names}{:>7}", "medians of all rounds", "goal");
}

/// Prints the medians, and below them the ratios to the bare underlay and to nftables in the same round.
fn print_figure(title: &str, rounds: &[Vec<f64>], goal: Option<f64>) {
    let medians: Vec<f64> = rounds.iter().map(|values| median(values)).collect();
    println!("{title:<36}{}", columns(&medians, 0));
    for (what, index, goal) in [("ratio to bare", BARE, None), ("ratio to nftables", NFTABLES, goal)] {
        let ratio = |values: &Vec<f64>| {
            let ratios: Vec<f64> =
                values.iter().zip(&rounds[index]).map(|(value, base)| value / base).collect();
            median(&ratios)
        };
        let ratios: Vec<f64> = rounds.iter().map(ratio).collect();
        let goal = goal.map_or(String::new(), |goal| format!("{goal:>7.2}"));
        println!("  {what:<34}{}{goal}", columns(&ratios, index));
    }
}

/// Formats the values as columns, and leaves those before `first` blank.
fn columns(values: &[f64], first: usize) -> String {
    let column =
        |(index, value)| if index < first { format!("{:>14}", "") } else { format!("{value:>14.2}") };
    values.iter().enumerate().map(column).collect()
}
