//! A container that is late goes only if it is known to write nothing.

use anyhow::ensure;

use super::{PATIENCE, Stage, page, under_load};

/// `app` and `idle` have no data, and depend on nothing. The health check of `db` would first run when the hold is over.
const FILE: &str = r#"
x-server: &server {image: busybox, init: true}
services:
  db:
    <<: *server
    command: sh -c '${DB:-}touch /data/index.html; exec httpd -f -h /data'
    healthcheck: {test: wget -qO- localhost, interval: "${INTERVAL:-120s}", retries: 1}
    volumes: ["data:/data"]
    ports: ["8080:80"]
  remote:
    <<: *server
    command: nc -ll -p 5432 -e cat
  app:
    <<: *server
    command: sh -c '${APP:-}exec httpd -f'
  idle:
    <<: *server
    command: sh -c '${IDLE:-}exec httpd -f'
volumes: {data: }
"#;

#[test]
fn only_a_container_that_writes_nothing_is_removed_for_being_late() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.sh("INTERVAL=2s compose up")?;
        under_load(stage, PATIENCE, || {
            stage.expect("DB='sleep 1; ' compose up db", &["shop-db-1 serves"])?;
            stage.expect(
                "! DB='exit 3; ' compose up db",
                &["exited with code 3", "the container before it runs again"],
            )
        })?;
        page(stage, 10)?;

        let idle = stage.containers("idle")?;
        let late = "! INTERVAL=1s DB='sleep 999; ' APP='sleep 999 | nc remote 5432; ' IDLE='sleep 999; ' compose up --wait-timeout 8";
        let told =
            [" s, its health check fails", "it goes on running", "the containers before it go on serving"];
        stage.expect(late, &told)?;
        ensure!(stage.containers("idle")? == idle && stage.containers("app")?.len() == 2);
        stage.expect("compose ps db", &["running"])?;

        stage.expect(
            "INTERVAL=2s compose up",
            &["may still be writing data", "shop is deployed: 4 containers"],
        )?;
        ensure!(stage.containers("app")?.len() == 1);
        Ok(())
    });
}
