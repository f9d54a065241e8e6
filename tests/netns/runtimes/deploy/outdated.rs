//! A host that was off during a deployment comes back with the release before.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{ExternalNetwork, Machine, eventually};
use serde_json::Value;

use super::Stage;
use crate::steps::TIMEOUT;

/// The release of `web` is in its settings, and that of `api` in its image. `api` has no service of the cluster. `client` never
/// changes. The second release lacks the port 8081, and the service of [`MAILER`].
const FILE: &str = r#"
x-everywhere: &everywhere
  image: busybox
  init: true
  restart: always
  command: sh -c 'mkdir -p /www; echo $$VERSION >/www/index.html; exec httpd -f -h /www'
  deploy: {mode: global}
services:
  web:
    <<: *everywhere
    ports: ["8080:80", "$PORT:80"]
    environment: {VERSION: $VERSION}
    labels: {overlay.health-retries: $RETRIES}
  api:
    <<: *everywhere
    image: api
    deploy: {mode: global, endpoint_mode: dnsrr}
  client:
    <<: *everywhere
    command: sleep infinity
"#;

const MAILER: &str = r#"  mailer: {<<: *everywhere, ports: ["2525:80"]}"#;

#[test]
fn a_host_that_was_off_opens_no_port_and_runs_its_release_only_until_a_current_container_serves() {
    Stage::run(|stage| {
        stage.write("compose.yaml", &format!("{FILE}{MAILER}"))?;
        set_release(stage, "one", 4, 8081)?;
        stage.expect("compose up", &["shop is deployed: 8 containers on 2 hosts"])?;
        ensure!(is_shut(stage, 8081).is_err() && is_shut(stage, 2525).is_err());

        stage.hosts[1].switch_off();
        eventually("a deployment leaves n2 out", TIMEOUT * 6, || stage.sh("compose up --dry-run"))?;
        stage.write("compose.yaml", FILE)?;
        set_release(stage, "two", 5, 8082)?;
        stage.expect("compose up --remove-orphans", &["n2 is left out", "shop is deployed"])?;

        stage.hosts[0].run("docker stop $(docker ps -q -f name=shop-web -f name=shop-api)")?;
        stage.hosts[1].switch_on()?;
        stage.hosts[1].wait_ready()?;
        eventually("the outdated containers serve", TIMEOUT * 6, || all_get(stage, "one"))?;
        await_running(&stage.hosts[1], "api client web")?;
        is_shut(stage, 8081).and(is_shut(stage, 2525))?;
        eventually("doctor names both services", TIMEOUT * 3, || {
            let found = stage.hosts[0].run("overlayctl doctor || true")?;
            let is_named =
                |service| found.contains(&format!("On n2, the service {service} of the project shop"));
            ensure!(["web", "api"].map(is_named) == [true; 2] && !is_named("client"), "{found}");
            ensure!(found.contains("`overlayctl compose up`"), "{found}");
            Ok(())
        })?;
        stage.expect("compose ps", &["running (outdated)"])?;
        let service = stage.sh("overlayctl service inspect shop_web")?;
        ensure!(service.contains(r#""overlay.health-retries": "5""#), "the old options are back: {service}");

        stage.hosts[1].switch_off();
        stage.hosts[0].run("docker start $(docker ps -aq -f name=shop-web -f name=shop-api)")?;
        let Stage { hosts: [n1, n2], external, .. } = &mut *stage;
        eventually("the current release serves", TIMEOUT * 6, || {
            ensure!(pages(external, n1)? == BTreeSet::from(["two".to_owned()]));
            Ok(())
        })?;
        let seen = pages_during(external, n1, || {
            n2.switch_on()?;
            n2.wait_ready()?;
            await_running(n2, "client")
        })?;
        ensure!(seen == BTreeSet::from(["two".to_owned()]), "{seen:?}");
        eventually("all clients get the current release", TIMEOUT * 3, || all_get(stage, "two"))?;
        ensure!(outdated(stage)? == ["api n2", "mailer n2", "web n2"]);
        is_shut(stage, 8081)?;

        stage.expect("compose up --remove-orphans", &["shop is deployed: 6 containers on 2 hosts"])?;
        all_get(stage, "two")?;
        ensure!(outdated(stage)?.is_empty());
        let left = stage.sh("overlayctl node inspect n1 n2; overlayctl doctor || true")?;
        ensure!(!left.contains("overlay.current") && !left.contains("outdated"), "{left}");

        let marked = "overlayctl node update n2 --label-add overlay.current.shop.web=r1/amd64/a";
        let left = stage.sh(&format!("{marked}; compose down >/dev/null; overlayctl node inspect n1 n2"))?;
        ensure!(!left.contains("overlay.current"), "{left}");
        Ok(())
    });
}

/// Changes the settings of `web`, and the image of `api`.
fn set_release(stage: &Stage, version: &str, retries: u8, port: u16) -> Result<()> {
    stage.write(".env", &format!("VERSION={version}\nRETRIES={retries}\nPORT={port}\n"))?;
    let commit = format!("docker commit -c 'ENV VERSION={version}' $(docker create busybox true) api");
    stage.hosts[0].run(&commit).map(drop)
}

/// Checks that no host serves a client outside on this port.
pub(super) fn is_shut(stage: &Stage, port: u16) -> Result<()> {
    for host in &stage.hosts {
        let target = (host.address().parse::<std::net::IpAddr>()?, port).into();
        ensure!(is_closed(stage.external.client(), Protocol::Tcp, target)?, "{target} is open");
    }
    Ok(())
}

/// Waits until only the containers of these services run on a host.
fn await_running(host: &Machine, expected: &str) -> Result<()> {
    eventually(&format!("only {expected} runs"), TIMEOUT * 6, || {
        let running =
            host.run(r#"docker ps --format '{{.Label "com.docker.compose.service"}}' | sort | xargs"#)?;
        ensure!(running.trim() == expected, "{running}");
        Ok(())
    })
}

/// The answers to 20 connections to the published port of a host.
fn pages(external: &ExternalNetwork, host: &Machine) -> Result<BTreeSet<String>> {
    let url = format!("http://{}:8080/?[1-20]", host.address());
    let pages =
        external.client().output(Command::new("curl").args(["-sSf", "--fail-early", "-m", "10", &url]))?;
    Ok(pages.lines().map(str::to_owned).collect())
}

/// All answers that a client gets at a host while `work` runs.
fn pages_during<T>(
    external: &ExternalNetwork,
    host: &Machine,
    work: impl FnOnce() -> Result<T>,
) -> Result<BTreeSet<String>> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut seen = BTreeSet::new();
            while !is_done.load(Ordering::Relaxed) {
                seen.extend(pages(external, host)?);
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
            Ok(seen)
        });
        let worked = work();
        is_done.store(true, Ordering::Relaxed);
        worked.and(client.join().unwrap())
    })
}

/// Checks the published port, the virtual address and the names, on both hosts.
fn all_get(stage: &Stage, version: &str) -> Result<()> {
    const ASK: &str = "docker exec $(docker ps -q -f name=shop-client) sh -ec \
        'for name in web tasks.web api tasks.api; do for try in $(seq 10); do wget -qO- -T5 http://$name; done; done'";
    for host in &stage.hosts {
        let mut seen = pages(&stage.external, host)?;
        seen.extend(host.run(ASK)?.lines().map(str::to_owned));
        ensure!(seen == BTreeSet::from([version.to_owned()]), "on {}: {seen:?}", host.name());
    }
    Ok(())
}

/// The service and the node of each container that `compose ps` shows as outdated.
fn outdated(stage: &Stage) -> Result<Vec<String>> {
    let rows: Vec<Value> = serde_json::from_str(&stage.sh("compose ps -o json")?)?;
    let outdated = rows.iter().filter(|row| row["outdated"] == true);
    Ok(outdated.map(|row| format!("{} {}", row["service"], row["node"]).replace('"', "")).collect())
}
