//! Clients outside and inside lose no request, whatever happens to a deployment.

use anyhow::ensure;
use overlay_harness::eventually;

use super::{Stage, page, under_load};
use crate::steps::TIMEOUT;

/// The servers take three seconds to listen, have no health check, and end at once at their signal. `api` names no port at all.
/// Like nginx, `client` looks its name up only once.
const FILE: &str = r#"
x-server: &server
  image: busybox
  init: true
  command: sh -c 'echo "starting $$HOSTNAME"; sleep 3; exec ${SERVER:-httpd -f -h /www -p} $${PORT:-80}'
  volumes: ["./www:/www:ro"]
services:
  web:
    <<: *server
    ports: ["8080:${PORT:-80}"]
    environment: [PORT]
    deploy: {replicas: 2}
  api: *server
  client:
    image: busybox
    init: true
    depends_on: {api: {condition: service_healthy}}
    healthcheck: {test: "true", interval: 1s}
    command: >
      sh -c 'api=$$(ping -c1 -W1 api | sed -n "s/^PING.*(\(.*\)):.*/\1/p");
      while :; do wget -qO- -T5 http://$$api || echo FAILED; sleep 0.05; done'
"#;

#[test]
fn a_redeployment_loses_no_request() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.sh("mkdir www; echo one >www/index.html")?;
        stage.expect(
            "compose up --dry-run",
            &["web: 8080/tcp is public on all hosts", "shop_default is created"],
        )?;
        ensure!(stage.containers("")?.is_empty() && !stage.sh("overlayctl network ls")?.contains("shop"));
        stage.expect("compose up", &["shop is deployed: 4 containers on 2 hosts"])?;
        let first = stage.containers("")?;
        stage.expect("compose up", &["shop is up to date"])?;
        ensure!(stage.containers("")? == first);

        under_load(stage, 10, || {
            stage.expect(
                "echo two >www/index.html; compose up",
                &["replace shop-web-1", "replace shop-api-1"],
            )?;
            ensure!(page(stage, 10)? == "two\n");

            let good = stage.containers("")?;
            let never = "! SERVER=sleep PORT=88 compose up --wait-timeout 5";
            stage.expect(never, &["does not listen on TCP port 80", "Its last lines:\n  starting"])?;
            ensure!(stage.containers("")? == good);

            // The first run is killed while an old container is drained, and the next one must wait for its lock.
            let killed = "echo three >www/index.html; overlayctl compose up >log 2>&1 &
                until grep -q 'gets no new clients' log; do kill -0 $!; sleep 0.1; done; kill -9 $!";
            stage.sh(killed)?;
            stage.expect("compose up", &["waiting for another command", "shop is deployed"])?;
            ensure!(stage.containers("")?.len() == 4 && page(stage, 10)? == "three\n");
            stage.expect("compose restart web", &["Restarted 2 containers"])
        })?;
        stage.expect("compose logs client | cut -d'|' -f2 | uniq", &[" one\n", " two\n", " three\n"])?;
        ensure!(
            !stage.sh("compose logs client")?.contains("FAILED"),
            "a request between containers has failed"
        );

        // Connections that are open when a port gets another target may be reset, so no client runs meanwhile.
        stage.expect("echo PORT=88 >.env; compose up >/dev/null; overlayctl service ls", &["8080->88"])?;
        ensure!(page(stage, 10)? == "three\n");

        // Each of two runs at once either does all or nothing.
        stage.sh("{ compose up --scale web=1 || true; } & compose up --scale web=4 || true; wait")?;
        ensure!([1, 4].contains(&stage.containers("web")?.len()));
        stage.expect("compose up >/dev/null; compose ps web", &["n1", "n2", "*:8080->88/tcp"])?;
        stage.expect(
            "echo in | compose exec --node n2 web sh -c 'cat; ls /sys/class/net; exit 7' || echo $?",
            &["in\neth0\nlo\n7\n"],
        )?;
        stage.sh("setsid overlayctl compose logs -f --tail 0 web >follow 2>&1 </dev/null & compose up --scale web=3")?;
        eventually("the log follows a new container", TIMEOUT, || {
            stage.sh("grep 'shop-web-.* | starting' follow")
        })?;

        let renamed = "sed -i 's/^  web:/  edge:/' compose.yaml; compose up --remove-orphans";
        stage.expect(renamed, &["edge: it takes 8080/tcp over from web"])?;
        ensure!(stage.containers("web")?.is_empty() && page(stage, 10)? == "three\n");

        stage.expect("compose -p shpo down", &["no project shpo; it has shop"])?;
        stage.expect("cd /; compose -p shop down", &["Removed 4 containers"])?;
        let left = stage.sh("overlayctl network ls; overlayctl service ls; overlayctl node inspect n1 n2; ssh n2 ls -R /var/lib/overlay-compose")?;
        ensure!(stage.containers("")?.is_empty() && !left.contains("shop"), "{left}");
        Ok(())
    });
}
