//! A release opens a port for more clients only once it has succeeded, and an operator's update keeps no port open.

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::outdated::is_shut;
use super::{PATIENCE, Stage, page};
use crate::steps::TIMEOUT;

const FILE: &str = r#"
services:
  web:
    image: busybox
    init: true
    command: sh -c 'test -z "${BROKEN:-}" || exit 1; mkdir -p /www; echo one >/www/index.html; exec httpd -f -h /www'
    ports: ["${PORT:-8080}:80"]
    labels: {overlay.allow-from: "${CLIENTS:-any}"}
    deploy: {mode: global}
"#;

#[test]
fn a_release_widens_the_clients_when_it_has_succeeded_and_closes_its_port_after_an_update() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        let admits = |clients: &str| -> Result<()> {
            stage.expect("overlayctl service inspect shop_web", &[&format!(r#""allow_from": "{clients}""#)])
        };
        stage.sh("CLIENTS=203.0.113.77 compose up")?;
        is_shut(stage, 8080)?;
        stage.sh("! BROKEN=1 CLIENTS=203.0.113.78 compose up")?;
        admits("203.0.113.77/32")?;
        stage.sh("CLIENTS=203.0.113.78 compose up")?;
        admits("203.0.113.78/32")?;
        stage.sh("compose up")?;
        eventually("everybody is served", TIMEOUT, || page(stage, PATIENCE))?;

        stage.sh("overlayctl service update shop_web --prefer nearest --publish-add 9090:80")?;
        stage.expect("PORT=8081 compose up; compose ps", &["*:8081->80/tcp, *:9090->80/tcp"])?;
        eventually("the former port closes", TIMEOUT, || is_shut(stage, 8080))?;
        ensure!(is_shut(stage, 9090).is_err());

        stage.sh("overlayctl service update shop_web --allow-from any")?;
        let before = stage.containers("web")?;
        stage.expect("! CLIENTS=203.0.113.77 compose up", &["allow more than the label"])?;
        ensure!(stage.containers("web")? == before);
        ensure!(stage.sh("compose down >/dev/null 2>&1; overlayctl service ls -q")?.is_empty());
        eventually("all ports close", TIMEOUT, || is_shut(stage, 8081).and(is_shut(stage, 9090)))
    });
}
