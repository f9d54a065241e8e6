//! A place with data has one writer, all its users count, and its host remembers it.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Stage;
use crate::runtimes::quick_start::write;

/// `db` exits if another container has the lock of its data.
const SHOP: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: sh -c 'mkdir /data/lock || exit 9; trap "rmdir /data/lock; exit" TERM; httpd -f & wait'
    volumes: ["${DATA:-/srv/data}:/data"]
"#;

const CERTIFICATES: &str = r#"
  web: {image: busybox, init: true, command: httpd -f, volumes: ["./certs:/certs:ro"]}
  certbot: {image: busybox, profiles: [tools], command: sh -c 'echo renewed >/certs/pem', volumes: ["./certs:/certs"]}
"#;

const ANONYMOUS: &str = r#"
services:
  db: {image: "${IMAGE:-db:17}", init: true, command: "${COMMAND:-httpd -f}"}
"#;

/// The first text between backticks in the hint of a refusal.
fn hinted(output: &str) -> Result<&str> {
    println!("{output}");
    output.split_once("hint:").and_then(|(_, hint)| hint.split('`').nth(1)).context("there is no such hint")
}

#[test]
fn a_place_has_one_writer_whatever_its_users_are_called() {
    Stage::run(|stage| {
        stage.write("compose.yaml", &format!("{SHOP}{CERTIFICATES}"))?;
        stage.sh("mkdir certs; echo expired >certs/pem; compose up")?;
        stage.expect("compose run --rm certbot; compose exec web cat /certs/pem", &["renewed"])?;

        stage.sh("sed -i 's/^  db:/  postgres:/' compose.yaml")?;
        stage.expect("! compose up", &["shop-db-1 on n1 can write to /srv/data", "--remove-orphans"])?;
        stage.expect("compose up --remove-orphans", &["it takes /srv/data over from db"])?;
        stage.expect("compose rollback", &["it takes /srv/data over from postgres"])?;
        stage.expect("! compose -p blog up postgres", &["`overlayctl compose -p shop down db`"])?;

        // A project's directory is moved on its host.
        let host = &stage.hosts[0];
        host.let_log_in_on(&stage.hosts[1..])?;
        let up = "DATA=./data overlayctl compose up 2>&1";
        host.run("mkdir -p /root/wiki/data '/srv/my apps'; echo real >/root/wiki/data/row")?;
        write(host, "/root/wiki/compose.yaml", SHOP)?;
        host.run(&format!("cd /root/wiki; {up} --start-empty; mv /root/wiki '/srv/my apps'"))?;
        let there = |line: &str| host.run(&format!("cd '/srv/my apps/wiki'; {line}"));
        ensure!(there(up)?.contains("has had ./data in /root/wiki/data, which is gone"));
        host.run(hinted(&there(&format!("! {up} --force-recreate"))?)?)?;
        there(&format!("{up} --force-recreate"))?;
        stage.expect("compose -p wiki exec db cat /data/row", &["real"])
    });
}

#[test]
fn a_host_remembers_its_old_copy_and_keeps_what_is_written_to_it() {
    Stage::run(|stage| {
        let [first, second] = &stage.hosts;
        stage.write("compose.yaml", SHOP)?;
        stage.sh("compose up; compose exec db sh -c 'echo older >/data/row'")?;
        let backup: Value = serde_json::from_str(&first.run("cat /var/lib/overlay-compose/shop.json")?)?;
        stage.sh("compose move db n2; compose exec db sh -c 'echo newer >/data/row'; compose down")?;
        // A restore gives these labels, unless other nodes still know the newer ones.
        stage.sh(&format!(
            "overlayctl node update n1 --label-add 'overlay.compose.shop={}' --label-add overlay.record.shop={}
            overlayctl node update n2 --label-rm overlay.compose.shop --label-rm overlay.record.shop",
            backup["footprint"], backup["serial"]
        ))?;
        ensure!(!first.run("overlayctl node inspect n1")?.contains("moves"), "the managers know of the move");
        stage.expect("compose up; compose exec db cat /data/row", &["n2: shop-db-1 serves", "newer"])?;
        ensure!(first.run("overlayctl node inspect n1")?.contains("moves"));

        first.run("echo only >/srv/data/dump; touch -d 2001-02-03 /srv/data/dump")?;
        let refusal = stage.sh("! compose move db n1 --replace-old-copy")?;
        ensure!(refusal.contains("./dump"), "{refusal}");
        first.run(hinted(&refusal)?)?;
        stage.expect("compose move db n1; compose exec db cat /data/row", &["newer"])?;
        ensure!(first.run("cat /srv/data.old/dump")? == "only\n");

        stage.expect(
            "overlayctl node update n2 --label-add overlay.compose.shop=cut; compose up",
            &["is up to date"],
        )?;
        second.run("echo cut >/var/lib/overlay-compose/shop.json")?;
        stage.expect(
            "compose ps; ! compose down",
            &["cannot read /var/lib/overlay-compose/shop.json on n2"],
        )?;
        second.run("rm /var/lib/overlay-compose/shop.json")?;
        stage.expect("! compose move db n2", &["n2 still has the old copy"])
    });
}

#[test]
fn an_anonymous_volume_outlives_its_containers() {
    Stage::run(|stage| {
        let keeps = |line: &str, said: &str| {
            stage.expect(&format!("{line} && compose exec db cat /old/row"), &[said, "precious"])
        };
        stage.write("compose.yaml", ANONYMOUS)?;
        stage.sh("docker import --change 'VOLUME /old' /tmp/image.tar db:17
            docker import --change 'VOLUME /new' /tmp/image.tar db:18
            compose up; compose exec db sh -c 'echo precious >/old/row'")?;
        keeps("! IMAGE=db:18 compose up", "its volume is now at /new")?;
        keeps(
            "! IMAGE=db:18 COMMAND=false compose up --start-empty db",
            "the container before it runs again",
        )?;
        let again = "it gets its anonymous volume at /old";
        keeps("IMAGE=db:18 compose up --start-empty db; compose rollback", again)?;
        keeps("compose down; compose up", again)?;
        keeps("compose down; compose move db n2; compose up", "n2: shop-db-1 serves")?;

        let renamed = ANONYMOUS.replace("  db: {", "  postgres: {");
        stage.write("renamed.yaml", &renamed)?;
        let refusal = stage.sh("! compose -f renamed.yaml up --remove-orphans")?;
        let mounting = renamed.replace("init:", "volumes: ['kept:/old'], init:");
        stage.write("renamed.yaml", &format!("{mounting}volumes:\n  {}\n", hinted(&refusal)?))?;
        stage.expect(
            "compose -f renamed.yaml up --remove-orphans; compose exec postgres cat /old/row",
            &["precious"],
        )?;
        keeps("compose rollback", "over from postgres")?;
        stage.expect("compose down --volumes; compose up; compose exec db test ! -e /old/row", &[])
    });
}
