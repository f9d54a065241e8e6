//! Images are built and pulled as with Compose, and a rollback needs no sources.

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::Stage;
use crate::steps::TIMEOUT;

/// `db` writes data, so a release that fails must go back to its former image.
const FILE: &str = r#"
services:
  web:
    build: .
    init: true
    command: httpd -f
    volumes: ["./conf:/conf:ro"]
    secrets: [token]
    deploy: {replicas: 2}
  db:
    image: shop-web
    init: true
    command: sh -c 'grep -v broken /version && exec httpd -f'
    volumes: ["./state:/state"]
  extra:
    image: busybox
    init: true
    command: httpd -f
    profiles: [extra]
secrets: {token: {environment: TOKEN}}
"#;

/// Writes the sources of a release.
fn write_release(stage: &Stage, name: &str) -> Result<()> {
    let line =
        format!("echo code-{name} >version; echo conf-{name} >conf; echo 'TOKEN=token-$$-{name}' >.env");
    stage.sh(&line).map(drop)
}

/// Both hosts run the release, whose token has a dollar sign.
fn expect_release(stage: &Stage, name: &str) -> Result<()> {
    for host in &stage.hosts {
        let seen =
            host.run("docker exec $(docker ps -qf name=shop-web) cat /version /conf /run/secrets/token")?;
        ensure!(seen.trim() == format!("code-{name}\nconf-{name}\ntoken-$-{name}"), "not {name}: {seen}");
    }
    Ok(())
}

#[test]
fn a_rollback_brings_back_images_files_and_secrets_without_the_sources() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.write("Dockerfile", "FROM busybox\nCOPY version /version")?;
        write_release(stage, "one")?;
        stage.sh("mkdir state /root/empty; echo seed >state/file")?;
        stage.expect("compose up && docker tag shop-web older", &["is deployed"])?;
        stage.expect("! compose rollback", &["no release of shop before the current one", "hint:"])?;

        write_release(stage, "two")?;
        let before = stage.containers("")?;
        stage.expect("compose build --build-arg UNUSED=1 web", &["Built 1 image"])?;
        ensure!(stage.containers("")? == before);
        stage.expect("compose --profile extra up && compose exec db sh -c 'echo row >>/state/file'", &[])?;
        expect_release(stage, "two")?;
        stage.expect("docker tag older shop-web && compose up", &["may be older", "is up to date"])?;

        // n2 must get the files and the image from n1.
        stage.hosts[1].run(
            "rm -r /var/lib/overlay-compose/shop/releases/files/*
            docker images --format '{{.Repository}}:{{.Tag}}' overlay-compose | xargs docker rmi",
        )?;
        let before = stage.containers("")?;
        stage.expect(
            "compose rollback --dry-run",
            &["Data does not go back", "containers of extra are removed"],
        )?;
        ensure!(stage.containers("")? == before);
        let elsewhere =
            "mv /root/shop /root/away; cd /root/empty; compose -p shop rollback && mv /root/away /root/shop";
        stage.expect(elsewhere, &["n2: copying the release's files from n1", "shop is rolled back"])?;
        expect_release(stage, "one")?;
        ensure!(stage.containers("extra")?.is_empty());
        stage.expect("compose exec db cat /version /state/file", &["code-one\nseed\nrow\n"])?;

        stage.expect("compose rollback", &["shop is rolled back"])?;
        expect_release(stage, "two")?;
        write_release(stage, "broken")?;
        stage.expect("! compose up --build", &["exited with code 1"])?;
        stage.expect("compose exec db cat /version", &["code-two"])?;
        stage.expect("echo : >>compose.yaml; compose -p shop rollback", &["known to have succeeded"])?;
        expect_release(stage, "two")?;

        let mode = stage.hosts[0].run("stat -c %a /var/lib/overlay-compose/shop/releases/history.json")?;
        ensure!(mode.trim() == "600");
        stage.expect("cd /root/empty; compose -p shop down", &[])?;
        for host in &stage.hosts {
            let left = host.run(
                "docker images -q overlay-compose; find /var/lib -path '*/overlay-compose/*/releases'",
            )?;
            ensure!(left.is_empty(), "{left}");
        }
        Ok(())
    });
}

/// `web` does not start if one of its files says "bad".
const EDITED: &str = r#"
services:
  web:
    image: ${IMAGE-busybox}
    init: true
    command: sh -c 'cat /conf/* /run/secrets/token >/seen; ! grep bad /seen && exec httpd -f'
    volumes: ["./conf:/conf"]
    secrets: [token]
    deploy: {placement: {constraints: ["${WHERE:-node.platform.os==linux}"]}}
secrets: {token: {environment: TOKEN}}
"#;

#[test]
fn a_rollback_gives_what_last_worked_wherever_an_up_has_failed() {
    Stage::run(|stage| {
        let expect_seen = |text: &str| {
            stage.expect("echo \"<$(compose exec web cat /seen | xargs)>\"", &[&format!("<{text}>")])
        };
        stage.write("compose.yaml", EDITED)?;
        stage.sh(
            "echo TOKEN=old >.env; mkdir conf; echo one >conf/a; compose up; echo two >conf/a; compose up",
        )?;
        let serving = stage.containers("web")?;
        stage.hosts[0].let_log_in_on(&stage.hosts[1..])?;
        // Only the laptop can know of the last four failures.
        let elsewhere = "ssh n1 overlayctl compose -p shop rollback";
        for (up, rollback) in [
            ("IMAGE=localhost:1/missing compose up --pull always", elsewhere),
            ("WHERE=node.hostname==n9 compose up", elsewhere),
            ("compose up misspelt", elsewhere),
            ("compose up --scale web=", &format!("{elsewhere} --last-good")),
            ("compose up --scale web=", "compose rollback"),
            ("IMAGE= compose up", "compose -p shop rollback"),
            ("compose -H ssh://nobody@n1 up", "compose rollback"),
        ] {
            stage.expect(&format!("{up} || {rollback}"), &["error: ", "shop already runs"])?;
        }
        ensure!(stage.containers("web")? == serving);

        stage.expect(
            "echo bad | tee conf/a conf/added; compose up || compose rollback",
            &["going back to the former web", "shop already runs"],
        )?;
        expect_seen("two old")?;
        stage.sh("echo two >conf/a; rm conf/added; compose move web n2")?;
        stage.expect("compose rollback", &["n2: copying the release's files from n1"])?;
        expect_seen("one old")?;
        stage.expect("compose rollback; TOKEN=new compose up --force-recreate; compose rollback", &[])?;
        expect_seen("two old")?;

        stage.sh("echo three >conf/a; compose up; compose exec web sh -c 'echo row >>/conf/a'")?;
        stage.expect(
            "compose rollback; compose exec web cat /conf/a",
            &["./conf/a is NOT taken back", "three\nrow\n"],
        )
    });
}

/// The registry is on n2's loopback, so n1 depends on copies. It never has the image of `local`.
const PULLED: &str = r#"
services:
  app:
    image: localhost:5000/app
    build: .
    pull_policy: ${POLICY:-missing}
    init: true
    command: httpd -f
  local:
    image: localhost:5000/local
    build: .
    init: true
    command: httpd -f
"#;

const REGISTRY: &str = r#"
    echo '{version: 0.1, storage: {filesystem: {rootdirectory: /root/registry}}, http: {addr: ":5000"}}' >/root/registry.yml
    systemd-run --quiet docker-registry serve /root/registry.yml"#;

/// Puts a version into the registry, under another name than the project's.
fn publish(stage: &Stage, version: &str) -> Result<()> {
    let name = "127.0.0.1:5000/app";
    let line = format!(
        "docker import --change 'ENV VERSION={version}' /tmp/image.tar {name}; docker push {name}; docker rmi {name}"
    );
    stage.hosts[1].run(&line).map(drop)
}

#[test]
fn an_image_is_pulled_by_its_policy_and_built_if_that_fails() {
    Stage::run(|stage| {
        let expect_version = |service: &str, version: &str| {
            stage.expect(&format!("compose exec {service} env"), &[&format!("VERSION={version}")])
        };
        stage.hosts[1].install_registry()?;
        stage.hosts[1].run(REGISTRY)?;
        eventually("the registry answers", TIMEOUT, || stage.hosts[1].run("curl -sf localhost:5000/v2/"))?;
        stage.write("compose.yaml", PULLED)?;
        stage.write("Dockerfile", "FROM busybox\nENV VERSION=built")?;

        publish(stage, "first")?;
        stage.expect("compose up", &["cannot pull localhost:5000/local"])?;
        expect_version("app", "first")?;
        expect_version("local", "built")?;

        publish(stage, "second")?;
        stage.expect("POLICY=daily compose up", &["is up to date"])?;
        stage.expect("POLICY=every_1s compose up app", &["its image has changed"])?;
        expect_version("app", "second")?;

        publish(stage, "third")?;
        let before = stage.containers("")?;
        stage.expect("! compose pull local", &["cannot pull localhost:5000/local", "compose build"])?;
        stage.expect("compose pull --ignore-pull-failures", &["Pulled 1 image"])?;
        ensure!(stage.containers("")? == before);
        stage.expect("compose up", &["its image has changed"])?;
        expect_version("app", "third")?;

        // That release has its two services from two runs.
        stage.expect("compose rollback && compose up", &["shop is rolled back", "is up to date"])?;
        expect_version("app", "second")
    });
}

/// The containerd store drops an image whose name a build takes, and gives each build from the cache another id.
#[test]
fn a_failed_release_finds_its_former_image_on_the_host_that_builds() {
    const SOURCES: &str = r#"
        mkdir /root/blog; cd /root/blog; printf 'FROM busybox\nCOPY version /version\n' >Dockerfile; echo good >version
        echo 'services: {web: {build: ., container_name: blog, init: true, deploy: {placement: {constraints: [node.hostname!=n2]}},
          command: sh -c "grep good /version && httpd -f"}}' >compose.yaml"#;
    Stage::run(|stage| {
        let host = &stage.hosts[0];
        let compose = |words: &str| host.run(&format!("exec 2>&1; cd /root/blog; {words}"));
        host.run(SOURCES)?;
        compose("overlayctl compose up")?;
        compose("overlayctl compose up --build --force-recreate")?;
        let failed = compose("echo bad >version; ! overlayctl compose up --build")?;
        ensure!(host.run("docker exec blog cat /version")?.trim() == "good", "{failed}");
        Ok(())
    });
}
