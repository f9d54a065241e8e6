//! `compose down` deletes only what is the project's, and what Compose would delete.

use anyhow::{Result, ensure};

use super::Stage;
use crate::runtimes::quick_start::write;

/// `web` runs on both hosts, so the project is recorded on the host of the other application too.
const FIRST: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: httpd -f
    volumes: ["data:/data", "archive:/archive", "old:/old", "seed:/seed:ro"]
    deploy: {placement: {constraints: [node.role==manager]}}
  cache:
    image: busybox
    init: true
    command: httpd -f
    volumes: [/anonymous]
    deploy: {placement: {constraints: [node.role==manager]}}
  web: {image: busybox, init: true, command: httpd -f, deploy: {mode: global}}
volumes: {data: , archive: , old: , seed: }
"#;

/// Another application, in a folder of the same name, whose volume has the name of one of the project's.
const OTHER: &str = r#"
services:
  wiki: {image: busybox, init: true, command: httpd -f, network_mode: none, volumes: ["data:/data"]}
volumes: {data: }
"#;

/// The file has dropped one volume, and declares another one external.
fn second() -> String {
    FIRST
        .replace(r#" "old:/old","#, "")
        .replace("archive: , old: ,", "archive: {external: true, name: shop_archive},")
}

/// The containers and the volumes of each host. An anonymous volume is called `anonymous`.
fn remains(stage: &Stage) -> Result<Vec<String>> {
    let list = "(docker ps -a --format '{{.Names}}'; docker volume ls -q) | sed -E 's/^[0-9a-f]{64}$/anonymous/' | sort | xargs";
    stage.hosts.iter().map(|host| Ok(host.run(list)?.trim().to_owned())).collect()
}

fn expect_remains(stage: &Stage, expected: [&str; 2]) -> Result<()> {
    let found = remains(stage)?;
    ensure!(found == expected, "the hosts have {found:?}");
    Ok(())
}

#[test]
fn down_keeps_and_names_what_is_not_the_projects() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FIRST)?;
        stage.sh("compose up")?;
        stage.hosts[1].run("mkdir /root/shop")?;
        write(&stage.hosts[1], "/root/shop/compose.yaml", OTHER)?;
        stage.hosts[1].run("cd /root/shop; docker compose up --detach")?;
        let wiki = stage.containers("wiki")?;
        stage.expect("compose up --remove-orphans", &["n2 also has shop-wiki-1"])?;
        stage.expect("compose restart", &["Restarted 4 containers"])?;

        stage.write("compose.yaml", &second())?;
        let before = remains(stage)?;
        let plan = [
            "n1 container shop-db-1 remove",
            "n1 volume shop_data delete",
            "n1 volume shop_seed delete",
            "n1 volume shop_archive keep: the file declares it external",
            "n1 volume shop_old keep: no active service of the file has it",
            "n2 container shop-wiki-1 keep",
            "n2 volume shop_data keep",
            "cluster network shop_default remove",
        ];
        stage.expect("compose down --volumes --dry-run | tr -s ' '", &plan)?;
        stage.write("other.yaml", OTHER)?;
        stage.expect("! compose -f other.yaml down --volumes", &["none of the services of shop"])?;
        ensure!(remains(stage)? == before, "the dry run or the other file has changed something");

        stage.expect(
            "compose down --volumes",
            &["n1: deleted the volume shop_data", "Deleted 3 volumes, and kept the 3"],
        )?;
        expect_remains(stage, ["shop_archive shop_old", "shop-wiki-1 shop_data"])?;
        ensure!(stage.containers("wiki")? == wiki, "the other application was started again");
        Ok(())
    });
}

#[test]
fn down_without_the_file_deletes_only_what_up_has_recorded() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FIRST)?;
        stage.sh("compose up")?;
        stage.write("compose.yaml", &second())?;
        stage.sh("compose up")?;
        stage.hosts[0].run("docker create --name backup --network none -v shop_seed:/seed busybox true")?;
        let in_use = ["cannot delete the volume shop_seed: it is in use by backup"];
        stage.expect("cd /; ! compose -p shop down --volumes", &in_use)?;
        expect_remains(stage, ["backup shop_archive shop_old shop_seed", ""])?;
        stage.hosts[0].run("docker rm backup")?;

        // The label as 0.2.0 writes it does not say which volumes are external.
        stage.sh(r#"compose up db; compose down
            overlayctl node update n1 --label-add 'overlay.compose.shop={"data":{"db":["shop_archive","shop_data"]}}'"#)?;
        stage.expect("cd /; compose -p shop down --volumes", &["without the file, it is unknown"])?;
        stage.write("broken.yaml", "services: [")?;
        stage.expect("compose -p shop -f broken.yaml down --volumes", &["warning: Compose cannot read"])?;
        expect_remains(stage, ["shop_archive shop_data shop_old shop_seed", ""])?;
        stage.sh("compose -p shop down --volumes")?;
        expect_remains(stage, ["shop_archive shop_old shop_seed", ""])
    });
}
