//! The cluster knows what should run. `db` and `worker` begin on n2, and n3, which is no manager, tells the findings.

use anyhow::{Result, ensure};
use overlay_api::Diagnosis;
use overlay_harness::eventually;

use crate::steps::TIMEOUT;

type Stage = super::Stage<3>;

const FILE: &str = r#"
x-server: &server {image: busybox, init: true, restart: always, command: httpd -f}
x-placed: &placed {placement: {constraints: ["${WHERE:-node.platform.os==linux}"]}}
services:
  db: {<<: *server, volumes: ["data:/data"], deploy: *placed}
  worker: {<<: *server, deploy: *placed}
  web: {<<: *server, depends_on: [db], deploy: {replicas: 3}}
  job: {image: busybox, command: "true"}
volumes: {data: }
"#;

const DB_IS_DOWN: &str = "The service db of the project shop is down";

#[test]
fn doctor_names_what_should_run_and_no_removal_loses_data_silently() {
    Stage::run_on_three(|_, stage| {
        stage.write("compose.yaml", FILE)?;
        stage.expect("WHERE=node.hostname==n2 compose up", &["shop is deployed"])?;
        await_findings(stage, &[])?;
        stop_and_start(stage)?;
        lose_docker(stage)?;
        drain(stage)?;
        lose_the_host(stage)?;
        remove_the_host(stage)?;

        let left = stage.sh("compose down --volumes >/dev/null 2>&1; overlayctl node inspect n1 n3")?;
        ensure!(!left.contains("shop"), "{left}");
        Ok(())
    });
}

fn stop_and_start(stage: &Stage) -> Result<()> {
    stage.hosts[1].run("docker stop shop-db-1")?;
    await_findings(stage, &[DB_IS_DOWN])?;
    let lock = |action: &str| {
        stage.hosts[0].run(&format!(
            r#"curl -sSf --unix-socket /run/overlay/overlayd.sock http://localhost/v1/locks \
            --json '{{"name": "compose.shop", "holder": "ann", "action": "{action}"}}'"#
        ))
    };
    lock("take")?;
    await_findings(stage, &[])?;
    lock("release")?;
    await_findings(stage, &[DB_IS_DOWN])?;
    stage.sh("compose -p shop stop db")?;
    await_findings(stage, &[])?;
    stage.sh("compose start db").map(drop)
}

fn lose_docker(stage: &Stage) -> Result<()> {
    stage.hosts[1].run("systemctl stop docker.socket docker")?;
    eventually("doctor names the cure", TIMEOUT * 6, || {
        stage.expect("overlayctl doctor || true", &[DB_IS_DOWN, "start Docker on n2"])
    })?;
    stage.hosts[1].run("systemctl start docker")?;
    await_findings(stage, &[])
}

fn drain(stage: &Stage) -> Result<()> {
    // The name of db leads to its container, and that of worker to a virtual address.
    stage.sh("overlayctl node update n2 --availability drain")?;
    await_findings(stage, &["worker of the project shop is down"])?;
    stage.sh("overlayctl node update n2 --availability active").map(drop)
}

fn lose_the_host(stage: &mut Stage) -> Result<()> {
    stage.hosts[1].switch_off();
    await_findings(stage, &[DB_IS_DOWN, "worker of the project shop is down", "runs 2 of 3 containers"])?;
    stage.expect("overlayctl doctor || true", &["what depends on it: web", "bring n2 back"])?;
    eventually("n2 is down", TIMEOUT * 6, || stage.sh("overlayctl node ls | grep Down"))?;
    eventually("the list has the wanted number", TIMEOUT * 6, || {
        stage.sh("overlayctl service ls | grep 2/3")
    })?;
    stage.expect("compose up worker", &["n2 is left out"])?;
    stage.hosts[1].switch_on()?;
    stage.hosts[1].wait_ready()?;
    // No host that answered knew the settings of the former worker, so it counts as outdated.
    eventually("n2 stops its worker", TIMEOUT * 9, || {
        stage.hosts[1].run("journalctl -u overlayd | grep 'stopped an outdated container'")
    })?;
    await_findings(stage, &[])?;
    stage.sh("compose up")?;
    await_findings(stage, &[])
}

fn remove_the_host(stage: &Stage) -> Result<()> {
    let told = ["n2 has the data of shop/db (shop_data)", "`overlayctl compose move db NODE -p shop`"];
    stage.expect("overlayctl node update n2 --availability drain", &told)?;
    stage.expect("! overlayctl node rm n2", &told)?;
    stage.expect("! overlayctl -H ssh://root@n2 cluster leave", &told)?;
    stage.hosts[1].run("overlayctl cluster leave --force")?;
    await_findings(stage, &[DB_IS_DOWN, "runs 2 of 3 containers"])?;
    stage.expect("! compose up", &["n2 had shop_data, and has been removed", "--start-empty db"])?;
    stage.expect("compose up --start-empty db", &["shop is deployed"])?;
    await_findings(stage, &[])
}

/// Waits until the findings about the project have these parts, in this order. A service that is down comes before all others.
fn await_findings(stage: &Stage, parts: &[&str]) -> Result<()> {
    eventually(&format!("doctor says {parts:?}"), TIMEOUT * 9, || {
        let Diagnosis { findings, .. } =
            serde_json::from_str(&stage.hosts[2].run("overlayctl doctor -o json || true")?)?;
        let own = Vec::from_iter(
            findings.iter().filter(|it| it.kind == "service_down" || it.kind.starts_with("replicas_")),
        );
        ensure!(
            own.len() == parts.len() && own.iter().zip(parts).all(|(it, part)| it.summary.contains(part)),
            "{findings:#?}"
        );
        ensure!(!parts.contains(&DB_IS_DOWN) || findings[0].summary == DB_IS_DOWN, "{findings:#?}");
        Ok(())
    })
}
