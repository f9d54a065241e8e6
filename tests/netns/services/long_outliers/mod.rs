//! What Overlay does about failing backends makes nothing worse. Each lab has a control: what the same clients get from the same
//! backends without it.

mod overload;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::ServiceRow;
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ask_often};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Netns, Node, Topology, eventually};

use super::blips::vip_of;
use super::mesh::{RunningBackend, attach_backend, cluster_with_client};
use crate::diagnosis::doctor::expect_finding;
use crate::steps::TIMEOUT;

const NAMES: [&str; 3] = ["web1", "web2", "web3"];
/// A backend that is an outlier is ejected well within this time.
const TIME_TO_EJECT: Duration = Duration::from_secs(15);

#[test]
fn a_dead_exporter_changes_nothing_for_the_web_servers() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, _, n3] = lab.nodes();
        let (external, backends) = start_service(lab, &[])?;
        let app = lab.attach(n1, "blue", "app", &[])?;
        let vip = vip_of(n1, "web")?;
        let mut exporters = Vec::new();
        for (backend, name) in backends.iter().zip(NAMES) {
            exporters.push(EchoServer::start(&backend.endpoint.netns, name, 9100)?);
        }
        let all_serve_the_web = || {
            expect_servers(&app.netns, (vip, 80), &NAMES)?;
            expect_servers(external.client(), (n1.addr(), 8080), &NAMES)
        };
        eventually("all exporters answer", TIMEOUT, || expect_servers(&app.netns, (vip, 9100), &NAMES))?;
        all_serve_the_web().context("the control")?;

        let scraped: Vec<_> = backends.iter().map(|it| SocketAddr::new(it.endpoint.ip4(), 9100)).collect();
        while_asking(&app.netns, &scraped, || {
            exporters.pop();
            eventually("the virtual address leads past the dead exporter", READY_TIMEOUT, || {
                let listed = n1.ctl(&["service", "ps", "web"])?;
                ensure!(listed.contains("unanswered on port 9100"), "{listed}");
                expect_servers(&app.netns, (vip, 9100), &NAMES[..2])
            })?;
            expect_finding(n1, "clients_unanswered", &[n3], &["web3", "is ejected"])?;
            all_serve_the_web()?;
            exporters.pop();
            keeps_holding(all_serve_the_web)
        })?;

        // Now the checks find the closed port.
        n1.ctl(&["service", "update", "web", "--publish-add", "9100:9100"])?;
        eventually("only the living exporter gets clients", READY_TIMEOUT, || {
            expect_servers(&app.netns, (vip, 9100), &NAMES[..1])?;
            expect_servers(external.client(), (n1.addr(), 9100), &NAMES[..1])
        })?;
        all_serve_the_web()
    });
}

#[test]
fn a_backend_that_fails_on_its_published_port_is_passed_there_and_keeps_its_other_port() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, _, _] = lab.nodes();
        let (external, backends) = start_service(lab, &["--publish", "8081:81"])?;
        let mut servers = Vec::new();
        for (backend, name) in backends.iter().zip(NAMES) {
            servers.push(EchoServer::start(&backend.endpoint.netns, name, 81)?);
        }
        let expect = |port, names: &[&str]| expect_servers(external.client(), (n1.addr(), port), names);
        eventually("all backends serve both ports", TIMEOUT, || expect(8081, &NAMES))?;
        drop_packets(&backends[2], "ip saddr 192.0.2.0/24 tcp dport 80")?;
        while_asking(external.client(), &[SocketAddr::new(n1.addr(), 8080)], || {
            eventually("the port leads past the backend", READY_TIMEOUT, || {
                let listed = n1.ctl(&["service", "ps", "web"])?;
                ensure!(listed.contains("unanswered on port 80"), "{listed}");
                expect(8080, &NAMES[..2])
            })?;
            let [row]: [ServiceRow; 1] = n1.ctl_json(&["service", "ls"])?;
            ensure!((row.backends_active, row.backends) == (2, 3), "{row:?}");
            expect(8081, &NAMES)
        })
    });
}

#[test]
fn a_banned_client_stays_banned_and_the_others_keep_their_backends() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, _, _] = lab.nodes();
        let (_external, backends) = start_service(lab, &["--affinity", "client-ip:600"])?;
        let vip = SocketAddr::new(vip_of(n1, "web")?, 80);
        let clients = (0..7).map(|n| lab.attach(n1, "blue", &format!("client{n}"), &[]));
        let clients = clients.collect::<Result<Vec<_>>>()?;
        let server_of =
            |client: &Netns| client.run(|| Conversation::open(Protocol::Tcp, vip, TIMEOUT)?.ask(b"?"));
        let control = clients.iter().map(|client| server_of(&client.netns)).collect::<Result<Vec<_>>>()?;

        // Of seven clients, three have the same backend.
        let is_shared = |server: &String| control.iter().filter(|other| *other == server).count() >= 3;
        let banned = control.iter().position(is_shared).context("no backend has three clients")?;
        let backend = NAMES.iter().position(|name| *name == control[banned]).context("an unknown server")?;
        drop_packets(&backends[backend], &format!("ip saddr {}", clients[banned].ip4()))?;
        let is_banned = || {
            ensure!(
                clients[banned].netns.run(|| Ok(ask_briefly(vip)))?.is_err(),
                "the banned client is served"
            );
            Ok(())
        };
        while_asking(&clients[banned].netns, &[vip], || {
            keeps_holding(is_banned).context("while no other client asks")?;
            keeps_holding(|| {
                for (n, client) in clients.iter().enumerate().filter(|(n, _)| *n != banned) {
                    ensure!(server_of(&client.netns)? == control[n], "client{n} has lost its backend");
                }
                is_banned()
            })?;
            let node = &lab.all_nodes()[backend];
            expect_finding(n1, "clients_unanswered", &[node], &[NAMES[backend], "is not ejected"]).map(drop)
        })
    });
}

/// Creates the service `web` with the published port 8080, and one backend on each node.
fn start_service(lab: &Lab, options: &[&str]) -> Result<(ExternalNetwork, Vec<RunningBackend>)> {
    let external = cluster_with_client(lab)?;
    let nodes = lab.all_nodes();
    let create = ["service", "create", "web", "--network", "blue", "--publish", "8080:80"];
    nodes[0].ctl(&[&create, options].concat())?;
    let backends = nodes.iter().zip(NAMES).map(|(node, name)| attach_backend(lab, node, "web", name, "1"));
    let backends = backends.collect::<Result<_>>()?;
    wait_until_all_are_active(&nodes[0])?;
    Ok((external, backends))
}

fn wait_until_all_are_active(node: &Node) -> Result<()> {
    eventually("all backends are active", READY_TIMEOUT, || {
        let rows: Vec<ServiceRow> = node.ctl_json(&["service", "ls"])?;
        ensure!(rows.iter().all(|row| row.backends_active == 3), "{rows:?}");
        Ok(())
    })
}

fn drop_packets(backend: &RunningBackend, matching: &str) -> Result<()> {
    let chain = "add chain ip own in { type filter hook input priority 0; }";
    let rules = format!("add table ip own; {chain}; add rule ip own in {matching} drop");
    backend.endpoint.netns.output(Command::new("nft").arg(rules)).map(drop)
}

/// Checks that no connection fails, and that these servers get them.
fn expect_servers(client: &Netns, target: (IpAddr, u16), servers: &[&str]) -> Result<()> {
    let found: BTreeSet<_> = ask_often(client, Protocol::Tcp, target.into(), 60)?.into_keys().collect();
    ensure!(found.iter().eq(servers), "{found:?} instead of {servers:?} at {target:?}");
    Ok(())
}

fn ask_briefly(target: SocketAddr) -> Result<String> {
    Conversation::open(Protocol::Tcp, target, Duration::from_millis(1500))?.ask(b"?")
}

/// Runs `steps` while a client asks each target five times a second, whatever comes of it.
fn while_asking(client: &Netns, targets: &[SocketAddr], steps: impl FnOnce() -> Result<()>) -> Result<()> {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    let keep_asking = || {
        thread::scope(|scope| {
            while !is_over.load(Ordering::Relaxed) {
                for target in targets {
                    scope.spawn(|| drop(ask_briefly(*target)));
                }
                thread::sleep(Duration::from_millis(200));
            }
        });
        Ok(())
    };
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| client.run(keep_asking));
        steps()
    })
}

/// Checks a condition again and again, for longer than an ejection would take.
fn keeps_holding(condition: impl Fn() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < TIME_TO_EJECT {
        condition().with_context(|| format!("after {:?}", start.elapsed()))?;
        thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}
