//! An edit deploys, is refused, or fails with the former release serving. Plain Compose, on the laptop, is the control.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::{PATIENCE, Stage, page};
use crate::steps::TIMEOUT;

const FLOATING_IP: &str = "198.51.100.50";

/// The release `broken` exits.
const FILE: &str = r#"
services:
  web:
    image: busybox
    init: true
    command: sh -ec 'echo $$RELEASE >/index.html; [ $$RELEASE != broken ]; exec httpd -f'
    environment: {RELEASE: "${RELEASE:-one}"}
    ports: ["${AT:-}8080:80"]
    deploy: {placement: {constraints: ["${WHERE:-node.platform.os==linux}"]}}
"#;

fn page_at(stage: &Stage, address: &str) -> Result<String> {
    let url = format!("http://{address}:8080/");
    stage.external.client().output(Command::new("curl").args(["-sSf", "-m", "20", &url]))
}

#[test]
fn a_port_goes_to_a_floating_ip_or_to_another_node() {
    Stage::run(|stage| {
        let n2 = stage.hosts[1].address().to_string();
        stage.write("compose.yaml", FILE)?;
        stage.sh(&format!("overlayctl address create front {FLOATING_IP}; compose up"))?;
        stage.expect(&format!("! AT={n2}: docker compose up -d"), &["assign requested address"])?;
        stage.expect(&format!("! AT={n2}: WHERE=node.hostname==n1 compose up"), &["overlay.publish"])?;
        ensure!(page(stage, PATIENCE)? == "one\n");

        stage.sh(&format!("AT={FLOATING_IP}: RELEASE=two compose up"))?;
        ensure!(eventually("the floating IP answers", TIMEOUT, || page_at(stage, FLOATING_IP))? == "two\n");
        ensure!(page_at(stage, &n2).is_err(), "the port is still public");
        stage.sh("compose rollback")?;
        ensure!(page(stage, PATIENCE)? == "one\n");

        stage.sh(&format!("AT={n2}: RELEASE=three compose up"))?;
        ensure!(page_at(stage, &n2)? == "three\n");
        Ok(())
    });
}

#[test]
fn a_broken_release_with_the_first_volume_leaves_the_former_one_serving() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.sh("compose up; docker compose up -d")?;
        stage.write("compose.yaml", &format!("{FILE}    volumes: [\"data:/data\"]\nvolumes: {{data: }}"))?;
        stage.sh("! RELEASE=broken docker compose up --exit-code-from web")?;
        stage.expect("! RELEASE=broken compose up", &["the container before it runs again"])?;
        ensure!(page(stage, PATIENCE)? == "one\n");

        // Version 0.6.0 has not kept the file of such a container.
        stage.hosts[0].run("rm -r /var/lib/overlay-compose/shop/revisions")?;
        stage.expect("! RELEASE=broken compose up", &["is taken back", "is rolled back"])?;
        ensure!(page(stage, PATIENCE)? == "one\n");
        stage.expect("compose rollback", &["already runs"])
    });
}

#[test]
fn an_edit_arrives_beside_a_file_that_the_container_has_written() {
    Stage::run(|stage| {
        let file = FILE.replace("exec httpd", "echo row >>/conf/log; exec httpd");
        stage.write("compose.yaml", &format!("{file}    volumes: [\"./conf:/conf\"]"))?;
        stage.sh("mkdir conf; echo ann bob >conf/users; cp -r . /root/plain; compose up")?;
        let edit = "echo ann >conf/users; $compose up -d; echo \"<$($compose exec web cat /conf/users)>\"";
        stage.expect(&format!("cd /root/plain; compose='docker compose'; {edit}"), &["<ann>"])?;
        stage.expect(&format!("compose=compose; {edit}"), &["you have edited ./conf/users", "<ann>"])?;

        stage.sh("compose exec web sh -c 'echo eve >>/conf/users'; echo root >conf/users")?;
        stage.expect("! compose up", &["your edit of ./conf/users cannot go to n1", "hint: "])?;
        stage.sh("compose exec web sh -c 'echo root >/conf/users'; compose up --force-recreate").map(drop)
    });
}

#[test]
fn a_restored_container_has_the_file_from_before_the_edit_that_has_failed() {
    Stage::run(|stage| {
        let file = FILE.replace("'echo", "'RELEASE=$$(cat /conf/release); echo");
        stage.write("compose.yaml", &format!("{file}    volumes: [\"./conf:/conf\"]"))?;
        stage.sh("mkdir conf; echo one >conf/release; compose up; echo broken >conf/release")?;
        stage.expect("! compose up", &["the container before it runs again"])?;
        ensure!(page(stage, PATIENCE)? == "one\n");
        stage.expect("echo two >conf/release; compose up", &["you have edited ./conf/release"])?;
        ensure!(page(stage, PATIENCE)? == "two\n");
        Ok(())
    });
}

#[test]
fn a_new_value_of_a_secret_is_deployed_and_a_restored_container_has_the_former_one() {
    Stage::run(|stage| {
        let file = FILE.replace("'echo", "'RELEASE=$$(cat /run/secrets/token); echo");
        let secret = "    container_name: web\n    secrets: [token]\nsecrets: {token: {environment: TOKEN}}";
        stage.write("compose.yaml", &format!("{file}{secret}"))?;
        stage.expect("TOKEN=one compose up; TOKEN=two compose up", &["its secrets, configs or"])?;
        stage.expect("TOKEN=two compose up", &["is up to date"])?;
        stage.expect("compose up", &["is up to date"])?;
        stage.expect("! TOKEN=broken compose up", &["the container before it runs again"])?;
        ensure!(page(stage, PATIENCE)? == "two\n");
        stage.expect("TOKEN=two compose up", &["is up to date"])?;
        stage.sh("compose rollback")?;
        ensure!(page(stage, PATIENCE)? == "one\n");
        Ok(())
    });
}

#[test]
fn a_former_image_starts_by_itself_only_on_data_that_the_new_one_has_left_alone() {
    const DATABASE: &str = r#"
services:
  db:
    image: ${IMAGE:-busybox}
    restart: always
    command: sh -c 'trap "date >/data/closed; exit" TERM; ${START:-} httpd -f & wait'
    volumes: ["data:/data"]
volumes: {data: }
"#;
    Stage::run(|stage| {
        stage.write("compose.yaml", DATABASE)?;
        stage.sh("docker import --change 'ENV A=2' /tmp/image.tar db:2; compose up")?;
        stage.expect("! IMAGE=db:2 START='exit 1;' compose up", &["the container before it runs again"])?;
        let migrates = "! IMAGE=db:2 START='[ -e /data/new ] || touch /data/new; exit 1;' compose up";
        stage.expect(migrates, &["the new image has written to its data"])?;
        stage.expect("compose rollback; compose exec db ls /data", &["is rolled back", "new\n"])
    });
}

#[test]
fn the_failure_action_takes_the_whole_release_back() {
    const SERVICES: &str = r#"
  check:
    image: busybox
    init: true
    command: sh -ec '[ ${RELEASE:-one} != three ]; exec httpd -f'
    depends_on: [web]
    deploy: {update_config: {failure_action: rollback}, rollback_config: {parallelism: 0}}
"#;
    Stage::run(|stage| {
        stage.write("compose.yaml", &format!("{FILE}{SERVICES}"))?;
        stage.sh("compose up; RELEASE=two compose up")?;
        super::under_load(stage, PATIENCE, || {
            stage.expect("RELEASE=three compose up || echo code $?", &["is rolled back", "code 1\n"])
        })?;
        ensure!(page(stage, PATIENCE)? == "two\n");
        stage.expect("compose rollback", &["already runs"])
    });
}
