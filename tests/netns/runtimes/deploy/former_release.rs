//! A project that the programs of the former release have deployed twice.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{
    ExternalNetwork, LAST_RELEASE, Lab, Machine, System, Topology, Tunnel, binaries, command, eventually,
    release,
};

use super::{PATIENCE, Stage, page, under_load, while_asking};

const FLOATING_IP: &str = "198.51.100.50";

const FILE: &str = r#"
x-server: &server {image: busybox, init: true, restart: always, command: httpd -f}
services:
  web:
    <<: *server
    command: sh -ec 'echo $$RELEASE $$(cat /motd /run/secrets/token) >/index.html; exec httpd -f'
    environment: [RELEASE]
    ports: ["8080:80"]
    volumes: ["./motd:/motd:ro"]
    secrets: [token]
    depends_on: [db]
    deploy: {replicas: 3}
  api:
    <<: *server
    labels: {overlay.spares: 1}
  db:
    <<: *server
    command: sh -ec 'echo row >>/data/rows; exec httpd -f'
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname == n1]}}
volumes: {data: }
secrets: {token: {environment: TOKEN}}
x-overlay-policies:
  db: {for: service=db, in: [service=web port 80, 192.168.1.0/24]}
"#;

/// Collects what a host stores of the project, and what its Docker tells of it.
const COLLECT: &str = "
    mkdir /root/fixture; cd /root/fixture
    systemctl stop overlayd; cp -a /var/lib/overlay state; cp -a /var/lib/overlay-compose/shop .
    docker inspect $(docker ps -aq) >containers.json
    docker image inspect -f '{{json .}}' busybox >image.json
    docker info -f '{\"Architecture\": {{json .Architecture}}, \"ServerVersion\": {{json .ServerVersion}}}' >engine.json
    docker volume ls -q >volumes";

#[test]
fn a_project_of_the_former_release_goes_through_the_upgrade_the_new_level_a_restore_a_power_cut_and_a_rollback()
 {
    with_project(Cluster::Plain, |_, stage| {
        let before = stage.containers("")?;
        equip_laptop(stage)?;
        under_load(stage, PATIENCE, || install(stage, "current.deb --all"))?;
        stage.expect("compose up", &["is up to date"])?;
        stage.write("compose.yaml", &FILE.replace("1.0/24", "1.1/24"))?;
        stage.expect("! compose up", &["or 192.168.1.0/24 for the subnet"])?;
        stage.write("compose.yaml", FILE)?;
        ensure!(stage.containers("")? == before, "a container was replaced");

        stage.expect(
            "overlayctl status; overlayctl cluster update --level 8",
            &["a cluster of level 7", "has level 8"],
        )?;
        stage.expect("/root/former compose up", &["is up to date"])?;
        stage.sh("compose exec db sh -c 'echo precious >>/data/rows; sync'")?;
        let manager = &mut stage.hosts[0];
        manager.run("systemctl stop overlayd; rm -r /var/lib/overlay/*; systemctl start overlayd")?;
        let restored = manager.run(&format!(
            "overlayctl cluster restore /root/before.json --advertise-addr {} 2>&1",
            manager.address()
        ))?;
        ensure!(restored.contains("project shop") && restored.contains("level 8"), "{restored}");
        manager.wait_ready()?;
        manager.switch_off();
        let has_spare = |host: &Machine| host.run("docker ps | grep api-spare").is_ok();
        eventually("the spare stands in", READY_TIMEOUT, || {
            ensure!(stage.hosts[1..].iter().any(has_spare));
            Ok(())
        })?;
        stage.hosts[0].switch_on()?;
        stage.hosts.iter().try_for_each(Machine::wait_ready)?;
        stage.expect(
            "compose rollback; compose exec db cat /data/rows",
            &["shop is rolled back", "precious"],
        )?;
        ensure!(page(stage, PATIENCE)? == "one motd-one token-one\n");
        Ok(())
    });
}

#[test]
fn an_encrypted_cluster_with_dead_workers_is_upgraded_under_load_and_the_former_client_deploys() {
    with_project(Cluster::Encrypted, |lab, stage| {
        let stage = &*stage;
        let url = format!("http://{FLOATING_IP}:8080/");
        let ask = || stage.external.client().output(Command::new("curl").args(["-sSf", "-m", "20", &url]));
        stage.sh(&format!("overlayctl address create front {FLOATING_IP}"))?;
        eventually("the floating IP answers", READY_TIMEOUT, ask)?;
        add_dead_workers(lab, stage)?;
        let before = stage.containers("")?;
        equip_laptop(stage)?;

        while_asking(
            || page(stage, 20).and_then(|_| ask()),
            || {
                for (arguments, level) in [
                    ("current.deb --all", "level8"),
                    ("former.deb --allow-downgrade n2", "level7"),
                    ("current.deb n2", "level8"),
                ] {
                    install(stage, arguments)?;
                    stage.expect("overlayctl node ls | grep -w n2", &[level])?;
                    expect_policy(stage)?;
                }
                // The dead workers still have the former release.
                stage.expect("! overlayctl cluster update --level 8", &["node prune"])?;
                stage.expect(
                    "overlayctl node prune --yes; overlayctl cluster update --level 8",
                    &["has level 8"],
                )?;
                ensure!(stage.containers("")? == before, "a container was replaced");

                stage.write(".env", "RELEASE=three\nTOKEN=token-three\n")?;
                stage.expect("/root/former compose up", &["shop is deployed"])
            },
        )?;
        ensure!(ask()? == "three motd-two token-three\n");
        expect_policy(stage)
    });
}

#[test]
#[ignore = "it writes the fixture of a new release"]
fn write_the_fixture_of_a_project() {
    let file = binaries::workspace().join(format!("tests/fixtures/{LAST_RELEASE}-project.tar.gz"));
    assert!(!file.exists(), "{} belongs to a release, and never changes", file.display());
    with_project(Cluster::Plain, |lab, stage| {
        let folder = lab.folder().join("fixture");
        fs::create_dir(&folder)?;
        for path in ["node-details", "networks", "services", "policies", "cluster/backup"] {
            let get =
                format!("curl -sSf --unix-socket /run/overlay/overlayd.sock http://localhost/v1/{path}");
            let name = path.trim_start_matches("cluster/");
            fs::write(folder.join(format!("{name}.json")), stage.hosts[0].run(&get)?)?;
        }
        for host in &stage.hosts {
            host.run(COLLECT)?;
            command::output(
                Command::new("cp").arg("-a").arg(host.path("/root/fixture")?).arg(folder.join(host.name())),
            )?;
        }
        command::output(Command::new("tar").arg("-czf").arg(&file).arg(".").current_dir(folder)).map(drop)
    });
}

/// Gives the laptop this build's `overlayctl`, the former one as `/root/former`, and both packages.
fn equip_laptop(stage: &Stage<3>) -> Result<()> {
    let former = release(LAST_RELEASE)?;
    stage.laptop.become_laptop_for(&stage.hosts)?;
    stage.laptop.copy(&former.join("overlayctl"), "/root/former")?;
    stage.laptop.copy(&former.join("overlayd.deb"), "/root/former.deb")?;
    stage.laptop.copy(&binaries::package()?, "/root/current.deb")
}

/// Runs `node upgrade`. The arguments begin with the package's name.
fn install(stage: &Stage<3>, arguments: &str) -> Result<()> {
    let upgrade = format!("overlayctl node upgrade --yes --package /root/{arguments}");
    stage.expect(&upgrade, &["Upgraded without a new fault"])
}

/// Checks that `web` reaches the database, and `api` does not.
fn expect_policy(stage: &Stage<3>) -> Result<()> {
    stage.expect("compose exec web wget -T 10 -qO- db/data/rows", &["row"])?;
    stage.expect("! compose exec api wget -T 1 -qO- db/data/rows", &["timed out"])
}

/// Lets two workers of the former release join and die. They run no containers, so they need no machines.
fn add_dead_workers(lab: &Lab, stage: &Stage<3>) -> Result<()> {
    let token = stage.hosts[0].run("overlayctl cluster join-token -q worker")?;
    let (manager, workers) = (&lab.all_nodes()[0], &lab.all_nodes()[4..]);
    let mut tunnels = workers.iter().map(Tunnel::configure).collect::<Result<Vec<_>>>()?;
    tunnels.iter_mut().try_for_each(Tunnel::start)?;
    for worker in workers {
        worker.install(release(LAST_RELEASE)?.join("overlayd"));
        worker.start()?;
        worker.join_cluster(token.trim(), manager)?;
        worker.wait_ready(READY_TIMEOUT)?;
    }
    for worker in workers {
        lab.disconnect(worker)?;
        worker.kill()?;
    }
    eventually("both workers are down", READY_TIMEOUT, || {
        stage.hosts[0].run("overlayctl node ls | grep -cE ' Down +Active' | grep -x 2")
    })
    .map(drop)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cluster {
    Plain,
    Encrypted,
}

/// A spare needs three hosts. The fourth node is the laptop, and two more are free for workers.
fn with_project(cluster: Cluster, test: impl FnOnce(&Lab, &mut Stage<3>) -> Result<()>) {
    Lab::run(Topology::of(6).without_capture(), |lab| {
        let (former, external) = (release(LAST_RELEASE)?, ExternalNetwork::of(lab)?);
        let [hosts @ .., laptop]: [_; 4] = Machine::boot_all(lab, System::Sid)?;
        let mut stage = Stage { laptop, hosts, external };
        for host in &stage.hosts {
            host.copy(&former.join("overlayd.deb"), "/root/former.deb")?;
            host.run("dpkg --install /root/former.deb")?;
            eventually("the agent answers", READY_TIMEOUT, || host.run("overlayctl status"))?;
        }
        if cluster == Cluster::Encrypted {
            stage.hosts.iter().try_for_each(Machine::provide_wireguard)?;
            Machine::form_cluster_with(&stage.hosts.each_ref(), "--encrypt")?;
        } else {
            Machine::form_cluster(&stage.hosts.each_ref())?;
        }
        stage.laptop.copy(&former.join("overlayctl"), "/usr/local/bin/overlayctl")?;
        stage.laptop.let_log_in_on(&stage.hosts)?;
        stage.laptop.run("mkdir /root/shop")?;
        stage.write("compose.yaml", FILE)?;
        stage.hosts[0].run("overlayctl cluster backup /root/before.json")?;
        for name in ["one", "two"] {
            stage.write("motd", &format!("motd-{name}\n"))?;
            stage.write(".env", &format!("RELEASE={name}\nTOKEN=token-{name}\n"))?;
            stage.expect("compose up", &["shop is deployed"])?;
        }
        test(lab, &mut stage)
    });
}
