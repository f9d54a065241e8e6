//! Bursts of UDP behind a switch that copies frames, so that each datagram crosses the wire alone. Hosts merge them again for their own
//! sockets. For containers they do that only with `rx-udp-gro-forwarding`, so each layout runs with and without it.

use anyhow::Result;
use aya::Ebpf;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology};

use crate::compare::{self, BURST, Measurement};
use crate::paths::{self, NetworkPath, UNDERLAY};
use crate::report::progress;
use crate::{Effort, http3, switch, virtual_nics};

const MEASUREMENTS: [Measurement; 2] = [BURST, http3::DOWNLOAD];

type Layout = fn(&Lab) -> Result<NetworkPath>;

/// Each with the state of `rx-udp-gro-forwarding`.
const LAYOUTS: [(&str, &str, Layout); 7] = [
    ("bare hosts", "off", |lab| Ok(NetworkPath::between_hosts("", lab))),
    ("a bridge with VXLAN", "off", virtual_nics::with_vxlan),
    ("a bridge with VXLAN, merging", "on", virtual_nics::with_vxlan),
    ("routes", "off", virtual_nics::with_routes),
    ("routes, merging", "on", virtual_nics::with_routes),
    ("Overlay", "off", paths::overlay),
    ("Overlay, merging", "on", paths::overlay),
];

pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    compare::check_filter(filter, &MEASUREMENTS.map(|measurement| measurement.figure.name))?;
    progress("making the labs");
    let (mut paths, mut labs) = (Vec::new(), Vec::new());
    for (name, merging, layout) in LAYOUTS {
        let lab = Lab::new(Topology::of(2).without_capture())?;
        let switch = put_behind_switch(&lab, merging)?;
        paths.push(NetworkPath { name, ..layout(&lab)? });
        labs.push((lab, switch));
    }
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;
    compare::heading("behind a switch that copies frames");
    compare::measure_all(&MEASUREMENTS, filter, &paths, effort)
}

fn put_behind_switch(lab: &Lab, merging: &str) -> Result<Ebpf> {
    let (router, [one, two]) = (ExternalNetwork::of(lab)?.router().clone(), lab.nodes().map(Node::netns));
    let machines = [("n1", one), ("n2", two), ("router", &router)];
    for (_, machine) in machines {
        paths::ethtool(machine, UNDERLAY, &format!("tso off tx off gro on rx-udp-gro-forwarding {merging}"))?;
    }
    switch::attach(lab.switch()?, machines)
}
