//! Compose applications with several networks, beside each other, on a manager and on a worker.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, eventually};

use super::quick_start::{wait_for_network, write};
use crate::steps::TIMEOUT;

/// Its server answers with its project and host. It stops listening at the signal to stop, and ends a second later.
const FILE: &str = r#"
services:
  web:
    image: busybox
    command: >
      sh -c 'mkdir /www; echo $COMPOSE_PROJECT_NAME@$HOST >/www/index.html; trap "killall httpd; sleep 1; exit" TERM;
      httpd -h /www; while :; do sleep 100 & wait; done'
    networks: [front, back]
    labels: {overlay.service: "${SERVICE-web}", overlay.publish: "${PORTS-8080:80,8443:443}"}
networks:
  front: {external: true, name: "${FRONT-front}"}
  back: {external: true, name: "${BACK-back}"}
"#;

struct Stage<'a> {
    manager: &'a Machine,
    worker: &'a Machine,
    external: &'a ExternalNetwork,
}

#[test]
fn a_container_is_one_backend_and_gets_clients_only_while_it_serves() {
    with_stage(|stage| {
        let Stage { manager, worker, .. } = stage;
        for host in [worker, manager] {
            compose(host, "", "-p shop up -d")?;
        }
        stage.wait_for(8080, &["shop@n1", "shop@n2"])?;
        stage.expect_listed("web 2/2 *:8080->80/tcp, *:8443->443/tcp")?;

        compose(worker, "", "-p shop run -d --name once web")?;
        worker.run("overlayctl endpoint ls | grep once")?;
        ensure!(!worker.run("overlayctl endpoint inspect front/once")?.contains("declaration"));
        worker.run("docker rm -f once")?;

        compose(worker, "", "-p shop pause")?;
        stage.wait_for(8080, &["shop@n1"])?;
        manager.run("overlayctl service ps web | grep 'the container is paused'")?;
        compose(worker, "", "-p shop unpause; docker kill --signal WINCH shop-web-1")?;
        stage.wait_for(8080, &["shop@n1", "shop@n2"])?;

        std::thread::scope(|scope| {
            let stop = scope.spawn(|| compose(worker, "", "-p shop stop"));
            // The client has one connection at a time, and the server may have it when it is killed.
            let mut cut_off = 0;
            while !stop.is_finished() {
                match stage.answers(8080) {
                    Err(error) if was_accepted(&error) => cut_off += 1,
                    answers => drop(answers?),
                }
            }
            ensure!(cut_off <= 1, "{cut_off} accepted connections ended without a page");
            stop.join().expect("no panic")
        })?;
        ensure!(stage.answers(8080)?.iter().eq(["shop@n1"]));
        compose(worker, "", "-p shop start")?;
        stage.wait_for(8080, &["shop@n1", "shop@n2"])
    });
}

#[test]
fn a_service_follows_the_labels_of_its_own_application() {
    with_stage(|stage| {
        let Stage { manager, worker, .. } = stage;
        const BLOG: &str = "FRONT=front2 BACK=back2 PORTS=9000:80";
        for host in [worker, manager] {
            compose(host, "PORTS=8080:80", "-p shop up -d")?;
        }
        let refused =
            format!("{:#}", compose(worker, BLOG, "-p blog up -d").expect_err("shop has this service"));
        ensure!(refused.contains("of the project shop") && refused.contains("hint: "), "{refused}");
        compose(worker, &format!("{BLOG} SERVICE="), "-p blog up -d")?;
        stage.wait_for(9000, &["blog@n2"])?;
        stage.expect_listed("blog_web 1/1 *:9000->80/tcp")?;

        compose(worker, "PORTS=8081:80", "-p shop up -d")?;
        stage.wait_for(8081, &["shop@n2"])?;
        stage.wait_for(8080, &["shop@n1"])?;
        compose(manager, "", "-p shop down")?;
        stage.expect_listed("web 1/1 *:8081->80/tcp")?;
        compose(worker, "", "-p shop down")?;

        // The port is free, for Docker's own bridge as for the cluster's networks.
        manager.run("docker run -d --name bridged -p 8081:80 nginx")?;
        stage.wait_for(8081, &["Welcome to nginx!"])?;
        let refused = format!(
            "{:#}",
            compose(worker, "PORTS=8081:80", "-p shop up -d").expect_err("the port is in use")
        );
        ensure!(refused.contains("TCP port 8081 is in use"), "{refused}");
        manager.run("docker rm -f bridged; docker run -d --network front -p 8081:80 nginx")?;
        stage.wait_for(8081, &["Welcome to nginx!"])?;
        manager.run("overlayctl service rm web")?;

        // Without its mark, the service is the operator's.
        manager.run("overlayctl service update blog_web --label-rm overlay.follows")?;
        compose(worker, &format!("{BLOG} SERVICE= PORTS=9001:80"), "-p blog up -d")?;
        stage.wait_for(9000, &["blog@n2"])?;
        let status = worker.run("overlayctl status")?;
        ensure!(status.contains("--label-add overlay.follows=labels"), "{status}");
        manager.run("overlayctl service update blog_web --label-add overlay.follows=labels")?;
        stage.wait_for(9001, &["blog@n2"])
    });
}

impl Stage<'_> {
    /// The pages that a client outside gets from a port of the manager. No request may fail.
    fn answers(&self, port: u16) -> Result<BTreeSet<String>> {
        let urls = vec![format!("http://{}:{port}/", self.manager.address()); 30];
        let mut curl = Command::new("curl");
        let pages =
            self.external.client().output(curl.args(["-sSf", "--fail-early", "-m", "5"]).args(urls))?;
        Ok(pages.lines().map(str::to_owned).collect())
    }

    fn wait_for(&self, port: u16, pages: &[&str]) -> Result<()> {
        eventually(&format!("port {port} leads to {pages:?}"), TIMEOUT, || {
            let answers = self.answers(port)?;
            ensure!(answers.iter().eq(pages), "{answers:?}");
            Ok(())
        })
    }

    /// Waits until `service ls` has this line, without the id and the mode.
    fn expect_listed(&self, expected: &str) -> Result<()> {
        eventually(expected, TIMEOUT, || {
            let list = self.manager.run("overlayctl service ls")?;
            let words = |line: &str| {
                line.split_whitespace().skip(1).filter(|word| *word != "vip").collect::<Vec<_>>().join(" ")
            };
            ensure!(list.lines().any(|line| words(line) == expected), "{list}");
            Ok(())
        })
    }
}

/// Whether curl had a connection, and lost it: its codes for a partial page, an empty reply, and a reset.
fn was_accepted(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    [18, 52, 55, 56].iter().any(|code| text.contains(&format!("curl: ({code})")))
}

fn compose(host: &Machine, variables: &str, arguments: &str) -> Result<String> {
    host.run(&format!("cd /root; HOST={} {variables} docker compose {arguments}", host.name()))
}

fn with_stage(test: impl FnOnce(&Stage<'_>) -> Result<()>) {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [manager, worker] = &machines;
        manager.run("for n in '' 2; do overlayctl network create front$n; overlayctl network create back$n --internal; done")?;
        for network in ["front", "back", "front2", "back2"] {
            wait_for_network(&machines, network)?;
        }
        machines.iter().try_for_each(|machine| write(machine, "/root/compose.yaml", FILE))?;
        test(&Stage { manager, worker, external: &external })
    });
}
