//! Hosts that talk, hang or forbid forwarding, and the commands `run`, `cp` and `logs`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use super::Stage;
use crate::steps::TIMEOUT;

const SHOP: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: sh -c 'touch /data/index.html; exec httpd -f -h /data'
    hostname: primary
    environment: ["RELEASE=${RELEASE:-1}"]
    healthcheck: {test: wget -qO- localhost, interval: 1s, start_period: 60s}
    volumes: ["data:/data"]
    ports: ["127.0.0.1:5432:80"]
    networks: {default: {aliases: [sql]}}
    deploy: {placement: {constraints: ["${WHERE:-node.role==worker}"]}}
  web:
    image: busybox
    init: true
    command: httpd -f
    volumes: ["./conf:/conf:ro"]
    deploy: {replicas: 2}
  tool:
    image: busybox
    init: true
    profiles: [tools]
    depends_on: {db: {condition: service_healthy}}
volumes: {data: }
"#;

/// Each shell greets on both outputs, without a newline, and each `docker` warns.
const TALK: &str = r#"
    printf 'printf Welcome; printf Beware >&2\n' >~/.bashrc; mkdir -p ~/.docker; echo '{' >~/.docker/config.json"#;

fn forbid_forwarding(host: &Machine) -> Result<()> {
    host.run("echo 'DisableForwarding yes' >/etc/ssh/sshd_config.d/lab.conf; systemctl restart ssh").map(drop)
}

#[test]
fn run_and_cp_work_on_hosts_that_talk() {
    Stage::run(|stage| {
        stage.write("shop.yaml", SHOP)?;
        stage.sh("mkdir conf; echo first >conf/file")?;
        stage.hosts.iter().try_for_each(|host| host.run(TALK).map(drop))?;
        forbid_forwarding(&stage.hosts[1])?;

        let first =
            "compose run -f shop.yaml --rm -e A=b tool sh -c 'wget -qO- sql && echo $A $(cat); exit 7'";
        stage.expect(
            &format!("echo input | {first} || echo code $?"),
            &["n2: starting", "b input\n", "code 7\n"],
        )?;
        stage.sh("mv shop.yaml compose.yaml; compose up")?;
        let deployed = stage.containers("")?;
        let write = "compose run --rm db sh -c 'echo row$RELEASE >/data/index.html'";
        stage.sh(&format!("RELEASE=2 WHERE=node.platform.os==linux {write}"))?;
        let output = stage.sh("RELEASE=2 compose run --rm tool wget -qO- db 2>/dev/null")?;
        ensure!(output == "row2\n", "{output:?}");
        ensure!(stage.containers("")? == deployed, "run has changed a container, or left one");
        stage.expect(
            "! WHERE=node.platform.os==linux compose run --node n1 db true",
            &["is on n2, and not on n1"],
        )?;

        stage
            .sh("compose run -d --name second db sleep 1000; compose run -d --name reader web sleep 1000")?;
        let names =
            "for name in db sql primary; do nslookup -type=a $name. | grep -c '^Address: [0-9.]*$'; done";
        stage.expect(&format!("compose exec web sh -c \"{}\"", names.replace('$', "\\$")), &["1\n1\n1\n"])?;
        copies_both_ways(stage)?;
        signals_reach_the_container_and_up_keeps_its_files(stage)?;

        stage.sh("compose down")?;
        ensure!(stage.hosts[0].run("docker exec reader cat /conf/file")? == "first\n");
        stage.sh("compose down --remove-orphans")?;
        stage.hosts.iter().try_for_each(|host| {
            ensure!(host.run("docker ps -aq")?.is_empty());
            Ok(())
        })
    });
}

fn copies_both_ways(stage: &Stage) -> Result<()> {
    stage.sh("echo one >one; echo two >two; compose cp one web:/; tar -c two | compose cp --all - web:/")?;
    let read = "docker exec $(docker ps -qf name=shop-web) cat /one /two";
    stage.hosts.iter().try_for_each(|host| {
        ensure!(host.run(read)? == "one\ntwo\n");
        Ok(())
    })?;
    ensure!(stage.hosts[0].run("docker exec reader sh -c 'test ! -e /one && cat /two'")? == "two\n");
    let back =
        "compose cp --index 2 web:/one back; compose cp db:/data/index.html - | tar -xO >row; cat back row";
    stage.expect(back, &["n2: copying shop-web", "one\nrow2\n"])?;
    stage.expect("! compose cp web:/missing .", &["Could not find the file /missing"])
}

/// `up` also shows that a container of `run` does not keep the project's lock.
fn signals_reach_the_container_and_up_keeps_its_files(stage: &Stage) -> Result<()> {
    let script = r#"trap "cat /conf/file; exit 9" TERM; echo ready; while sleep 1; do :; done"#;
    let line = format!(
        "overlayctl compose run --rm --node n2 web sh -c '{script}' >out 2>&1 & pid=$!
        until grep -qs ready out; do kill -0 $pid || {{ cat out; exit 1; }}; sleep 0.2; done
        echo second >conf/file; compose up web; kill $pid; wait $pid || echo code $?; cat out"
    );
    stage.expect(&line, &["code 9\n", "ready\nfirst\n"])?;
    // Ctrl-C reaches the whole process group, and so ends the logins too.
    let line = "set -m; overlayctl compose run --rm --name brief web sh -c 'echo ready; exec sleep 1000' >brief 2>&1 & pid=$!
        until grep -qs ready brief; do kill -0 $pid || { cat brief; exit 1; }; sleep 0.2; done
        kill -INT -- -$pid; wait $pid || echo code $?; cat brief";
    stage.expect(line, &["code 130\n"])?;
    eventually("the container ends", TIMEOUT, || stage.hosts[0].run("! docker inspect brief")).map(drop)
}

/// More containers on each host than sshd allows sessions. They need no network, so that they start quickly.
const CROWD: &str = r#"
    for number in $(seq 12); do
        docker run -d --network none --name crowd-talker-$number -l com.docker.compose.project=crowd \
            -l com.docker.compose.service=talker -l com.docker.compose.oneoff=False busybox sh -c 'echo hello; exec sleep 1000'
    done"#;

#[test]
fn commands_need_few_logins_and_end_although_a_host_hangs() {
    Stage::run(|stage| {
        forbid_forwarding(&stage.hosts[1])?;
        stage.hosts.iter().try_for_each(|host| host.run(CROWD).map(drop))?;
        let follow = "touch out; overlayctl compose logs -f -p crowd >out 2>&1 & pid=$!
            for try in $(seq 300); do [ $(grep -c hello out) != 24 ] || break; sleep 0.2; done; kill $pid; grep -c hello out";
        stage.expect(follow, &["24\n"])?;
        for (host, most) in stage.hosts.iter().zip([1, 3]) {
            let logins: usize =
                host.run("journalctl -u ssh | grep -c 'Accepted publickey'")?.trim().parse()?;
            ensure!(logins <= most, "{logins} logins");
        }

        let result = hosts_hang(stage);
        // The evidence of a failed lab would wait for a stopped Docker.
        stage.hosts[1].run("systemctl kill --kill-whom=main -s CONT docker").and(result)
    });
}

fn hosts_hang(stage: &Stage) -> Result<()> {
    stage.write("compose.yaml", "services: {web: {image: busybox, init: true, command: httpd -f}}")?;
    let [manager, worker] = &stage.hosts;
    worker.run("systemctl kill --kill-whom=main -s STOP docker")?;
    stage.expect(
        "compose up",
        &["n2: waiting for its Docker", "n2 is left out", "has not answered for 10 s"],
    )?;
    let start = Instant::now();
    stage.expect("compose -p crowd logs", &["crowd-talker-12 on n1"])?;
    ensure!(start.elapsed() < Duration::from_secs(40), "{:?}", start.elapsed());
    eventually("no command waits for Docker", TIMEOUT, || worker.run("! pgrep -ax docker"))?;
    worker.run("systemctl kill --kill-whom=main -s CONT docker")?;

    // Quiet work may take longer than any limit, until Docker hangs.
    let freeze = "(sleep 15; ssh n2 systemctl kill --kill-whom=main -s STOP docker) >/dev/null 2>&1 &";
    let exec = "! compose -p crowd exec --node n2 talker sh -c 'sleep 1; echo begun; sleep 1000'";
    stage.expect(&format!("{freeze} {exec}"), &["begun", "n2: its Docker has not answered for 30 s"])?;
    eventually("no command waits for Docker", TIMEOUT, || worker.run("! pgrep -ax docker"))?;
    worker.run("systemctl kill --kill-whom=main -s CONT docker")?;
    ssh_breaks_and_freezes(stage)?;
    eventually("no process stays behind", TIMEOUT, || stage.laptop.run("! pgrep -ax 'ssh|docker'"))?;

    manager.run("systemctl kill --kill-whom=main -s STOP overlayd")?;
    stage.expect("! compose ps", &["overlayd is frozen"])?;
    manager.run("systemctl kill --kill-whom=main -s CONT overlayd; systemctl stop overlayd")?;
    let recovery = ["no manager answers", "overlayctl cluster restore FILE"];
    stage.expect("! compose -H ssh://n2 up", &recovery)?;
    stage.expect("compose -H ssh://n2 -p crowd ps", &["crowd-talker-12"])?;
    stage.expect("compose -H ssh://n2 down --dry-run", &["n1"])
}

fn ssh_breaks_and_freezes(stage: &Stage) -> Result<()> {
    let await_line = r#"await() { for try in $(seq 300); do ! grep -qs "$1" lines || return 0; sleep 0.2; done; cat lines; exit 1; }"#;
    // Each shell on n2 notes the process of sshd that serves its login.
    stage.hosts[1].run("echo 'echo $PPID >>/run/logins' >~/.bashrc")?;
    let signal = |name: &str| {
        format!("ssh n2 'kill -{name} $(sort -u /run/logins | grep -vx $PPID) 2>/dev/null; true'")
    };
    let line = format!(
        "{await_line}; overlayctl compose logs -f -p crowd >lines 2>&1 & pid=$!; await 'talker-12 on n2'; {}
        ssh n2 'docker exec crowd-talker-12 sh -c \"echo again >/proc/1/fd/1\"; rm /run/logins'; await '| again'; kill $pid",
        signal("KILL")
    );
    stage.sh(&line)?;
    let line = format!(
        "{await_line}; overlayctl compose -p crowd exec --node n2 talker sh -c 'echo begun; sleep 1000' >lines 2>&1 & pid=$!
        await begun; {}; wait $pid || echo code $?; cat lines; {}",
        signal("STOP"),
        signal("CONT")
    );
    stage.expect(&line, &["code 1\n", "error: ", "SSH connection"])
}
