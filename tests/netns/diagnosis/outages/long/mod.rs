//! Seeded faults. Each is a test with a site of its own, and states its [`Outcome`]: whether it must do harm, and which finding it
//! must give. The same clients before the fault and after its cure are the control: they are well, and `doctor` finds nothing.

mod cause;
mod in_containers;
mod in_the_network;
mod no_faults;
mod on_hosts;
mod outcome;
mod repaired;
mod servers;
mod traffic;

use std::time::Instant;

use anyhow::Context as _;
use overlay_harness::{Lab, Topology};

use self::cause::Cause;
use self::outcome::{Outcome, repairs, wait_for_quiet};
use self::traffic::Traffic;
use super::site::{Place, Site};

fn seed(traffic: Traffic, place: Place, cause: Cause, outcome: Outcome) {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let mut site = Site::new(lab)?;
        traffic.start(&mut site)?;
        wait_for_quiet(&site).context("before the fault")?;

        let earlier_repairs = repairs(&site);
        let start = Instant::now();
        let verdict = cause.during(&site, place, || outcome.verify(&site, start, earlier_repairs));
        let failures = site.clients.failures_since(start);
        println!(
            "{} requests failed in {:.0?}, the last: {:?}",
            failures.len(),
            start.elapsed(),
            failures.first()
        );
        verdict?;
        wait_for_quiet(&site).context("after the cure")
    });
}
