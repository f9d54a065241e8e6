//! The policies of a Compose file hold for real containers of Docker.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, ensure};
use overlay_harness::{EchoServer, eventually, fails_with};

use super::Stage;
use crate::steps::TIMEOUT;

/// `guest` tries the database and the outside as its first deed. Its image claims the tag that `admin` has.
const FILE: &str = r#"
x-common: &common
  image: busybox
  init: true
  command: httpd -f -h /etc
  deploy: {placement: {constraints: [node.role==manager]}}
services:
  db:
    <<: *common
    deploy: {placement: {constraints: [node.role==worker]}}
  web: *common
  admin:
    <<: *common
    labels: [overlay.tag.role=admin]
  guest:
    <<: *common
    image: boastful
    depends_on: [db]
    command: >
      sh -c 'for server in "$OUTSIDE 80" "db 80"; do nc -w 1 $$server </dev/null && echo REACHED || echo closed; done;
      exec httpd -f'
"#;

const POLICIES: &str = "
x-overlay-policies:
  closed: {for: network=default, in: [], out: }
  db:
    for: service=db
    in:
      - {from: [service=web, tag.role=admin], ports: [80]}
  clients: {for: all, out: [service=db]}
";

#[test]
fn policies_come_before_the_containers_and_go_after_them() {
    Stage::run(|stage| {
        let _outside = EchoServer::start(stage.external.client(), "outside", 80)?;
        stage.write(".env", &format!("OUTSIDE={}", stage.external.address(false)))?;
        stage.sh(
            "docker commit --change 'LABEL overlay.tag.role=admin' $(docker create busybox true) boastful",
        )?;
        stage.write("compose.yaml", &format!("{FILE}{}", POLICIES.replace("[80]", "[http]")))?;
        stage.expect("! compose up", &["compose.yaml: line ", "x-overlay-policies.db: in: "])?;

        stage.write("compose.yaml", &format!("{FILE}{POLICIES}"))?;
        let plan = ["The policy shop-db is created", "+ for: project=shop,network=shop_default"];
        stage.expect("compose up --dry-run", &plan)?;
        ensure!(stage.sh("overlayctl policy ls --quiet")?.is_empty());
        stage.expect("compose up", &["applying the policy shop-db", "shop is deployed"])?;
        stage.expect("compose up", &["shop is up to date"])?;
        eventually("the guest has tried both", TIMEOUT, || {
            stage.expect("compose logs guest | grep -c closed", &["2"])
        })?;
        expect_clients(stage, [true, true, false])?;
        expect_policy_on_bridge(stage)?;

        // What was seen takes the place of the handwritten policies.
        let suggestion = stage.sh("overlayctl policy suggest project=shop 2>/dev/null | sed 's/^/  /'")?;
        stage.write("compose.yaml", &format!("{FILE}x-overlay-policies:\n{suggestion}"))?;
        stage.expect("compose up", &["applying the policy shop-web", "removed the policy shop-closed"])?;
        expect_clients(stage, [true, true, false])?;

        stage.write(
            "compose.yaml",
            &format!("{FILE}x-overlay-policies: {{db: {{for: service=db, in: [any]}}}}"),
        )?;
        stage.expect("compose up", &["removed the policy shop-web"])?;
        expect_clients(stage, [true; 3])?;
        stage.expect("compose exec guest sh -c \"nc -w 1 $(cut -d= -f2 .env) 80\" </dev/null", &[])?;

        stage.expect("compose down", &["removed the policy shop-db"])?;
        ensure!(stage.sh("overlayctl policy ls --quiet")?.is_empty());
        Ok(())
    });
}

/// Whether `web`, `admin` and `guest` reach the database.
fn expect_clients(stage: &Stage, expected: [bool; 3]) -> Result<()> {
    ["web", "admin", "guest"].into_iter().zip(expected).try_for_each(|(client, reaches)| {
        let (not, seconds, said) = if reaches { ("", 5, "") } else { ("! ", 1, "timed out") };
        stage.expect(&format!("{not}compose exec {client} wget -T {seconds} -qO- db/hostname"), &[said])
    })
}

/// A container has Docker's bridge and Docker's own published ports, beside a network of the cluster.
fn expect_policy_on_bridge(stage: &Stage) -> Result<()> {
    let host = &stage.hosts[0];
    host.run("overlayctl network create --internal back")?;
    eventually("Docker has the network", TIMEOUT, || host.run("docker network inspect back"))?;
    host.run(
        "overlayctl policy create bridged --for tag.role=bridged --in 'outside port 81' --out none --wait
        docker create --name bridged --init --label overlay.tag.role=bridged -p 8080:80 -p 8081:81 busybox \
            sh -c 'httpd -p 80; exec httpd -f -p 81'
        docker network connect back bridged
        docker start bridged",
    )?;
    let address = host.address().parse()?;
    let connect = |port| {
        let server = SocketAddr::new(address, port);
        stage.external.client().run(|| Ok(TcpStream::connect_timeout(&server, TIMEOUT / 4)?))
    };
    eventually("the allowed port is open", TIMEOUT, || connect(8081))?;
    let outside = format!("docker exec bridged nc -w 1 {} 80", stage.external.address(false));
    fails_with(ErrorKind::TimedOut, connect(8080))?;
    let said = host.run(&format!("! {outside} 2>&1"))?;
    ensure!(said.contains("timed out"), "{said}");
    host.run("overlayctl policy rm bridged")?;
    eventually("it is free without the policy", TIMEOUT, || {
        connect(8080)?;
        host.run(&outside)
    })?;
    host.run("docker rm --force bridged").map(drop)
}
