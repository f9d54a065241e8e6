//! What commands cost the agents, on a node of the usual size and on one of ten times that. Each size gets a new cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{Shutdown, shutdown};
use overlay_harness::{Lab, Node, Topology};

use crate::attaching::{SETTLE_TIME, allow_most_files, cpu_seconds};
use crate::report::{median, progress};
use crate::{Effort, dashboard};

/// The numbers of backends and of bans.
const SIZES: [(usize, u32); 2] = [(40, 2_000), (400, 19_800)];

/// The commands, each with the one that undoes it. `CLIENTS` stands for a hundred addresses, and `GET` asks the dashboard.
const COMMANDS: &[(&str, &str)] = &[
    ("status", ""),
    ("doctor", ""),
    ("support -", ""),
    ("trace web0 web1:80", ""),
    ("node ls", ""),
    ("node inspect n1", ""),
    ("node update n1 --label-add rack=1", "node update n1 --label-rm rack"),
    ("network ls", ""),
    ("network inspect bench", ""),
    ("network create other", "network rm other"),
    ("network expose bench", "network unexpose bench"),
    ("endpoint ls", ""),
    ("endpoint inspect bench/web0", ""),
    ("service ls", ""),
    ("service ps web", ""),
    ("service inspect web", ""),
    ("service stats", ""),
    ("service create other --network bench --publish 8081:80", "service rm other"),
    ("service update web --publish-add 8082:80", "service update web --publish-rm 8082"),
    ("service drain web.web0", "service drain web.web0 --undo"),
    ("address create front 198.51.100.99", "address rm front"),
    ("flow ls", ""),
    ("flow flush --all", ""),
    ("connections", ""),
    ("policy ls", ""),
    ("policy check web0 web:80", ""),
    ("policy update bench --in-add 192.0.2.1", "policy update bench --in-rm 192.0.2.1"),
    ("policy suggest all", ""),
    ("export", ""),
    ("cluster backup -", ""),
    ("ban ls", ""),
    ("ban add 192.0.2.1", "ban rm 192.0.2.1"),
    ("ban add CLIENTS", "ban rm CLIENTS"),
    ("GET /metrics", ""),
    ("GET /overview.json", ""),
];

/// The checks of a backend that has ended or hangs have settled by then.
const CHECK_TIME: Duration = Duration::from_secs(12);

/// A title, and the CPU time of the node and of its peer in milliseconds.
type Row = (String, [f64; 2]);

pub(crate) fn print(effort: &Effort, selection: &str) -> Result<()> {
    allow_most_files()?;
    let [usual, large] = SIZES.map(|size| measure(effort, selection, size));
    progress("");
    let sizes = SIZES.map(|(backends, bans)| format!("{backends} backends, {bans} bans"));
    println!("\n{:<62}{:>28}{:>28}", "CPU time of the agents, ms", sizes[0], sizes[1]);
    println!("{:<62}{:>20}{:>8}{:>20}{:>8}{:>8}", "", "node", "peer", "node", "peer", "ratio");
    for ((title, usual), (_, large)) in usual?.into_iter().zip(large?) {
        let ratio = large[0] / usual[0];
        println!(
            "{title:<62}{:>20.1}{:>8.1}{:>20.1}{:>8.1}{ratio:>8.1}",
            usual[0], usual[1], large[0], large[1]
        );
    }
    Ok(())
}

fn measure(effort: &Effort, selection: &str, (backends, bans): (usize, u32)) -> Result<Vec<Row>> {
    let lab = Lab::new(Topology::of(2).without_capture().config(dashboard::CONFIG))?;
    let nodes @ [node, _] = lab.nodes();
    progress(&format!("making {backends} backends and {bans} bans"));
    lab.form_cluster()?;
    run(node, "network create bench --subnet 10.88.0.0/16")?;
    run(node, "service create web --network bench --publish 8080:80")?;
    node.ctl(&["policy", "create", "bench", "--for", "all", "--in", "all port 80"])?;
    let backend = |number| {
        let endpoint = lab.attach(node, "bench", &format!("web{number}"), &["--service", "web"])?;
        endpoint.netns.run(Backend::start)
    };
    let servers = (0..backends).map(backend).collect::<Result<Vec<_>>>()?;
    for first in (0..bans).step_by(200) {
        run(node, &format!("ban add {}", clients(1_000 + first, 200)))?;
    }

    let idle = |title: &str| -> Result<Row> {
        progress("watching idle agents");
        let used = cpu_seconds(nodes, effort.idle, || Ok(()))?;
        Ok((title.to_owned(), used.map(|it| 1e3 * it / effort.idle.as_secs_f64())))
    };
    let mut rows = vec![idle("each idle second")?];
    let at_rest = rows[0].1;
    for (command, undoing) in COMMANDS.iter().filter(|(command, _)| command.contains(selection)) {
        progress(&format!("{command}, beside {backends} backends"));
        let lines = Vec::from_iter([command, undoing].into_iter().filter(|line| !line.is_empty()));
        let mut costs = vec![Vec::new(); lines.len()];
        for _ in 0..effort.rounds {
            for (line, costs) in lines.iter().zip(&mut costs) {
                costs.push(cost(nodes, &line.replace("CLIENTS", &clients(0, 100)), at_rest)?);
            }
        }
        let middle =
            |costs: &[[f64; 2]]| [0, 1].map(|side| median(&Vec::from_iter(costs.iter().map(|it| it[side]))));
        rows.extend(lines.iter().zip(costs).map(|(line, costs)| (line.to_string(), middle(&costs))));
    }
    let (ending, hanging) = servers.split_at(backends / 4);
    ending.iter().try_for_each(Backend::end)?;
    std::thread::sleep(CHECK_TIME);
    rows.push(idle("each idle second, after a quarter of the backends has ended")?);
    hanging.iter().for_each(|backend| backend.hangs.store(true, Ordering::Relaxed));
    std::thread::sleep(CHECK_TIME);
    rows.push(idle("each idle second, while the others hang")?);
    Ok(rows)
}

/// A program that closes each connection at once.
struct Backend {
    listener: TcpListener,
    hangs: Arc<AtomicBool>,
}

impl Backend {
    fn start() -> Result<Self> {
        let this = Self { listener: TcpListener::bind("0.0.0.0:80")?, hangs: Arc::default() };
        let (listener, hangs) = (this.listener.try_clone()?, Arc::clone(&this.hangs));
        std::thread::spawn(move || while listener.accept().is_ok() && !hangs.load(Ordering::Relaxed) {});
        Ok(this)
    }

    fn end(&self) -> Result<()> {
        Ok(shutdown(self.listener.as_raw_fd(), Shutdown::Read)?)
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        drop(self.end());
    }
}

/// The milliseconds that a command costs beyond those that each second costs `at_rest`.
fn cost(nodes: [&Node; 2], line: &str, at_rest: [f64; 2]) -> Result<[f64; 2]> {
    let began = std::time::Instant::now();
    let used = cpu_seconds(nodes, SETTLE_TIME, || run(nodes[0], line))?;
    Ok([0, 1].map(|side| (1e3 * used[side] - at_rest[side] * began.elapsed().as_secs_f64()).max(0.1)))
}

fn run(node: &Node, line: &str) -> Result<()> {
    if let Some(path) = line.strip_prefix("GET ") {
        return dashboard::get(node, path).map(drop);
    }
    node.ctl_output(&Vec::from_iter(line.split(' '))).and_then(|output| {
        // The findings of `doctor` are no failure of the command.
        anyhow::ensure!(output.status.success() || line == "doctor", "{line}: {output:?}");
        Ok(())
    })
}

/// Addresses that are no neighbours, so that each needs an entry of its own.
fn clients(first: u32, count: u32) -> String {
    let address =
        |number| Ipv4Addr::from_bits(Ipv4Addr::new(100, 64, 0, 0).to_bits() + 97 * number).to_string();
    Vec::from_iter((first..first + count).map(address)).join(" ")
}
