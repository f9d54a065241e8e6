//! One replacement of a service with data, and one that fails.

use anyhow::ensure;

use super::{PATIENCE, Stage, page, under_load};

/// Each release takes a second before it listens. With `START`, it does more in that time.
const FILE: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: sh -c 'echo -n "$$RELEASE" >>/data/index.html; ${START:-}sleep 1; exec httpd -f -h /data'
    environment: [RELEASE]
    volumes: ["data:/data"]
    ports: ["8080:80"]
volumes: {data: }
"#;

const MIGRATING: &str =
    "export RELEASE=c START='until [ -e /data/done ]; do echo migrating; sleep 1; done; '";

#[test]
fn a_replacement_refuses_no_client_and_a_slow_one_is_not_killed() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.expect("RELEASE=a compose up", &["shop is deployed"])?;
        under_load(stage, PATIENCE, || {
            stage.expect("RELEASE=b compose up", &["replace shop-db-1", "shop is deployed"])
        })?;
        ensure!(page(stage, PATIENCE)?.ends_with("ab"));

        let late = ["does not listen on TCP port 80", "migrating", "it goes on running"];
        stage.expect(
            &format!("{MIGRATING}; compose up --wait-timeout 2 || echo code $?"),
            &[&late[..], &["code 1"]].concat(),
        )?;
        let migrating = stage.containers("db")?;
        let resumed = format!(
            "{MIGRATING}; overlayctl compose up >log 2>&1 &
            until grep -q 'shop-db-1 | migrating' log; do kill -0 $! || {{ cat log; exit 1; }}; sleep 0.2; done
            compose exec db touch /data/done; wait $!; cat log"
        );
        stage.expect(&resumed, &["shop-db-1 serves"])?;
        ensure!(stage.containers("db")? == migrating, "the migration was interrupted");
        ensure!(page(stage, PATIENCE)?.ends_with("abc"), "another release has started on the data");
        Ok(())
    });
}
