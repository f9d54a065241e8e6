//! The life of a project on one set of machines: `up`, a rolling update, `rollback`, a slow start, `move`, a spare and `down`.

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::{PATIENCE, page, under_load};
use crate::steps::TIMEOUT;

type Stage = super::Stage<3>;

/// `db` appends its file `release` to its data at each start, and takes a second before it listens. With `START`, it does more in
/// that time. `web` answers each request with its version and what `db` says, or with an error.
const FILE: &str = r#"
services:
  db:
    image: ${IMAGE:-busybox}
    init: true
    command: sh -c 'cat /release >>/data/index.html; ${START:-}sleep 1; exec httpd -f -h /data'
    volumes: ["data:/data", "./release:/release"]
  web:
    build: .
    init: true
    command: httpd -f -h /app
    depends_on: [db]
    ports: ["8080:80"]
    labels: {overlay.spares: 1}
    deploy: {replicas: 2}
volumes: {data: }
"#;

const DOCKERFILE: &str = "FROM busybox\nCOPY index.cgi /app/cgi-bin/\nCOPY version /";

const PROGRAM: &str = r#"#!/bin/sh
if rows=$(wget -qO- db 2>&1); then printf 'Content-Type: text/plain\r\n\r\n%s %s\n' "$(cat /version)" "$rows"
else echo "$rows" >/proc/1/fd/2; printf 'Status: 502 Bad Gateway\r\n\r\n'; fi
"#;

const MIGRATING: &str = "export START='until [ -e /data/done ]; do echo migrating; sleep 1; done; '";

#[test]
fn a_project_is_updated_rolled_back_moved_and_removed_and_refuses_no_client() {
    Stage::run_on_three(|_, stage| {
        stage.write("compose.yaml", FILE)?;
        stage.write("Dockerfile", DOCKERFILE)?;
        stage.write("index.cgi", PROGRAM)?;
        stage.sh("chmod +x index.cgi; echo one >version; printf a >release")?;
        stage.expect("compose up", &["shop is deployed", "and 1 spare"])?;
        under_load(stage, PATIENCE, || {
            update_and_roll_back(stage)?;
            move_the_data(stage)
        })?;
        start_slowly(stage)?;
        under_load(stage, PATIENCE, || let_the_spare_stand_in(stage))?;
        remove(stage)
    });
}

fn update_and_roll_back(stage: &Stage) -> Result<()> {
    let told = ["you have edited ./release", "without the layers that it has", "replace the spare"];
    stage.expect("echo two >version; printf b >release; compose up --build", &told)?;
    expect_page(stage, "two ab")?;

    // Nothing listens on that port of the host.
    let failing = "IMAGE=localhost:1/missing compose up || compose rollback";
    stage.expect(failing, &["cannot pull", "shop already runs"])?;
    expect_page(stage, "two ab")?;

    stage.expect("compose rollback", &["shop is rolled back"])?;
    expect_page(stage, "one aba")
}

fn move_the_data(stage: &Stage) -> Result<()> {
    stage.expect("printf a >release; compose move db n2", &["db runs on n2 now"])?;
    ensure!(matches!(&stage.containers("db")?[..], [only] if only.starts_with("n2 ")));
    expect_page(stage, "one abaa")
}

fn start_slowly(stage: &Stage) -> Result<()> {
    let late = ["does not listen on TCP port 80", "it goes on running", "code 1"];
    stage.expect(
        &format!("{MIGRATING}; printf c >release; compose up db --wait-timeout 2 || echo code $?"),
        &late,
    )?;
    let migrating = stage.containers("db")?;
    let resumed = format!(
        "{MIGRATING}; overlayctl compose up db >log 2>&1 &
        until grep -qs 'shop-db-1 | migrating' log; do kill -0 $! || {{ cat log; exit 1; }}; sleep 0.2; done
        compose exec db touch /data/done; wait $!; cat log"
    );
    stage.expect(&resumed, &["shop-db-1 serves"])?;
    ensure!(stage.containers("db")? == migrating, "the migration was interrupted");
    expect_page(stage, "one abaac")
}

fn let_the_spare_stand_in(stage: &Stage) -> Result<()> {
    stage.sh("overlayctl node update n1 --availability drain")?;
    eventually("the spare runs", TIMEOUT * 9, || stage.expect("compose ps", &["stands in for n1"]))?;
    ensure!(stage.hosts[2].run("docker exec shop-web-spare-n3 cat /version")? == "one\n");
    Ok(())
}

fn remove(stage: &Stage) -> Result<()> {
    stage.expect("compose down", &[])?;
    ensure!(stage.containers("")?.is_empty());
    ensure!(stage.hosts[1].run("cat /var/lib/docker/volumes/shop_data/_data/index.html")? == "abaac");
    let left = stage.sh("overlayctl node inspect n1 n2 n3; overlayctl network ls; overlayctl service ls")?;
    ensure!(!["overlay.spare", "shop_default", "shop_web"].iter().any(|it| left.contains(it)), "{left}");
    Ok(())
}

fn expect_page(stage: &Stage, text: &str) -> Result<()> {
    let page = page(stage, PATIENCE)?;
    ensure!(page.trim() == text, "the page says {page:?}, and not {text:?}");
    Ok(())
}
