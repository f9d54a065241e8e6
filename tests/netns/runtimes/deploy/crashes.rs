//! A release that serves and then crashes, and the small things of the command line.

use anyhow::ensure;
use overlay_harness::eventually;

use super::{PATIENCE, Stage, page, under_load};
use crate::steps::TIMEOUT;

/// `web` exits when its container has the file `/crash`, or after `LIFE` seconds.
const FILE: &str = r#"
services:
  web:
    image: busybox
    init: true
    restart: always
    environment: [RELEASE, LIFE]
    command: >
      sh -c 'mkdir -p /www; echo $$RELEASE >/www/index.html; httpd -h /www;
      if [ "$$LIFE" ]; then sleep $$LIFE; else until [ -e /crash ]; do sleep 0.2; done; fi; exit 1'
    ports: ["8080:80"]
    deploy: {replicas: 3, update_config: {delay: "${DELAY:-0s}"}}
"#;

/// The first new container crashes when the second old one is gone.
const HALF_WAY: &str = r#"RELEASE=three DELAY=5s overlayctl compose up >log 2>&1 &
    until [ $(grep -c ' serves$' log) = 2 ] && [ $(grep -c ': removing ' log) = 2 ]; do kill -0 $! || { cat log; exit 1; }; sleep 0.1; done
    set -- $(grep -m1 ' serves$' log | tr -d :); ssh root@$1 docker exec $2 touch /crash
    wait $! || echo code $?; cat log"#;

#[test]
fn a_release_that_crashes_does_not_win() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.expect("RELEASE=one compose up", &["shop is deployed"])?;
        let good = stage.containers("")?;
        let told = ["exited and restarted", "the containers before it go on serving", "code 1"];
        stage.expect("RELEASE=two LIFE=3 compose up || echo code $?", &told)?;
        ensure!(stage.containers("")? == good && page(stage, PATIENCE)? == "one\n");

        stage.expect(HALF_WAY, &["two releases serve", "overlayctl compose rollback", "code 1"])?;
        eventually("doctor finds two releases", TIMEOUT * 6, || {
            stage
                .expect("overlayctl doctor || true", &["The service web of the project shop runs 2 releases"])
        })?;
        stage.expect("compose ls", &["shop   unfinished   3"])?;
        under_load(stage, PATIENCE, || {
            let output = stage.sh("compose rollback")?;
            ensure!(output.contains("shop is rolled back") && !output.contains("not served yet"), "{output}");
            Ok(())
        })?;
        ensure!(stage.containers("")?.len() == 3 && page(stage, PATIENCE)? == "one\n");

        // Containers that crash do not block the release that mends them.
        for host in &stage.hosts {
            host.run("for id in $(docker ps -q); do docker exec $id touch /crash; done")?;
        }
        stage.expect("RELEASE=four compose up", &["shop is deployed"])?;
        ensure!(page(stage, PATIENCE)? == "four\n");
        Ok(())
    });
}

/// A `vpn` with a short `LIFE` goes before, while or after the next `web` joins it. With `monitor`, that is within its turn on any machine.
const JOINED: &str = r#"
services:
  vpn:
    image: busybox
    init: true
    command: sleep ${LIFE:-9999}
    ports: ["8080:80"]
    deploy: {update_config: {monitor: 10s}}
  web:
    image: busybox
    command: sh -c 'mkdir -p /www; echo one >/www/index.html; exec httpd -f -h /www'
    network_mode: service:vpn
    stop_grace_period: 2s
"#;

#[test]
fn a_container_follows_the_one_that_is_restored_while_it_is_replaced() {
    Stage::run(|stage| {
        stage.write("compose.yaml", JOINED)?;
        stage.expect("compose up", &["shop is deployed"])?;
        for life in [2, 4, 6] {
            let told = ["going back to the former vpn", "code 1"];
            stage.expect(&format!("LIFE={life} compose up || echo code $?"), &told)?;
            ensure!(page(stage, PATIENCE)? == "one\n");
        }
        Ok(())
    });
}

/// `web` and `db` ignore their signal, so only `-t` ends them within the hour.
const SHARED: &str = r#"
x-all: &all {image: busybox, command: httpd -f, environment: [RELEASE], stop_grace_period: 1h}
services:
  web: {<<: *all, networks: [default, proxy], deploy: {mode: global}}
  db: {<<: *all, volumes: ["data:/data"], networks: [default, proxy]}
networks: {proxy: {external: true}}
volumes: {data: }
"#;

#[test]
fn projects_are_listed_and_stopped_in_the_given_time() {
    Stage::run(|stage| {
        stage.write("compose.yaml", SHARED)?;
        stage.sh("overlayctl network create proxy; compose -p a-long-name-of-a-blog up")?;
        stage.sh("compose up")?;
        stage.sh("compose logs --since 1d")?;
        stage.expect("RELEASE=two timeout 300 overlayctl compose up -t 1", &["shop is deployed"])?;
        stage.expect(
            "timeout 300 overlayctl compose down -t 1; cd /; compose ls -q",
            &["a-long-name-of-a-blog\nshop\n"],
        )?;
        stage.expect("compose ls -f status=down -o json", &[r#""name": "shop""#, r#""containers": 0"#])?;

        // The global service wants no container in place of that of a node which has gone.
        stage.hosts[1].run("systemctl stop overlayd")?;
        stage.sh("overlayctl node rm --force n2")?;
        let output = stage.sh("compose ls; overlayctl doctor || true")?;
        ensure!(output.contains("deployed   2") && !output.contains("1 of 2 containers"), "{output}");
        Ok(())
    });
}
