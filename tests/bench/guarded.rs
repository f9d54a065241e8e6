//! The way that applications take: through a virtual address, with a policy at both ends.
//!
//! The second path is the same between endpoints that have another network as well, and therefore routing rules.

use anyhow::Result;
use overlay_harness::{Lab, Topology};

use crate::Effort;
use crate::beside::Labs;
use crate::compare::Goal::{ToBeside, ToFirstPath};
use crate::compare::{self, BURST, CONNECTIONS, Figure, Measurement, PACKETS, ROUND_TRIP};
use crate::measure::BusyConnections;
use crate::paths::{self, GUARDED, GuardedNetwork, NetworkPath};
use crate::report::progress;

const TWO_NETWORKS: &str = "the same with routing rules";

const MEASUREMENTS: [Measurement; 4] = [
    ROUND_TRIP.with_goals(&[(GUARDED, ToFirstPath(1.23))]),
    PACKETS.with_goals(&[(GUARDED, ToFirstPath(0.68))]),
    CONNECTIONS.with_goals(&[
        (GUARDED, ToFirstPath(1.0 / 1.40)),
        (GUARDED, ToBeside(1.0)),
        (TWO_NETWORKS, ToBeside(1.0)),
    ]),
    BURST.with_goals(&[(GUARDED, ToFirstPath(1.48))]),
];

/// Every version has routing rules on the second path, so that path compares the programs alone.
const BUSY: Figure = Figure {
    name: "UDP round trip among 10,000 busy connections",
    unit: "us",
    goals: &[(TWO_NETWORKS, ToBeside(1.03))],
    warms_up: true,
};

pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    let names = MEASUREMENTS.map(|measurement| measurement.figure.name);
    compare::check_filter(filter, &[&names[..], &[BUSY.name]].concat())?;
    progress("making the labs");
    let labs = Labs::new(Topology::back_to_back())?;
    let mut paths = vec![paths::bare(labs.own())?];
    paths.extend(labs.paths(build)?);

    compare::heading("through a virtual address, with policies at both ends");
    compare::measure_all(&MEASUREMENTS, filter, &paths, effort)?;
    if BUSY.name.contains(filter) {
        let open = |path: &NetworkPath| BusyConnections::open(&path.ends);
        let mut connections = paths.iter().map(open).collect::<Result<Vec<_>>>()?;
        let labels: Vec<_> = paths.iter().map(NetworkPath::label).collect();
        BUSY.compare(&labels, effort.batches, |index| connections[index].round_trip())?;
    }
    Ok(())
}

fn build(lab: &Lab) -> Result<[NetworkPath; 2]> {
    lab.form_cluster()?;
    let nodes = lab.nodes::<2>();
    let mut network = GuardedNetwork::create(lab)?;
    let paths = [network.path(GUARDED)?, network.path(TWO_NETWORKS)?];
    nodes[0].ctl(&["network", "create", "second"])?;
    for (node, netns) in nodes.iter().zip([&paths[1].ends.client, &paths[1].ends.server]) {
        node.attach(netns, "second", node.name(), &[])?;
    }
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;
    Ok(paths)
}
