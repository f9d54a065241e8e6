//! Three real managers and two real workers among [hollow members](overlayd_cluster::hollow): what a worker uses at rest, and when
//! members come and go. The second argument is the number of members. `fleet-check` compares them with real agents.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use overlay_api::Diagnosis;
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::fleet::{self, GossipCounter};
use overlay_harness::socket::bind_udp;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, eventually};
use overlayd_cluster::hollow::{Fleet, FleetConfig};

use crate::agent::{cpu_time, resident_megabytes};
use crate::report::progress;
use crate::{Effort, beside, dashboard};

const MEMBERS: usize = 1000;
const AGENTS: u8 = 5;
const MANAGERS: usize = 3;
/// The endpoints of each member. There are as many services as members.
const ENDPOINTS: usize = 20;
/// The size of the clusters of `fleet-check`.
const CHECKED: u8 = 20;

const FIRST_PORT: u16 = 20_000;
/// The port of the one service with a real backend.
const REAL_PORT: u16 = 8080;
/// For so long after an event, what the worker uses counts for it.
const AFTERMATH: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) fn print(effort: &Effort, members: &str) -> Result<()> {
    let members =
        if members.is_empty() { MEMBERS } else { members.parse().context("the number of members")? };
    ensure!(members >= 10, "there must be at least 10 members");
    println!(
        "\nA worker among {members} hollow members, {} endpoints and {members} services",
        members * ENDPOINTS
    );
    measure(effort, members, None)?;
    if let Some(folder) = beside::programs()? {
        println!("\nThe same beside");
        if let Err(error) = measure(effort, members, Some(&folder)) {
            println!("it has not survived: {error:#}");
        }
    }
    Ok(())
}

pub(crate) fn print_check(effort: &Effort) -> Result<()> {
    println!("\nA worker among {CHECKED} nodes, all of them real");
    {
        let lab = cluster(CHECKED, None)?;
        let (meter, victim) = (Meter::at_rest(&lab, effort)?, &lab.all_nodes()[usize::from(AGENTS)]);
        meter.event("a host dies", || lab.disconnect(victim).and_then(|()| victim.kill()))?;
        meter.event("it returns", || lab.reconnect(victim).and_then(|()| victim.start()))?;
    }
    println!("\nThe same with {AGENTS} real ones");
    let lab = cluster(AGENTS, None)?;
    let external = ExternalNetwork::of(&lab)?;
    let mut stage = Stage::new(&lab, &external, 1, 0)?;
    stage.join(usize::from(CHECKED - AGENTS) - 1, Duration::ZERO)?;
    stage.settle(0)?;
    stage.death_and_return(&Meter::at_rest(&lab, effort)?)
}

fn measure(effort: &Effort, members: usize, programs: Option<&Path>) -> Result<()> {
    let lab = cluster(AGENTS, programs)?;
    let external = ExternalNetwork::of(&lab)?;
    let mut stage = Stage::new(&lab, &external, members, ENDPOINTS)?;
    let late = members / 5;
    while stage.members < members - late - 1 {
        progress(&format!("{} members have joined", stage.members));
        stage.join((members - late - 1 - stage.members).min(50), Duration::ZERO)?;
    }
    stage.settle(0)?;
    stage.under_load(&format!("{late} join"), 0, |stage| stage.join(late, Duration::from_millis(300)))?;
    stage.settle(0)?;
    let meter = Meter::at_rest(&lab, effort)?;
    meter.event("a host joins", || stage.join(1, Duration::ZERO))?;
    stage.death_and_return(&meter)?;
    stage.under_load("the leader restarts", 1, |stage| stage.restart_leader())?;
    stage.settle(0)?;
    stage.lose_rack(1..1 + members / 10)?;
    print_commands(worker(&lab))
}

fn row(title: &str, figure: f64, goal: &str) {
    progress("");
    println!("{title:<60}{figure:>10.1}{goal:>8}");
}

fn worker(lab: &Lab) -> &Node {
    &lab.all_nodes()[MANAGERS]
}

fn cluster(agents: u8, programs: Option<&Path>) -> Result<Lab> {
    progress("forming the cluster");
    let topology = Topology::of(agents).default_flow_table().without_capture();
    let lab = Lab::new(topology.config(dashboard::CONFIG))?;
    if let Some(folder) = programs {
        lab.all_nodes().iter().for_each(|node| node.install(folder.join("overlayd")));
    }
    let (managers, workers) = lab.all_nodes().split_at(MANAGERS);
    lab.form_managers_of(&Vec::from_iter(managers))?;
    let token = managers[0].ctl(&["cluster", "join-token", "-q", "worker"])?;
    for node in workers {
        node.start()?;
        node.join_cluster(token.trim(), &managers[0])?;
        node.wait_ready(TIMEOUT)?;
    }
    Ok(lab)
}

/// Measures what the worker uses beyond its needs at rest.
struct Meter<'a> {
    node: &'a Node,
    counter: GossipCounter<'a>,
    /// Milliseconds of CPU time, and datagrams, in each second.
    at_rest: [f64; 2],
}

impl<'a> Meter<'a> {
    fn at_rest(lab: &'a Lab, effort: &Effort) -> Result<Self> {
        progress("watching the worker at rest");
        let mut meter =
            Self { node: worker(lab), counter: GossipCounter::start(worker(lab))?, at_rest: [0.0; 2] };
        sleep(AFTERMATH);
        let time = AFTERMATH.max(effort.idle * 6);
        meter.at_rest = meter.used(time, || Ok(()))?.map(|used| used / time.as_secs_f64());
        row("at rest: CPU, % of one core", meter.at_rest[0] / 10.0, "≤ 3");
        row("at rest: resident memory, MiB", resident_megabytes(meter.node.pid()?)?, "≤ 150");
        row("at rest: datagrams a second", meter.at_rest[1], "");
        Ok(meter)
    }

    fn event(&self, title: &str, event: impl FnOnce() -> Result<()>) -> Result<()> {
        progress(title);
        let [cpu, datagrams] = self.used(AFTERMATH, event)?;
        row(&format!("{title}: CPU, ms"), cpu, "≤ 200");
        row(&format!("{title}: datagrams"), datagrams, "≤ 100");
        Ok(())
    }

    fn used(&self, time: Duration, event: impl FnOnce() -> Result<()>) -> Result<[f64; 2]> {
        let read = || anyhow::Ok([cpu_time(self.node)?.as_secs_f64() * 1e3, self.counter.read()?]);
        let (before, start) = (read()?, Instant::now());
        event()?;
        sleep(time);
        let after = read()?;
        Ok([0, 1].map(|it| after[it] - before[it] - self.at_rest[it] * start.elapsed().as_secs_f64()))
    }
}

/// A cluster with hollow members.
struct Stage<'a> {
    lab: &'a Lab,
    external: &'a ExternalNetwork,
    fleet: Fleet,
    members: usize,
    _backend: EchoServer,
}

impl<'a> Stage<'a> {
    fn new(lab: &'a Lab, external: &'a ExternalNetwork, services: usize, endpoints: usize) -> Result<Self> {
        let manager = &lab.all_nodes()[0];
        fleet::add_addresses(external)?;
        let service = |port| format!("  s{port}: {{networks: fleet, publish: '{port}:53/udp'}}\n");
        let services: String = (FIRST_PORT..).take(services).map(service).collect();
        let file = lab.folder().join("fleet.yaml");
        std::fs::write(&file, format!("name: fleet\nservices:\n{services}"))?;
        manager.ctl(&["network", "create", "fleet", "--subnet", "10.64.0.0/12"])?;
        manager.ctl(&["apply", "-f", &file.to_string_lossy()])?;
        manager.ctl(&["network", "create", "real", "--subnet", "10.99.0.0/16"])?;
        manager.ctl(&["service", "create", "real", "--network", "real", "-p", &format!("{REAL_PORT}:80")])?;
        lab.attach(worker(lab), "fleet", "local", &[])?;
        let backend =
            lab.attach(&lab.all_nodes()[MANAGERS + 1], "real", "backend", &["--service", "real"])?;
        let config = FleetConfig {
            token: manager.ctl(&["cluster", "join-token", "-q", "worker"])?.trim().parse()?,
            manager: (manager.addr(), 2377).into(),
            version: manager.status()?.version,
            first_address: fleet::FIRST_ADDRESS,
            network: "fleet".to_owned(),
            endpoints,
            state_dir: lab.folder().join("hollow"),
        };
        let fleet = fleet::start(external, || Fleet::start(config))?;
        Ok(Self {
            lab,
            external,
            fleet,
            members: 1,
            _backend: EchoServer::start(&backend.netns, "real", 80)?,
        })
    }

    fn join(&mut self, count: usize, interval: Duration) -> Result<()> {
        self.members += count;
        self.fleet.join(count, interval)
    }

    /// Waits until the worker reaches all nodes but so many, and has given those up.
    fn settle(&self, dead: usize) -> Result<()> {
        eventually("the worker reaches the living nodes", TIMEOUT, || {
            let port = worker(self.lab).status()?.data_port;
            let living = self.members + usize::from(AGENTS) - 1 - dead;
            ensure!(
                [port.reached, port.asked] == [living; 2],
                "it reaches {} of {}",
                port.reached,
                port.asked
            );
            Ok(())
        })
    }

    fn set_power(&self, members: Range<usize>, is_on: bool) -> Result<()> {
        fleet::pass_tcp(self.external, &self.fleet.addresses(members.clone()), is_on)?;
        self.fleet.set_power(members, is_on);
        Ok(())
    }

    fn death_and_return(&self, meter: &Meter<'_>) -> Result<()> {
        meter.event("a host dies", || self.set_power(1..2, false))?;
        self.settle(1)?;
        meter.event("it returns", || self.set_power(1..2, true))?;
        self.settle(0)
    }

    fn restart_leader(&self) -> Result<()> {
        let (name, _) = self.fleet.leader()?;
        let leader =
            self.lab.all_nodes().iter().find(|node| node.name() == name).context("no such leader")?;
        leader.stop()?;
        leader.start()?;
        leader.wait_ready(TIMEOUT)?;
        eventually("all members follow a manager", TIMEOUT, || {
            ensure!(self.fleet.without_manager() == 0);
            Ok(())
        })
    }

    /// Runs an event that needs so many `elections`, while a client uses the real backend through the worker.
    fn under_load(
        &mut self,
        title: &str,
        elections: u64,
        event: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        progress(title);
        let (client, target) = (self.external.client(), SocketAddr::new(worker(self.lab).addr(), REAL_PORT));
        let (term, start, is_over) = (self.fleet.leader()?.1, Instant::now(), AtomicBool::new(false));
        let failed = scope(|scope| {
            let load = scope.spawn(|| {
                let requests = std::iter::repeat_with(|| sleep(Duration::from_millis(50)));
                let requests = requests.take_while(|()| !is_over.load(Ordering::Relaxed));
                requests.filter(|()| ask_often(client, Protocol::Tcp, target, 1).is_err()).count()
            });
            let result = event(self);
            is_over.store(true, Ordering::Relaxed);
            result.and(load.join().map_err(|_| anyhow!("the client has panicked")))
        })?;
        row(&format!("{title}: seconds"), start.elapsed().as_secs_f64(), "");
        row(
            &format!("{title}: further elections"),
            self.fleet.leader()?.1.saturating_sub(term + elections) as f64,
            "0",
        );
        row(&format!("{title}: failed requests"), failed as f64, "0");
        Ok(())
    }

    /// Cuts the power of many members, while new clients keep arriving at all services.
    fn lose_rack(&self, rack: Range<usize>) -> Result<()> {
        let title = format!("{} die at once", rack.len());
        progress(&title);
        let verdicts =
            || worker(self.lab).log().matches("member is down").count() + self.fleet.false_verdicts();
        let (before, target) = (verdicts(), worker(self.lab).addr());
        self.set_power(rack.clone(), false)?;
        let start = Instant::now();
        let services = (FIRST_PORT..).take(self.members).cycle().take_while(|_| start.elapsed() < AFTERMATH);
        self.external.client().run(|| {
            for (source, port) in (10_000..).zip(services) {
                bind_udp((IpAddr::from([0; 4]), source))?.send_to(b"?", (target, port))?;
                sleep(Duration::from_millis(2));
            }
            Ok(())
        })?;
        let last = self.fleet.last_client(rack.clone()).context("no client has gone to the rack")?;
        row(&format!("{title}: the last new client there, s"), (last - start).as_secs_f64(), "≤ 3");
        self.settle(rack.len())?;
        row(
            &format!("{title}: living members taken for dead"),
            (verdicts() - before) as f64 - rack.len() as f64,
            "0",
        );
        Ok(())
    }
}

/// Times what an operator does next.
fn print_commands(node: &Node) -> Result<()> {
    let timed = |title: &str, command: &dyn Fn() -> Result<String>| {
        let start = Instant::now();
        command().inspect(|_| row(&format!("{title}, s"), start.elapsed().as_secs_f64(), "≤ 10"))
    };
    timed("node ls", &|| node.ctl(&["node", "ls"]))?;
    timed("a scrape", &|| dashboard::get(node, "/metrics"))?;
    timed("the page's data", &|| dashboard::get(node, "/overview.json"))?;
    let json =
        timed("doctor", &|| Ok(String::from_utf8(node.ctl_output(&["doctor", "-o", "json"])?.stdout)?))?;
    let Diagnosis { findings, examined, .. } = serde_json::from_str(&json)?;
    row("doctor: nodes examined", examined as f64, "");
    row("doctor: findings", findings.len() as f64, "1");
    findings.iter().take(5).for_each(|finding| println!("  {}", finding.summary));
    Ok(())
}
