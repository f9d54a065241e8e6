//! A service with data stops before its successor starts, and its clients wait meanwhile.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};

use super::Stage;

/// The servers take three seconds to listen, and end at once at their signal. `web` is a backend with two networks. `db` has no
/// port, and a health check. The clients ask by name, and at the addresses that the names had at first. Policies know both
/// ends only by their services.
const FILE: &str = r#"
x-server: &server
  image: busybox
  init: true
  environment: [RELEASE]
  command: sh -c 'echo $$RELEASE >/data/index.html; sleep 3; exec httpd -f -h /data -p 80'
services:
  web:
    <<: *server
    volumes: ["web:/data"]
    ports: ["8080:80"]
    networks: [default, back]
  db:
    <<: *server
    volumes: ["db:/data"]
    networks: [back]
    healthcheck: {test: "wget -qO- http://db", interval: 500ms, start_period: 1m, start_interval: 500ms}
  client:
    image: busybox
    init: true
    networks: [back]
    deploy: {mode: global}
    depends_on: {web: {condition: service_healthy}, db: {condition: service_healthy}}
    healthcheck: {test: "true", interval: 1s}
    command: >
      sh -c 'address() { ping -c1 -W1 $$1 | sed -n "s/^PING.*(\(.*\)):.*/\1/p"; };
      for server in web db $$(address web) $$(address db); do
      while :; do (wget -qO- -T40 http://$$server || echo FAILED $$server) & sleep 1; done & done; wait'
networks:
  back:
volumes:
  web:
  db:
x-overlay-policies:
  db: {for: service=db, in: [{from: service=client, ports: [80]}]}
  client: {for: service=client, out: [{to: service=db}, {to: service=web}]}
"#;

/// `doctor` looks while the services pause.
const UP: &str = ": >log; RELEASE=two overlayctl compose up >log 2>&1 &
    until [ $(grep -c 'stopping and replacing [a-z]*$' log) = 2 ]; do kill -0 $!; sleep 0.2; done
    overlayctl doctor; wait $!; cat log";

#[test]
fn no_client_of_a_service_with_data_is_refused() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.expect("RELEASE=one compose up", &["shop is deployed"])?;
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let client = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    page(stage)?;
                    std::thread::sleep(std::time::Duration::from_millis(200));
                }
                Ok(())
            });
            let waited =
                ["new connections to shop-web-1 have waited", "new connections to shop-db-1 have waited"];
            let worked = stage
                .expect(UP, &waited)
                .and_then(|()| stage.expect("RELEASE=two compose restart web", &waited[..1]));
            is_done.store(true, Ordering::Relaxed);
            worked.and(client.join().unwrap())
        })?;
        ensure!(page(stage)? == "two\ntwo\n");
        let log = stage.sh("compose logs client | cut -d'|' -f2 | sort | uniq -c")?;
        println!("{log}");
        ensure!(log.contains(" one\n") && log.contains(" two\n") && !log.contains("FAILED"), "{log}");
        stage.sh("overlayctl doctor").map(drop)
    });
}

/// Asks both hosts at once.
fn page(stage: &Stage) -> Result<String> {
    let urls = stage.hosts.iter().map(|host| format!("http://{}:8080/", host.address()));
    let flags = ["-sSf", "--fail-early", "--parallel", "--parallel-immediate", "-m", "40"];
    stage.external.client().output(Command::new("curl").args(flags).args(urls))
}
