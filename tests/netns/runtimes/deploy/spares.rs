//! Spares on three hosts. `web` runs on n1, which is the only manager. Its spare is on n2, and clients ask n3.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, eventually};
use serde_json::Value;

use crate::steps::TIMEOUT;

type Stage = super::Stage<3>;

/// The page has the release, a secret of each kind, and a config. The server takes a second to start.
const FILE: &str = r#"
services:
  web:
    image: busybox
    init: true
    restart: always
    command: >
      sh -ec 'mkdir -p /www; echo $$VERSION $$(cat /run/secrets/key /run/secrets/token /motd) >/www/index.html;
      sleep 1; exec httpd -f -h /www'
    environment: {VERSION: $VERSION}
    ports: ["8080:80"]
    secrets: [key, token]
    configs: [motd]
    networks: [default, back]
    labels: {overlay.spares: 1}
    deploy: {placement: {constraints: [node.hostname != n3]}}
networks:
  back: {enable_ipv6: true}
secrets:
  key: {file: ./key}
  token: {environment: TOKEN}
configs:
  motd: {content: "-motd"}
"#;

const SPARE: &str = "shop-web-spare-n2";

fn run(test: impl FnOnce(&Lab, &mut Stage) -> Result<()>) {
    Stage::run_on_three(|lab, stage| {
        stage.write("compose.yaml", FILE)?;
        set_release(stage, "one")?;
        stage.expect(
            "compose up",
            &["create a spare", "shop is deployed: 1 container on 1 host, and 1 spare"],
        )?;
        test(lab, stage)
    });
}

#[test]
fn a_spare_stands_in_after_a_power_cut_of_the_only_manager_and_for_a_reboot() {
    run(|_, stage| {
        let Stage { hosts: [n1, n2, n3], external, .. } = &mut *stage;
        let start = Instant::now();
        n1.switch_off();
        await_page(external, n3.address(), "one")?;
        println!("the spare serves {:.1?} after the power cut", start.elapsed());
        await_finding(n3, "On n2, the spare of web in the project shop stands in for n1")?;

        let started = || n2.run(&format!("docker inspect -f '{{{{.State.StartedAt}}}}' {SPARE}"));
        let before = started()?;
        without_loss(external, n3.address(), || {
            n2.run("systemctl restart overlayd")?;
            n1.switch_on()?;
            await_spare(n2, "exited")
        })?;
        ensure!(started()? == before, "the spare has started again");

        without_loss(external, n3.address(), || {
            n1.shut_down_for_reboot()?;
            await_spare(n2, "running")?;
            n1.switch_on()?;
            await_spare(n2, "exited")
        })?;

        without_loss(&stage.external, stage.hosts[2].address(), || {
            stage.sh("overlayctl node update n1 --availability drain")?;
            stage.expect("compose ps", &["stands in for n1"])?;
            // The regular container takes the spare's place, and no host is left for another spare.
            stage.expect("compose up", &["(it is a spare)", "it gets no spare"])
        })?;
        ensure!(rows(stage)? == ["n2 false running false"], "{:?}", rows(stage));
        eventually("doctor names the service", TIMEOUT * 6, || {
            stage.expect("overlayctl doctor", &["would not survive their host: shop/web on n2"])
        })
    });
}

#[test]
fn spares_follow_the_commands_of_compose() {
    run(|lab, stage| {
        ensure!(rows(stage)? == ["n1 false running true", "n2 true created null"], "{:?}", rows(stage));
        stage.expect("compose up", &["keep the spare", "shop is up to date"])?;
        stage.hosts[1].run("docker system prune --force")?;
        await_finding(&stage.hosts[0], "web would not survive its host n1")?;
        stage.expect("compose up", &["create a spare"])?;

        set_release(stage, "two")?;
        stage.expect("compose up", &["replace the spare"])?;
        stage.expect("compose rollback", &["replace the spare"])?;
        await_spare(&stage.hosts[1], "created")?;

        // The service runs twice while its host is cut off.
        let (nodes, n3) = (lab.all_nodes(), stage.hosts[2].address().to_owned());
        lab.disconnect(&nodes[0])?;
        await_page(&stage.external, &n3, "one")?;
        lab.reconnect(&nodes[0])?;
        await_spare(&stage.hosts[1], "exited")?;

        // Docker would start a container with `restart: always` that was running at the power cut.
        stage.sh("overlayctl node update n1 --availability drain")?;
        await_spare(&stage.hosts[1], "running")?;
        stage.hosts[1].switch_off();
        stage.sh("overlayctl node update n1 --availability active")?;
        let starts = format!("docker inspect -f '{{{{.HostConfig.RestartPolicy.Name}}}}' {SPARE}");
        stage.hosts[1].switch_on()?;
        stage.hosts[1].wait_ready()?;
        ensure!(stage.hosts[1].run(&starts)?.trim() == "no");
        await_spare(&stage.hosts[1], "exited")?;

        // A drain waits for a spare that can start, and for none of a stopped service.
        stage.expect(
            "compose stop; overlayctl node update n1 --availability drain --wait; overlayctl node inspect n2",
            &["stopped"],
        )?;
        ensure!(rows(stage)? == ["n1 false exited null", "n2 true exited null"], "{:?}", rows(stage));
        stage.sh("overlayctl node update n1 --availability active && compose start")?;
        stage.sh("overlayctl node update n1 --availability drain")?;
        await_spare(&stage.hosts[1], "running")?;
        stage
            .expect("compose ps; compose exec -T --node n2 web cat /motd", &["stands in for n1", "-motd"])?;

        stage.sh("overlayctl node update n1 --availability active")?;
        await_spare(&stage.hosts[1], "exited")?;
        set_release(stage, "one")?;
        stage.expect("compose move web n2", &["creating the spare shop-web-spare-n1"])?;
        ensure!(rows(stage)? == ["n2 false running true", "n1 true created null"], "{:?}", rows(stage));

        let left = stage.sh("compose down >/dev/null && overlayctl node inspect n1 n2 n3")?;
        ensure!(!left.contains("overlay.spare") && stage.containers("")?.is_empty(), "{left}");
        stage.hosts[0].run("! ls /var/lib/overlay-compose/shop").map(drop)
    });
}

#[test]
fn a_spare_stands_in_for_a_dead_docker_only_if_the_container_is_gone() {
    const STOP: &str = "systemctl stop docker.socket docker";
    Stage::run_on_three(|_, stage| {
        let file = FILE.replace("    init:", "    healthcheck: {test: 'wget -qO- 127.0.0.1'}\n    init:");
        let db = "services:\n  db: {image: busybox, init: true, restart: always, command: httpd -f, volumes: [/data]}\n";
        let file = file.replace("services:\n", db);
        stage.write("compose.yaml", &file)?;
        set_release(stage, "one")?;
        stage.expect("compose up", &["2 containers on 1 host, and 1 spare"])?;
        ensure!(rows(stage)?[1] == "n1 false running true", "{:?}", rows(stage));
        stage.write("compose.yaml", &file.replace("    ports:", "    depends_on: [db]\n    ports:"))?;
        stage.expect("compose up", &["keep the spare"])?;
        ensure!(rows(stage)?[1] == "n1 false running false", "{:?}", rows(stage));
        let await_output =
            |line: &str, part: &str| eventually(part, TIMEOUT * 6, || stage.expect(line, &[part]));
        await_output("overlayctl doctor", "shop/db on n1 and shop/web on n1")?;

        let [n1, n2, n3] = &stage.hosts;
        let checks_early = || {
            n2.run("docker inspect -f '{{.Config.Healthcheck.StartInterval}}' $(docker ps -aq -f name=shop-web) | grep -x 500ms")
        };
        checks_early()?;
        let process = n1.run("docker inspect -f '{{.State.Pid}}' shop-web-1")?;
        n1.run(r#"mkdir -p /etc/docker; echo '{"live-restore": true}' >/etc/docker/daemon.json; systemctl reload docker"#)?;
        eventually("live-restore is on", TIMEOUT, || {
            n1.run("docker info -f '{{.LiveRestoreEnabled}}' | grep true")
        })?;
        without_loss(&stage.external, n3.address(), || {
            n1.run(STOP)?;
            await_output("overlayctl -H ssh://root@n2 node ls", "Faulty (docker down)")?;
            let refusal =
                ["its Docker is down, and db and web may still run there", "systemctl restart docker"];
            stage.expect("! compose up --no-deps web", &refusal)?;
            await_spare(n2, "created")
        })?;

        n1.run(&format!("kill -KILL {process}"))?;
        await_spare(n2, "running")?;
        await_page(&stage.external, n3.address(), "one")?;
        n1.run("rm /etc/docker/daemon.json; systemctl restart docker")?;
        await_spare(n2, "exited")?;

        let start = Instant::now();
        n1.run(STOP)?;
        await_page(&stage.external, n3.address(), "one")?;
        println!("the spare serves {:.1?} after the stop of Docker", start.elapsed());
        let refusal = stage.sh("! compose up")?;
        stage
            .expect("compose up --no-deps web", &["n1 is left out: its Docker is down", "(it is a spare)"])?;
        ensure!(
            refusal.contains("systemctl restart docker") && !refusal.contains("--start-empty"),
            "{refusal}"
        );
        checks_early().map(drop)
    });
}

/// Prints what Docker Swarm takes for the same container, with three managers. With one that has failed, it starts nothing.
#[test]
#[ignore = "it measures Docker Swarm, and tests nothing of Overlay"]
fn swarm_replaces_a_container_after_a_power_cut() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let [n1, mut n2, n3] = Machine::boot_all(lab, System::Sid)?;
        n1.run(&format!("docker swarm init --advertise-addr {}", n1.address()))?;
        let token = n1.run("docker swarm join-token --quiet manager")?;
        for machine in [&n2, &n3] {
            machine.run(&format!("docker swarm join --token {} {}", token.trim(), n1.address()))?;
        }
        n1.run(
            "docker node update --availability pause n3; docker service create --detach --no-resolve-image --name web --init \
             --constraint node.hostname!=n1 --publish mode=host,published=8080,target=80 busybox \
             sh -c 'mkdir /www; echo one one-token-motd >/www/index.html; sleep 1; exec httpd -f -h /www'",
        )?;
        await_page(&external, n2.address(), "one")?;
        n1.run("docker node update --availability active n3")?;
        let start = Instant::now();
        n2.switch_off();
        await_page(&external, n3.address(), "one")?;
        println!("Swarm's new container serves {:.1?} after the power cut", start.elapsed());
        Ok(())
    });
}

fn set_release(stage: &Stage, version: &str) -> Result<()> {
    stage.write(".env", &format!("VERSION={version}\nTOKEN=-token\n"))?;
    stage.sh(&format!("printf {version} >key")).map(drop)
}

fn page(external: &ExternalNetwork, host: &str, seconds: &str) -> Result<String> {
    external.client().output(Command::new("curl").args([
        "-sSf",
        "-m",
        seconds,
        &format!("http://{host}:8080/"),
    ]))
}

fn await_page(external: &ExternalNetwork, host: &str, version: &str) -> Result<()> {
    let page = eventually("the page comes", TIMEOUT * 6, || page(external, host, "0.5"))?;
    ensure!(page.trim() == format!("{version} {version}-token-motd"), "{page}");
    Ok(())
}

/// A client asks a host without a pause while `work` runs.
fn without_loss(external: &ExternalNetwork, host: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                page(external, host, "20")?;
                std::thread::sleep(Duration::from_millis(50));
            }
            Ok(())
        });
        let worked = work();
        is_done.store(true, Ordering::Relaxed);
        worked.and(client.join().unwrap())
    })
}

fn await_spare(host: &Machine, status: &str) -> Result<()> {
    let line = format!("docker inspect -f '{{{{.State.Status}}}}' {SPARE} | grep -x {status}");
    eventually(&format!("the spare is {status}"), TIMEOUT * 9, || host.run(&line)).map(drop)
}

fn await_finding(host: &Machine, text: &str) -> Result<()> {
    eventually("doctor names the spare", TIMEOUT * 6, || {
        let found = host.run("overlayctl doctor -o json || true")?;
        ensure!(found.contains(text), "{found}");
        Ok(())
    })
}

/// For each row of `compose ps`: the node, whether it is a spare, its state, and whether its service survives its host.
fn rows(stage: &Stage) -> Result<Vec<String>> {
    let rows: Vec<Value> = serde_json::from_str(&stage.sh("compose ps -o json")?)?;
    let words =
        |row: &Value| ["node", "spare", "state", "survives_host"].map(|key| row[key].to_string()).join(" ");
    Ok(rows.iter().map(|row| words(row).replace('"', "")).collect())
}
