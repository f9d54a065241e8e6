//! `compose up` finds the data that plain Compose has left, starts nothing without it, and brings edits only where nothing is lost.

use anyhow::{Result, ensure};

use super::Stage;
use crate::runtimes::quick_start::write;

/// `DATA` is the mount of `db`. A proxy of the host needs the port of `streaming`.
const BLOG: &str = r#"
services:
  db: {image: busybox, init: true, command: httpd -f, volumes: ["${DATA:-data}:/data"]}
  streaming: {image: busybox, init: true, command: httpd -f, ports: ["127.0.0.1:4000:80"]}
volumes: {data: }
"#;

/// `backup` is planned before `db`.
const SHOP: &str = r#"
services:
  backup: {image: busybox, init: true, command: httpd -f, volumes: ["./data:/data:ro"]}
  db: {image: busybox, init: true, command: httpd -f, volumes: ["./data:/data"]}
networks: {default: {name: shared, external: true}}
"#;

const EDITED: &str = r#"
services:
  web:
    image: busybox
    init: true
    command: sh -c 'cat /app.conf /conf/* >/seen; exec httpd -f'
    volumes: ["./app.conf:/app.conf", "./conf:/conf", "./state:/state", "./data:/data"]
"#;

#[test]
fn nothing_starts_without_the_data_of_plain_compose() {
    Stage::run(|stage| {
        let [first, second] = &stage.hosts;
        stage.write("compose.yaml", SHOP)?;
        stage.write("blog.yaml", BLOG)?;
        first.run("overlayctl network create shared; mkdir /srv/rows")?;
        second.run("mkdir -p /var/tmp/apps/shop /var/tmp/apps/blog /srv/rows; echo real >/srv/rows/row")?;
        write(second, "/var/tmp/apps/shop/compose.yaml", SHOP)?;
        write(second, "/var/tmp/apps/blog/compose.yaml", BLOG)?;
        second.run(
            "cd /var/tmp/apps/blog; docker compose run --rm db sh -c 'echo real >/data/row'; docker compose up -d streaming
            docker compose down; mkdir data; echo real >data/row
            docker run --rm -v wiki_data:/data busybox sh -c 'echo real >/data/row'",
        )?;
        let plan = |data: &str| format!("DATA={data} compose -p blog -f blog.yaml up --dry-run | tr -s ' '");
        stage.expect(&plan("/srv/rows"), &["db n2 start", "streaming n2 start"])?;
        let up = "up --build --scale streaming=0 --wait-timeout 90";
        let in_other_folder = ["n2 has /var/tmp/apps/blog/data", &format!("{up} --start-empty db")];
        stage.expect(&format!("! DATA=./data compose -p blog -f blog.yaml {up}"), &in_other_folder)?;

        second.run("mv /root/.ssh/authorized_keys /root/keys")?;
        for data in ["data", "/srv/rows", "./data"] {
            let line = format!("! DATA={data} compose -p blog -f blog.yaml up");
            stage.expect(&line, &["n2 is up, but this login cannot use it", "authorized_keys"])?;
        }
        ensure!(
            first
                .run("docker ps -aq; docker volume ls -q; overlayctl network ls | grep blog || true")?
                .is_empty()
        );
        stage.sh("overlayctl node update n2 --availability pause")?;
        stage.expect("! compose -p wiki -f blog.yaml up db", &["its data may be elsewhere: n2"])?;
        stage.expect("compose -p wiki -f blog.yaml up db --start-empty", &["New data begins on n1"])?;
        stage.expect("compose -p wiki -f blog.yaml up db", &["is up to date"])?;
        second.run("mv /root/keys /root/.ssh/authorized_keys")?;
        stage.sh("overlayctl node update n2 --availability active")?;
        stage.expect("compose -p wiki -f blog.yaml up db", &["what is on n2 stays there unused"])?;

        stage.expect(
            "compose -p blog -f blog.yaml up && compose -p blog exec db cat /data/row",
            &["real\n"],
        )?;
        second.run("docker port blog-streaming-1 | grep 127.0.0.1:4000")?;
        second.run("docker rm -f blog-db-1; docker volume rm blog_data")?;
        stage.expect("! compose -p blog -f blog.yaml up", &["n2 has had blog_data, and no longer has it"])?;

        second.run("cd /var/tmp/apps/shop; docker compose up -d; echo real >data/row")?;
        stage.expect("compose up", &["./data is /var/tmp/apps/shop/data on n2"])?;
        stage.expect("compose exec db cat /data/row; compose exec backup cat /data/row", &["real\nreal\n"])
    });
}

#[test]
fn edits_reach_only_the_files_that_no_container_has_written() {
    Stage::run(|stage| {
        stage.write("compose.yaml", EDITED)?;
        stage.sh("mkdir conf state; echo one >app.conf; echo a >conf/a; echo seed >state/file")?;
        stage.expect("compose up", &["begins as a copy of your files"])?;
        stage.sh("compose exec web touch /state/written")?;

        stage.sh("echo two >app.conf; echo A >conf/a; echo b >conf/b; echo mine >state/file; mkdir data; echo mine >data/rows")?;
        let plan =
            ["you have edited ./app.conf, ./conf/a, ./conf/b", "web: it pauses", "your ./data/rows differs"];
        stage.expect("compose up", &plan)?;
        stage.expect(
            "compose exec web sh -c 'cat /seen /state/file; ls /data; echo end'",
            &["two\nA\nb\nmine\nend"],
        )?;
        stage.expect("compose up", &["is up to date", "your ./data/rows differs"])?;

        // A copy of 0.2.0 has no record.
        stage.hosts[0].run("rm -r /var/lib/overlay-compose/shop/copied")?;
        stage.expect("echo three >app.conf; compose up", &["is up to date", "your ./app.conf differs"])?;
        stage.expect("compose exec web cat /app.conf", &["two\n"])?;
        expect_data_to_be_found_where_the_user_cannot_look(stage)
    });
}

/// Only root can enter `/root`, where the laptop has the project.
fn expect_data_to_be_found_where_the_user_cannot_look(stage: &Stage) -> Result<()> {
    stage.laptop.add_account("deploy", &stage.hosts)?;
    for host in &stage.hosts {
        host.run("cp ~/.ssh/authorized_keys ~deploy/.ssh; chmod 700 /root")?;
    }
    stage.write("blog.yaml", BLOG)?;
    let plan = "DATA=./rows compose -p blog -f blog.yaml up --dry-run";
    stage.expect(&format!("export OVERLAY_HOST=ssh://deploy@n1; {plan}"), &["New data begins on n1"])?;
    stage.hosts[1].run("mkdir -p /root/shop/rows; echo real >/root/shop/rows/row")?;
    let plan_of = |user| {
        stage.sh(&format!("export OVERLAY_HOST=ssh://{user}@n1; {plan} 2>&1 | grep -v ^Using || true"))
    };
    let (of_user, of_root) = (plan_of("deploy")?, plan_of("root")?);
    ensure!(of_user == of_root && !of_user.contains("New data begins"), "{of_user}\n{of_root}");
    Ok(())
}
