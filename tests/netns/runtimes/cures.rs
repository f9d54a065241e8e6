//! The hints that name a command of systemd cure their findings.

use anyhow::{Context as _, Result};
use overlay_api::Diagnosis;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use crate::hints::command_in;
use crate::steps::TIMEOUT;

#[test]
fn what_doctor_says_brings_the_agent_and_the_driver_back() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = &Machine::cluster(lab, System::Sid)?;
        let faults = [
            ("systemctl stop overlayd", "agent_away"),
            ("systemctl kill --signal STOP overlayd", "agent_frozen"),
            ("systemctl disable --now overlayd-docker.socket overlayd-docker", "docker_driver_away"),
        ];
        for (fault, kind) in faults {
            n2.run(fault)?;
            n2.run(command_in(&hint_for(n1, kind)?)?)?;
            eventually("doctor is quiet", 4 * TIMEOUT, || n1.run("overlayctl doctor"))?;
        }
        Ok(())
    });
}

/// Waits for a finding of this kind, and returns its hint.
pub(crate) fn hint_for(machine: &Machine, kind: &str) -> Result<String> {
    eventually(&format!("doctor finds {kind}"), 4 * TIMEOUT, || {
        let Diagnosis { findings, .. } =
            serde_json::from_str(&machine.run("overlayctl doctor -o json || true")?)?;
        let found = findings.iter().find(|finding| finding.kind == kind);
        Ok(found.with_context(|| format!("{findings:#?}"))?.hint.clone())
    })
}
