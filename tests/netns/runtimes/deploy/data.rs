//! Data stays where it is, and files and images reach the hosts.

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::Stage;
use crate::steps::TIMEOUT;

/// `db` is healthy only after two seconds. `migrate` fails if it starts before that, and `app` if it starts before `migrate` has ended.
const FILE: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: sh -c '${CRASH:-}sleep 2; touch /data/index.html; exec httpd -f -h /data'
    healthcheck: {test: wget -qO- localhost, interval: 1s, start_period: 60s}
    volumes: ["data:/data", "./state:/state", /anonymous]
    ports: ["127.0.0.1:5432:80"]
    deploy: {placement: {constraints: ["${WHERE:-node.role==worker}"]}}
  sidecar:
    image: busybox
    init: true
    network_mode: service:db
    command: sleep 1000
    healthcheck: {test: wget -qO- localhost, interval: 1s, start_period: 60s}
  migrate:
    image: only-here
    command: sh -c 'wget -qO- db && sleep 1'
    depends_on: {db: {condition: service_healthy}}
  app:
    build: .
    init: true
    command: httpd -f
    links: ["db:database"]
    env_file: app.env
    secrets: [key]
    volumes: ["../shared:/shared:ro"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
secrets: {key: {file: ./key}}
"#;

const PREPARE: &str = r#"
    mkdir state ../shared; echo seed >state/file; echo 'PRICE=5$$ a piece' >app.env
    echo secret >key; chown 7:8 key; chmod 440 key; printf '#!/bin/sh\necho ran\n' >../shared/run; chmod 751 ../shared/run
    printf 'FROM busybox\nENV BUILT=yes\n' >Dockerfile
    docker import --change 'ENV ONLY=here' /tmp/image.tar only-here"#;

#[test]
fn data_stays_on_its_host_and_files_and_images_are_copied() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.sh(PREPARE)?;
        stage.hosts[1].run("systemd-run --quiet busybox httpd -f -p 8080")?;
        stage.write("more.yaml", "services: {app: {ports: ['8080:80']}}")?;
        let taken = ["more.yaml: services.app.ports: TCP port 8080 is in use", "on the node n2"];
        stage.expect("! compose -f compose.yaml -f more.yaml up", &taken)?;
        ensure!(stage.containers("")?.is_empty());

        stage.write("more.yaml", "services: {app: {environment: ['A=${UNSET}']}}")?;
        let unset = r#"warning: The "UNSET" variable is not set"#;
        stage.expect("compose -f compose.yaml -f more.yaml up --dry-run", &[unset])?;

        let plan = [
            "data begins on n2: shop_data and ./state",
            "127.0.0.1:5432:80/tcp stays on n2",
            "n1: copying only-here",
        ];
        stage.expect("OVERLAY_HOST=ssh://n1 compose up", &plan)?;
        let inside = r#"compose exec app sh -c 'wget -qO- database && /shared/run; echo $BUILT $PRICE; stat -c "%a %u" /run/secrets/key'"#;
        stage.expect(inside, &["ran\nyes 5$ a piece\n440 7\n"])?;
        let first = stage.containers("")?;
        stage.expect("OVERLAY_HOST=ssh://n2 compose up --build", &["is up to date"])?;
        ensure!(stage.containers("")? == first, "the job has run again, or another container");

        stage.sh(
            "compose exec db sh -c 'for place in data state anonymous; do echo kept >>/$place/file; done'",
        )?;
        let failed = [
            "db: the old container stops before",
            "exited with code 3",
            "  oops",
            "the container before it runs again",
        ];
        stage.expect("! CRASH='echo oops; exit 3; ' compose up", &failed)?;
        stage.expect(
            "compose exec db cat /data/file /state/file /anonymous/file",
            &["kept\nseed\nkept\nkept\n"],
        )?;
        stage.expect("compose up", &["is up to date"])?;

        stage.expect(
            "! WHERE=node.role==manager compose up",
            &["compose.yaml: services.db.", "its data is on n2"],
        )?;
        stage.sh("compose down")?;
        expect_refusal_without_its_host(stage)?;
        stage.sh("WHERE=node.platform.os==linux compose up db")?;
        stage.expect("compose exec db cat /data/file /state/file", &["kept\nseed\nkept\n"])?;
        stage.expect(
            "compose down --volumes",
            &["n2: deleted the volume shop_data", "n2: the data in /var/lib/overlay-compose/shop stays"],
        )
    });
}

fn expect_refusal_without_its_host(stage: &mut Stage) -> Result<()> {
    stage.hosts[1].switch_off();
    eventually("n2 is down", 3 * TIMEOUT, || stage.hosts[0].run("overlayctl node ls | grep Down"))?;
    stage.expect(
        "! WHERE=node.platform.os==linux compose up",
        &["its data is on n2, which does not answer", "node rm --force n2"],
    )?;
    ensure!(stage.hosts[0].run("docker ps -aq; docker volume ls -q")?.is_empty());
    stage.hosts[1].switch_on()?;
    stage.hosts.iter().try_for_each(|host| host.wait_ready())?;
    eventually("n2 is back", TIMEOUT, || stage.hosts[0].run("! overlayctl node ls | grep Down")).map(drop)
}
