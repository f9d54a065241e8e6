//! What a policy at both ends costs, with few rules and with many, and how soon a change holds on all nodes.

use std::time::Instant;

use anyhow::Result;
use overlay_harness::{Lab, Topology};

use crate::compare::{self, CONNECTIONS, ROUND_TRIP, measure_all};
use crate::paths::{self, NetworkPath};
use crate::{Effort, report};

const COLUMNS: [(&str, u32); 3] = [("no policy", 0), ("10 rules", 10), ("10,000 rules", 10_000)];

pub(crate) fn print(effort: &Effort) -> Result<()> {
    report::progress("making the labs");
    let (mut labs, mut paths) = (Vec::new(), Vec::new());
    for (name, rules) in COLUMNS {
        let lab = Lab::new(Topology::back_to_back())?;
        paths.push(NetworkPath { name, ..paths::overlay(&lab)? });
        if rules > 0 {
            let file = lab.folder().join("policy.yaml");
            std::fs::write(&file, manifest(rules))?;
            lab.all_nodes()[0].ctl(&["apply", "-f", &file.to_string_lossy()])?;
            change(&lab, 0)?;
        }
        labs.push(lab);
    }
    compare::heading("with policies");
    measure_all(&[ROUND_TRIP, CONNECTIONS], "", &paths, effort)?;
    for (lab, (_, rules)) in labs.iter().zip(COLUMNS).skip(1) {
        let times = (1..=5).map(|number| change(lab, number)).collect::<Result<Vec<_>>>()?;
        println!("a change of one of {rules} rules holds on all nodes after {:.2} s", report::median(&times));
    }
    Ok(())
}

/// Half of the rules are for each direction. One of these allows the measurements.
fn manifest(rules: u32) -> String {
    let others = (1..rules / 2).map(|n| format!("      - 172.16.{}.{} port 443\n", n / 256, n % 256));
    let rules = String::from_iter(others) + "      - all port 1024-65535\n";
    format!("policies:\n  bench:\n    for: all\n    in:\n{rules}    out:\n{rules}")
}

/// Adds a rule, and returns the seconds until all nodes have it.
fn change(lab: &Lab, number: u8) -> Result<f64> {
    let (start, rule) = (Instant::now(), format!("192.0.2.{number}"));
    lab.all_nodes()[0].ctl(&["policy", "update", "bench", "--out-add", &rule, "--wait"])?;
    Ok(start.elapsed().as_secs_f64())
}
