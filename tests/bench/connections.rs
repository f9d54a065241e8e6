//! Many open connections that each speak now and then, as those of a real server do. Each path of Overlay has a cluster of its own.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_harness::{Lab, Topology};

use crate::beside::Labs;
use crate::compare::Goal::{self, ToBeside, ToFirstPath};
use crate::compare::{self, Comparison, Figure};
use crate::measure::{BusyConnections, Pool};
use crate::paths::{self, GUARDED, GuardedNetwork, NetworkPath};
use crate::report::progress;
use crate::{Effort, floor_programs};

const ENDPOINTS: &str = "between endpoints";
const VIRTUAL: &str = "virtual address";

const GOALS: &[(&str, Goal)] =
    &[(ENDPOINTS, ToFirstPath(1.33)), (VIRTUAL, ToFirstPath(1.37)), (GUARDED, ToFirstPath(1.42))];
const NOT_SLOWER: &[(&str, Goal)] =
    &[(ENDPOINTS, ToBeside(1.0)), (VIRTUAL, ToBeside(1.0)), (GUARDED, ToBeside(1.0))];

/// The time from a container's start to its stop, and from there to the next start.
const CHURN_INTERVAL: Duration = Duration::from_millis(500);

/// The files that the labs have open.
const OTHER_FILES: usize = 1000;

/// A measurement among open connections.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    figure: Figure,
    connections: usize,
    cores: usize,
    has_churn: bool,
}

pub(crate) const THOUSAND: Load = Load::new("TCP round trip among 1,000 connections", 1000, GOALS);

const LOADS: [Load; 5] = [
    Load::new("TCP round trip of one connection", 1, NOT_SLOWER),
    THOUSAND,
    Load { cores: 2, ..Load::new("1,000 on two cores at once", 1000, GOALS) },
    Load {
        has_churn: true,
        ..Load::new("1,000 while containers start and stop beside the server", 1000, GOALS)
    },
    Load::new("10,000 connections", 10_000, NOT_SLOWER),
];

/// These connections share their sockets, so they fit under any limit on open files.
const OVER_UDP: Figure =
    Figure { goals: NOT_SLOWER, ..Figure::new("10,000 connections over UDP", "us").after_warm_up() };

impl Load {
    const fn new(name: &'static str, connections: usize, goals: &'static [(&'static str, Goal)]) -> Self {
        Self {
            figure: Figure { goals, ..Figure::new(name, "us").after_warm_up() },
            connections,
            cores: 1,
            has_churn: false,
        }
    }

    /// Raises the limit on open files, so that both ends of all connections fit.
    fn allow_open_files(&self, paths: &[NetworkPath]) -> Result<()> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let most = most.max((2 * self.connections * paths.len() + OTHER_FILES) as u64);
        setrlimit(Resource::RLIMIT_NOFILE, most, most)
            .with_context(|| format!("raising the limit on open files to {most}"))
    }

    /// Measures these paths, and prints the result.
    pub(crate) fn compare(&self, paths: &[NetworkPath], effort: &Effort) -> Result<Comparison> {
        self.allow_open_files(paths)?;
        progress("opening the connections");
        let pools =
            paths.iter().map(|path| Pool::open(&path.ends, self.connections)).collect::<Result<Vec<_>>>()?;
        let labels: Vec<_> = paths.iter().map(NetworkPath::label).collect();
        self.figure.compare(&labels, effort.batches, |index| pools[index].round_trip(self.cores))
    }
}

pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    compare::check_filter(filter, &[&LOADS.map(|load| load.figure.name)[..], &[OVER_UDP.name]].concat())?;
    progress("making the labs");
    let labs = || Labs::new(Topology::back_to_back().default_flow_table());
    let clusters = [(ENDPOINTS, labs()?), (VIRTUAL, labs()?), (GUARDED, labs()?)];
    let own = clusters[0].1.own();
    let (floor, _programs) = paths::floor(own, "floor", &floor_programs::VETH)?;
    let mut paths = vec![paths::bare(own)?, floor, paths::classic(own)?];
    for (name, labs) in &clusters {
        paths.extend(labs.paths(|lab| Ok([build(lab, name)?]))?);
    }

    compare::heading("among open connections");
    for load in LOADS.iter().filter(|load| load.figure.name.contains(filter)) {
        if let Err(error) = load.allow_open_files(&paths) {
            println!("{} is left out: {error:#}", load.figure.name);
            continue;
        }
        let (running, stopped) = mpsc::channel();
        let labs: Vec<_> = clusters.iter().flat_map(|(_, labs)| labs.all()).collect();
        std::thread::scope(|scope| {
            let churn = scope.spawn(move || if load.has_churn { churn(&labs, &stopped) } else { Ok(()) });
            let measured = load.compare(&paths, effort);
            drop(running);
            measured.and(crate::measure::join(churn))
        })?;
    }
    if OVER_UDP.name.contains(filter) {
        let mut pools =
            paths.iter().map(|path| BusyConnections::open(&path.ends)).collect::<Result<Vec<_>>>()?;
        let labels: Vec<_> = paths.iter().map(NetworkPath::label).collect();
        OVER_UDP.compare(&labels, effort.batches, |index| pools[index].round_trip())?;
    }
    Ok(())
}

fn build(lab: &Lab, name: &'static str) -> Result<NetworkPath> {
    lab.form_cluster()?;
    let mut network =
        if name == GUARDED { GuardedNetwork::create(lab)? } else { GuardedNetwork::without_policy(lab)? };
    let path = if name == ENDPOINTS {
        paths::between_endpoints(lab, name, GuardedNetwork::NAME)?
    } else {
        network.path(name)?
    };
    path.wait_until_open()?;
    Ok(path)
}

/// Starts and stops a container on the server's node of each lab, until the channel is closed.
fn churn(labs: &[&Lab], stopped: &Receiver<()>) -> Result<()> {
    let containers = labs.iter().map(|lab| lab.namespace("visitor")).collect::<Result<Vec<_>>>()?;
    let mut is_running = false;
    while stopped.recv_timeout(CHURN_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for (lab, container) in labs.iter().zip(&containers) {
            let [_, node] = lab.nodes();
            if is_running {
                node.ctl(&["endpoint", "detach", "visitor"])?;
            } else {
                node.attach(container, GuardedNetwork::NAME, "visitor", &[])?;
            }
        }
        is_running = !is_running;
    }
    Ok(())
}
