//! The hints that name a command of systemd or Docker cure their findings.

use anyhow::{Context as _, Result, ensure};
use overlay_api::Diagnosis;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use super::quick_start::{wait_for_network, write};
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

/// Only `db` has data that nobody meant to have on each host.
const SHOP: &str = r"
x-service: &service {image: busybox, command: sleep infinity, stop_signal: KILL, networks: [front, back]}
services:
  web:
    <<: *service
    depends_on: [db, cache]
    volumes: [/root:/app:ro, /var/run/docker.sock:/var/run/docker.sock, /run/systemd:/status, {type: tmpfs, target: /tmp}]
  cache: {<<: *service, volumes: [/cache], labels: [overlay.volumes=per-host]}
  db: {<<: *service, volumes: [/data]}
networks: {front: {external: true}, back: {external: true}}
";

#[test]
fn doctor_finds_a_database_that_compose_has_started_on_each_host() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::cluster(lab, System::Sid)?;
        let [n1, n2] = &machines;
        for network in ["front", "back"] {
            n1.run(&format!("overlayctl network create {network}"))?;
            wait_for_network(&machines, network)?;
        }
        for machine in &machines {
            write(machine, "/root/compose.yaml", SHOP)?;
            machine.run("docker compose -f /root/compose.yaml -p shop up --detach web")?;
        }
        hint_for(n1, "data_split")?;
        n2.run(&format!("cd /; {}", command_in(&hint_for(n2, "data_split")?)?))?;
        eventually("doctor is quiet", 4 * TIMEOUT, || n1.run("overlayctl doctor"))?;
        let running =
            n2.run("docker ps --format '{{.Names}}' | sort | xargs; docker volume ls --quiet | wc -l")?;
        ensure!(running == "shop-cache-1 shop-web-1\n2\n", "{running}");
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
