//! Containers find names while their agent restarts, hangs or is dead.

use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::{DnsClient, Dnsmasq};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, LabEndpoint, Node, Topology, binaries, eventually};

use crate::containers::names::run_in;
use crate::steps::{TIMEOUT, create_network};

/// A container on n1, and the names that it must find: of a container on n2, of a service, and of the outside.
struct Asker {
    container: LabEndpoint,
    gateway: SocketAddr,
    names: [(&'static str, IpAddr); 3],
    _resolver: Dnsmasq,
}

impl Asker {
    fn start(lab: &Lab) -> Result<Self> {
        let [n1, n2] = lab.nodes();
        let resolver = Dnsmasq::start(
            n1.netns(),
            ["--listen-address=127.0.0.2", "--host-record=www.example,203.0.113.4"],
        )?;
        std::fs::write(n1.resolv_conf(), "nameserver 127.0.0.2\n")?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let service: serde_json::Value =
            n1.ctl_json(&["service", "create", "web", "--network", "blue", "--health", "tcp://:80"])?;
        let vip = service["vips"][0]["address"].as_str().context("no virtual address")?.parse()?;
        let (container, db) = (lab.attach(n1, "blue", "app", &[])?, lab.attach(n2, "blue", "db", &[])?);
        let gateway = SocketAddr::new(n1.network("blue")?.network.subnets[0].gateway, 53);
        let names = [("db", db.ip4()), ("web", vip), ("www.example", [203, 0, 113, 4].into())];
        let asker = Self { container, gateway, names, _resolver: resolver };
        eventually("the container finds all names", READY_TIMEOUT, || asker.ask(&asker.names))?;
        Ok(asker)
    }

    /// Each query is sent once.
    fn ask(&self, names: &[(&str, IpAddr)]) -> Result<()> {
        let client = DnsClient::new(&self.container.netns, self.gateway, TIMEOUT / 2)?;
        for (name, address) in names {
            let found = client.addresses(name)?;
            ensure!(found.iter().copied().map(IpAddr::from).eq([*address]), "{name} is {found:?}");
        }
        Ok(())
    }

    /// Fails if a query is lost while `events` happen. They can wait for further answers.
    fn loses_nothing(&self, events: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>) -> Result<()> {
        let (is_over, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let asking = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    self.ask(&self.names)?;
                    rounds.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(std::time::Duration::from_millis(5));
                }
                Ok(())
            });
            let happened = events(&|| {
                let goal = rounds.load(Ordering::Relaxed) + 20;
                eventually("the container gets answers", TIMEOUT, || {
                    ensure!(rounds.load(Ordering::Relaxed) >= goal || asking.is_finished());
                    Ok(())
                })
            });
            is_over.store(true, Ordering::Relaxed);
            asking.join().expect("asking does not panic").and(happened)
        })
    }
}

/// Waits until a standby has the node's names, which it shows by answering for a frozen agent.
fn wait_for_standby(node: &Node, asker: &Asker) -> Result<()> {
    eventually("a standby answers", READY_TIMEOUT, || {
        ensure!(node.log().contains("a standby for DNS has the names"), "none has connected");
        node.freeze(true)?;
        let answered = asker.ask(&asker.names);
        node.freeze(false).and(answered)
    })
}

fn wait_for_no_standby(node: &Node) -> Result<()> {
    eventually("the agent's own standby ends by itself", TIMEOUT, || {
        node.standby().is_none().then_some(()).context("it runs")
    })
}

/// Restarts the agent. Queries `go_on` while it is away, and again once it is back.
fn restart(node: &Node, go_on: impl Fn() -> Result<()>) -> Result<()> {
    node.stop()?;
    go_on()?;
    node.start()?;
    node.wait_ready(READY_TIMEOUT)?;
    go_on()
}

#[test]
fn no_query_is_lost_while_the_agent_restarts_hangs_or_is_dead() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], asker) = (lab.nodes(), Asker::start(lab)?);
        wait_for_standby(n1, &asker)?;
        asker.loses_nothing(|go_on| restart(n1, go_on))?;

        // The new agent checks backends, and tells the standby of new names.
        let backend = lab.attach(n1, "blue", "web1", &["--service", "web"])?;
        let _server = EchoServer::start(&backend.netns, "web1", 80)?;
        let late = [("late", lab.attach(n2, "blue", "late", &[])?.ip4()), ("web1", backend.ip4())];
        eventually("the backend is active, and the standby has its name", TIMEOUT, || {
            ensure!(n1.ctl(&["service", "ps", "web"])?.contains("Active"));
            n1.freeze(true)?;
            let answered = asker.ask(&late);
            n1.freeze(false).and(answered)
        })?;
        n1.kill()?;
        asker.ask(&late)?;
        let over_tcp = run_in(&asker.container, &["dig", "+tcp", "+short", "+tries=1", "db"])?;
        ensure!(over_tcp.trim() == asker.names[0].1.to_string(), "{over_tcp}");

        // An agent that learns nothing from its peers leaves the queries to the standby.
        n2.stop()?;
        asker.loses_nothing(|go_on| n1.start().and_then(|()| go_on()))?;

        n1.stop()?;
        let (has_cleaned, said) = n1.run_agent(&["cleanup"])?;
        ensure!(has_cleaned, "{said}");
        wait_for_no_standby(n1)
    });
}

/// As under systemd, or in a second container.
struct Supervised(Child);

impl Supervised {
    fn start(node: &Node) -> Result<Self> {
        let mut command = std::process::Command::new(binaries::overlayd()?);
        command.args(["dns-standby", "--config"]).arg(node.config()).stderr(Stdio::null());
        Ok(Self(node.netns().start(&mut command)?))
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

#[test]
fn a_standby_with_a_supervisor_replaces_that_of_the_agent() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, _], asker) = (lab.nodes(), Asker::start(lab)?);
        wait_for_standby(n1, &asker)?;
        let standby = Supervised::start(n1)?;
        asker.loses_nothing(|go_on| {
            wait_for_no_standby(n1)?;
            restart(n1, go_on)
        })?;
        drop(standby);
        eventually("the agent starts one again", TIMEOUT, || n1.standby().context("none runs")).map(drop)
    });
}
