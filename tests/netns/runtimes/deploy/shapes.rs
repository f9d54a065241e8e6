//! Files as people write them. `SHAPES_WITH` plays their histories with the `overlayctl` of a release, named by its commit, or with
//! `docker` on one host. The test then fails with a list of what differs.

use anyhow::{Result, ensure};
use overlay_harness::{eventually, release};

use super::Stage;
use crate::steps::TIMEOUT;

const SHAPES: &str = include_str!("../../../fixtures/compose-shapes.yaml");

const IMAGES: &str = r#"
    make() { docker import --change 'CMD ["httpd", "-f"]' --change 'STOPSIGNAL KILL' --change "$2" /tmp/app.tar "$1"; }
    mkdir /tmp/libs; echo code >/tmp/libs/index.js; cp /tmp/image.tar /tmp/app.tar; tar -rf /tmp/app.tar -C /tmp libs
    make app:1 'ENV A=1'; make app:2 'ENV A=2'; make tool 'ENV A=3'; make db:17 'VOLUME /old'; make db:18 'VOLUME /new'"#;

/// Prints the running containers of `$project`, which then write a file with the name `$row` to their mounts.
const READ_AND_WRITE: &str = r#"
    docker ps -f label=com.docker.compose.project=$project --format '{{.ID}} {{.Label "com.docker.compose.service"}}' | while read id service; do
        star=
        for path in $(docker inspect -f '{{range .Mounts}}{{if .RW}}{{.Source}} {{end}}{{end}}' $id); do
            [ -d $path ] || continue
            echo row >$path/$row
            [ $(ls $path | grep -c row-) = 1 ] || star='*'
        done
        echo "$service@${HOSTNAME#n}$star"
    done"#;

#[test]
fn files_in_common_shapes_do_on_docker_what_they_do_on_the_model() {
    Stage::run_on_three(|_, stage| {
        let with = std::env::var("SHAPES_WITH").ok();
        let is_plain = with.as_deref() == Some("docker");
        if let Some(commit) = with.filter(|_| !is_plain) {
            stage.laptop.copy(&release(&commit)?.join("overlayctl"), "/usr/local/bin/overlayctl")?;
        }
        stage.sh(IMAGES)?;
        let mut differences = Vec::new();
        for (number, file) in SHAPES.split("---\n").enumerate().skip(1) {
            stage.sh("rm -rf ./*; mkdir keys; touch keys/key")?;
            stage.write("compose.yaml", file)?;
            for (row, (step, expected)) in
                file.lines().filter_map(|line| line.strip_prefix("# $ ")?.split_once(" =>")).enumerate()
            {
                let outcome = play(stage, step, [number, row], is_plain)?;
                println!("{number}: {step} => {outcome}");
                if outcome != expected.trim() {
                    differences.push(format!(
                        "{} `{step}` gives {outcome}",
                        file.lines().next().unwrap_or_default()
                    ));
                }
            }
            for machine in stage.hosts.iter().chain([&stage.laptop]) {
                machine.run("docker ps -aq | xargs -r docker rm -f")?;
            }
            stage.sh("docker network prune -f")?;
        }
        ensure!(differences.is_empty(), "{}", differences.join("\n"));
        Ok(())
    });
}

fn play(stage: &Stage<3>, step: &str, [number, row]: [usize; 2], is_plain: bool) -> Result<String> {
    let (variables, words): (Vec<_>, Vec<_>) = step.split(' ').partition(|word| word.contains('='));
    let project = format!("{}{number}", if step.contains("=other") { "other" } else { "shop" });
    let hosts = if is_plain { std::slice::from_ref(&stage.laptop) } else { &stage.hosts };
    let on_hosts = |line: &str| hosts.iter().map(|host| host.run(line)).collect::<Result<String>>();
    if let ["kill", service] = words[..] {
        on_hosts(&format!("docker ps -qf name={project}-{service} | xargs -r docker kill"))?;
    } else {
        let (program, flag) =
            (if is_plain { "docker" } else { "overlayctl" }, if words[0] == "up" { "-d" } else { "" });
        let output = stage.sh(&format!(
            "{} {program} compose -p {project} {} {flag} </dev/null || echo code $?",
            variables.join(" "),
            words.join(" ")
        ))?;
        if let Some(code) = output.lines().last().filter(|line| line.starts_with("code ")) {
            println!("{output}");
            return Ok(code.replace("code 1", "refused"));
        }
    }
    let described = on_hosts(&format!("project={project} row=row-{row}; {READ_AND_WRITE}"))?;
    let mut described: Vec<_> = described.lines().collect();
    described.sort_unstable();
    Ok(described.join(" "))
}

/// `keygen` is a job that writes a secret. `setup` works until it is told its exit code.
const SETUP: &str = r#"
x-all: &all {image: busybox, init: true}
services:
  keygen: {<<: *all, command: sh -c 'echo generated >/keys/key', volumes: ["./keys:/keys"]}
  setup: &setup {<<: *all, command: "sh -c 'until [ -s /code ]; do sleep 0.2; done; exit $$(cat /code)'", healthcheck: {test: "true", interval: 1s}}
  broken: *setup
  web:
    <<: *all
    command: httpd -f
    secrets: [key]
    depends_on: {keygen: {condition: service_completed_successfully}, setup: {condition: service_started}}
secrets: {key: {file: ./keys/key}}
"#;

#[test]
fn a_job_writes_a_secret_and_only_a_failed_setup_is_an_outage() {
    Stage::run(|stage| {
        stage.write("compose.yaml", SETUP)?;
        stage.expect(
            "mkdir keys; touch keys/key; compose up; compose exec web cat /run/secrets/key",
            &["generated"],
        )?;
        for (service, code) in [("setup", 0), ("broken", 3)] {
            stage.hosts[0].run(&format!(
                "docker exec -d shop-{service}-1 sh -c 'echo {code} >/code'; docker wait shop-{service}-1"
            ))?;
        }
        let findings = eventually("the failure is found", TIMEOUT * 6, || {
            let findings = stage.sh("overlayctl doctor || true")?;
            ensure!(findings.contains("The service broken of the project shop is down"), "{findings}");
            Ok(findings)
        })?;
        ensure!(!findings.contains("service setup"), "{findings}");
        Ok(())
    });
}

/// Gives Docker and the projects one small file system.
const SMALL_DISK: &str = "
    systemctl stop docker.socket docker containerd
    mkdir /small; mount -t tmpfs -o size=100M small /small
    for name in docker containerd overlay-compose; do mkdir -p /small/$name /var/lib/$name; mount --bind /small/$name /var/lib/$name; done
    systemctl start docker";

#[test]
fn a_move_from_a_full_disk_says_how_much_to_free() {
    Stage::run(|stage| {
        stage.hosts[0].run(SMALL_DISK)?;
        stage.write("compose.yaml", "{services: {db: {image: busybox, init: true, command: httpd -f, volumes: ['data:/data']}}, volumes: {data: }}")?;
        stage.sh("compose up; compose exec db sh -c 'echo precious >/data/row'")?;
        stage.hosts[0].run("! cat /dev/zero >/small/filler")?;
        stage.expect("! compose move db n2", &["free 20 MB on n1"])?;
        stage.hosts[0].run("truncate -s -20MB /small/filler")?;
        stage.expect("compose move db n2; compose exec db cat /data/row", &["db runs on n2 now", "precious"])
    });
}
