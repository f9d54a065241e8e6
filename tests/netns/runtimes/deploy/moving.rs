//! `compose move` brings all kinds of data to another host while clients wait, and never goes back to the old copy.

use anyhow::{Result, ensure};

use super::{Stage, under_load};

/// `db` appends a line at each start, and keeps each kind of data. `backup` shares its volume, and `web` has none.
const FILE: &str = r#"
services:
  db:
    image: busybox
    init: true
    restart: always
    command: sh -c 'echo start >>/data/index.html; exec httpd -f -h /data'
    volumes: ["data:/data", "./state:/state", "/srv/wal:/wal", "./one file:/file", /anonymous]
    ports: ["8080:80"]
    deploy: {placement: {constraints: ["${WHERE:-node.platform.os==linux}"]}}
  backup:
    image: busybox
    init: true
    command: sleep 1000
    healthcheck: {test: "true", interval: 1s}
    volumes: ["data:/data:ro"]
  web: {image: busybox, init: true, command: httpd -f}
volumes:
  data: {labels: {kind: precious}}
"#;

const FILL: &str = r#"compose exec db sh -ec '
    for place in data state wal anonymous; do echo $place >/$place/row; done; echo file >/file
    cd /data; mkdir -m 710 sub; ln row sub/hard; ln -s /nowhere soft; mkfifo pipe; truncate -s 50M sparse
    chown 7:8 . row; chmod 4750 row; touch -d "2001-02-03 04:05:06" row sub'"#;

const LOOK: &str = r#"compose exec db sh -ec '
    cat /data/row /state/row /wal/row /anonymous/row /file
    cd /data; stat -c "%n %F %a %u:%g %h %Y" . row sub sub/hard soft pipe; stat -c "%s %b" sparse'"#;

const VOLUME: &str = "/var/lib/docker/volumes/shop_data/_data";

#[test]
fn data_moves_while_clients_wait_and_the_old_copy_stays_unused() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.sh("echo seed >'one file'; compose up")?;
        stage.sh(FILL)?;
        let before = stage.sh(LOOK)?;
        // The login on n2 may use Docker and the agent, and is not root.
        stage.hosts[1].run(
            "echo deploy:*:1000:$(stat -c %g /run/docker.sock)::/home/deploy:/bin/sh >>/etc/passwd
            mkdir -p /home/deploy; cp -r /root/.ssh /home/deploy; chown -R deploy /home/deploy
            mkdir -p /etc/overlay; echo 'socket_group = \"docker\"' >>/etc/overlay/overlayd.toml
            systemctl restart overlayd",
        )?;
        stage.hosts[1].wait_ready()?;
        stage.sh("overlayctl node update n2 --label-add overlay.ssh=ssh://deploy@n2")?;
        expect_refusals(stage)?;

        under_load(stage, 70, || {
            expect_failure_to_start_the_old_containers(stage)?;
            let told =
                ["db must run on one host with backup", "n2: verifying", "backup and db run on n2 now"];
            stage.expect("WHERE=node.hostname==n2 compose move db n2", &told)
        })?;
        stage.expect("compose move web n2", &["then remove the old ones", "web runs on n2 now"])?;
        let after = stage.sh(LOOK)?;
        ensure!(after == before, "{before}\nhas become\n{after}");
        ensure!(stage.containers("")?.iter().all(|it| it.starts_with("n2 ")));
        ensure!(stage.hosts[1].run("docker volume inspect shop_data")?.contains("precious"));
        ensure!(stage.hosts[0].run(&format!("cat {VOLUME}/row /srv/wal/row"))? == "data\nwal\n");
        stage.expect("compose up; compose move db n2", &["is up to date", "db is on n2 already"])?;
        stage.expect("! WHERE=node.hostname==n1 compose up", &["n1 has only the old copy"])?;

        // The way back deletes the old copy, and is killed before and after the switch.
        stage.sh("compose exec db sh -c 'rm /data/pipe; echo newer >/anonymous/row'")?;
        stage.expect("! compose move db n1", &["n1 still has the old copy", "--replace-old-copy"])?;
        stage.expect(&killed_at("db n1 --replace-old-copy", "n1: copying"), &["The old copy that n1 has"])?;
        stage.expect(&killed_at("db n1", "n1: starting"), &["The incomplete copy that n1 has"])?;
        stage.expect("compose move db n1", &["An earlier run has copied", "backup and db run on n1 now"])?;
        stage.expect("compose exec db sh -c 'cat /anonymous/row; test ! -e /data/pipe'", &["newer"])?;

        stage.sh("compose stop db backup")?;
        stage.expect("compose move db n2 --replace-old-copy", &["leave it stopped"])?;
        stage.expect("compose up; compose exec db cat /anonymous/row", &["n2: shop-db-1 serves", "newer"])?;
        stage.expect("compose down; compose move db n1 --replace-old-copy", &["start nothing"])?;
        let started = ["n1: shop-db-1 serves", "data\nwal\n"];
        stage.expect("compose up db; compose exec db cat /data/row /wal/row", &started)?;
        for host in &stage.hosts {
            let left = host.run("docker ps -aq -f name=overlay-move; docker images -qf dangling=true")?;
            ensure!(left.is_empty(), "{left}");
        }
        Ok(())
    });
}

/// A line that runs a move, and kills it when it reports a step.
fn killed_at(arguments: &str, step: &str) -> String {
    format!(
        ": >log; overlayctl compose move {arguments} >log 2>&1 &
        until grep -q '{step}' log; do kill -0 $! || {{ cat log; exit 1; }}; sleep 0.05; done; kill -9 $!; cat log"
    )
}

fn expect_refusals(stage: &Stage) -> Result<()> {
    stage.expect("! compose move db n9", &["there is no node n9"])?;
    stage.hosts[1].run("mkdir -p /srv/wal; echo theirs >/srv/wal/row")?;
    stage.expect("! compose move db n2", &["n2 has /srv/wal already"])?;
    stage.hosts[1].run("rm -r /srv/wal")?;
    stage.hosts[0].run("docker run -d --name writer --network none -v shop_data:/data busybox sleep 1000")?;
    stage.expect("! compose move db n2", &["the container writer on n1 can write to shop_data"])?;
    stage.hosts[0].run("docker rm -f writer")?;
    stage.expect(
        "compose move db n2 --dry-run",
        &["Copy shop_data (", "There is a pause for backup and db"],
    )?;
    ensure!(stage.hosts[1].run("docker ps -aq; docker volume ls -q; ls /srv")?.is_empty());
    Ok(())
}

/// A program of the host keeps writing to the data, so that no copy can equal it.
fn expect_failure_to_start_the_old_containers(stage: &Stage) -> Result<()> {
    stage.hosts[0]
        .run("systemd-run --quiet --unit writer sh -c 'while sleep 0.02; do echo >>/srv/wal/log; done'")?;
    stage.expect("! compose move db n2", &["shop-db-1 serves again", "nothing has moved"])?;
    stage.hosts[0].run("systemctl stop writer")?;
    ensure!(
        stage.hosts[0].run("docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' shop-db-1")? == "always\n"
    );
    ensure!(stage.hosts[1].run(&format!("docker ps -aq; ls -A {VOLUME}"))?.is_empty());
    Ok(())
}
