//! A command that is interrupted or fails leaves the database running, or says what it does not know.

use anyhow::{Result, ensure};

use super::{PATIENCE, Stage, page, under_load};

/// `db` ignores its signal, so a stop takes three seconds. On a host with `/srv/flags/crash`, it writes and exits.
const FILE: &str = r#"
services:
  db:
    image: busybox
    command: sh -c 'if [ -e /flags/crash ]; then echo newer >/data/index.html; exit 1; fi; exec httpd -f -h /data'
    stop_grace_period: 3s
    devices: ["/srv/device:/dev/special"]
    logging: {driver: none}
    volumes: ["data:/data", "/srv/flags:/flags:ro", /anonymous]
    ports: ["8080:80"]
volumes:
  data: {}
"#;

const DEVICE: &str = "rm /srv/device; mknod /srv/device c 1 3";
const STAYED: [&str; 2] = ["shop-db-1 serves again", "still on n1\n"];

#[test]
fn a_move_goes_back_unless_the_target_has_written() {
    Stage::run(|stage| {
        deploy(stage)?;
        stage.sh("compose exec db sh -c 'cd /data; seq 10000 | xargs touch'")?;
        under_load(stage, PATIENCE, || {
            for (step, action, code) in [
                ("n1: stopping", "kill -INT -- -$!", "code 130"),
                ("n2: copying", "kill -INT -- -$!", "code 130"),
                ("n2: copying", "kill -TERM $!", "code 143"),
                ("n2: copying", "kill $(cat /proc/$!/task/*/children)", "code 1\n"),
            ] {
                stage.expect(&disturbed("move db n2", step, action), &[STAYED[0], STAYED[1], code])?;
                expect_nothing_on_n2(stage)?;
            }
            Ok(())
        })?;

        stage.expect("! compose move db n2", &["/srv/device", STAYED[0], STAYED[1]])?;
        expect_nothing_on_n2(stage)?;
        ensure!(page(stage, PATIENCE)? == "row\n");
        stage.expect("compose up", &["is up to date"])?;

        stage.hosts[1].run(&format!("{DEVICE}; touch /srv/flags/crash"))?;
        let told = ["cannot read the container's log", "is not taken back", "db may be stopped"];
        stage.expect("! compose move db n2", &told)?;
        stage.expect("compose move db n1 --replace-old-copy; compose up", &["n1: shop-db-1 serves"])?;
        ensure!(page(stage, PATIENCE)? == "newer\n");
        Ok(())
    });
}

#[test]
fn up_tells_what_it_has_not_achieved() {
    Stage::run(|stage| {
        deploy(stage)?;
        let during_the_pause =
            |action: &str| disturbed("up --force-recreate", "stopping and replacing", action);
        // The connection gets its answer when the hold has lapsed.
        let stall =
            format!("kill -STOP $!; (: </dev/tcp/{}/8080) || true; kill -CONT $!", stage.hosts[0].address());
        stage.expect(&during_the_pause(&stall), &["may have failed: they stopped waiting", "code 0"])?;
        let under_nohup = format!("trap '' HUP; {}", during_the_pause("kill -HUP $!"));
        stage.expect(&under_nohup, &["have waited", "code 0"])?;
        stage.expect(&during_the_pause("kill -INT -- -$!"), &["db may stay stopped", "code 130"])?;
        stage.expect("compose up", &["shop-db-1 serves"])?;

        let define =
            |volume: &str| stage.write("compose.yaml", &FILE.replace("{}", &format!("{{{volume}}}")));
        define("labels: {kind: new}")?;
        stage.expect("compose up", &["warning: n1: Volume \"shop_data\"", "It stays as it is"])?;
        stage.hosts[0].run("mkdir /srv/disk; echo disk >/srv/disk/index.html")?;
        let options = "driver_opts: {type: none, o: bind, device: /srv/disk}";
        define(options)?;
        stage.expect("! compose up", &["shop_data on n1 differs from the file in driver_opts.device"])?;
        ensure!(page(stage, PATIENCE)? == "row\n");
        define(&format!("name: disk, {options}"))?;
        stage.sh("compose up; compose up --force-recreate")?;
        ensure!(page(stage, PATIENCE)? == "disk\n");
        Ok(())
    });
}

/// Only on n1 is `/srv/device` a device.
fn deploy(stage: &Stage) -> Result<()> {
    stage
        .hosts
        .iter()
        .try_for_each(|host| host.run("mkdir /srv/flags; touch /srv/flags/none /srv/device").map(drop))?;
    stage.hosts[0].run(DEVICE)?;
    stage.write("compose.yaml", FILE)?;
    stage.sh("compose up; compose exec db sh -c 'echo row >/data/index.html'").map(drop)
}

/// A line that runs a command in a process group of its own, as a terminal does, and acts when the command reports a step.
fn disturbed(command: &str, step: &str, action: &str) -> String {
    format!(
        ": >log; setsid env --default-signal=INT overlayctl compose {command} >log 2>&1 &
        until grep -q '{step}' log; do kill -0 $! || {{ cat log; exit 1; }}; sleep 0.05; done
        {action} || true; code=0; wait $! || code=$?; cat log; echo code $code"
    )
}

fn expect_nothing_on_n2(stage: &Stage) -> Result<()> {
    let left = stage.hosts[1].run("docker ps -aq; ls -A /var/lib/docker/volumes/shop_data/_data")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}
