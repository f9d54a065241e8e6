//! Two endpoints on two nodes, beside bare hosts, the classic layout of a bridge and a VXLAN device, and the *floor*. The
//! floor is the least work that tc programs can do for a tunnel on this kernel: no lookups and no checks.

use anyhow::Result;
use overlay_harness::Topology;

use crate::beside::Labs;
use crate::compare::Goal::ToFirstPath;
use crate::compare::{
    self, BURST, CONNECTIONS, Measurement, PACKETS, ROUND_TRIP, STREAM, UDP_ROUND_TRIP, measure_all,
};
use crate::paths::{self, OVERLAY};
use crate::report::progress;
use crate::{Effort, floor_programs};

/// With the offloads of a veth pair, frames of 64 KB cross the underlay, also those of a tunnel.
const WITH_ALL_OFFLOADS: [Measurement; 6] = [
    ROUND_TRIP.with_goals(&[(OVERLAY, ToFirstPath(1.19))]),
    UDP_ROUND_TRIP.with_goals(&[(OVERLAY, ToFirstPath(1.15))]),
    CONNECTIONS.with_goals(&[(OVERLAY, ToFirstPath(1.0 / 1.27))]),
    PACKETS.with_goals(&[(OVERLAY, ToFirstPath(0.80))]),
    BURST.with_goals(&[(OVERLAY, ToFirstPath(1.40))]),
    STREAM.named("one stream, 64 KB frames").with_goals(&[(OVERLAY, ToFirstPath(0.75))]),
];
const WITHOUT_TUNNEL_OFFLOADS: Measurement = STREAM.named("one stream, a card that segments no tunnels");
const ON_WIRE: Measurement =
    STREAM.named("one stream, 1,500-byte frames").with_goals(&[(OVERLAY, ToFirstPath(0.98))]);

pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    let all = WITH_ALL_OFFLOADS.iter().chain([&WITHOUT_TUNNEL_OFFLOADS, &ON_WIRE]);
    compare::check_filter(filter, &all.map(|measurement| measurement.figure.name).collect::<Vec<_>>())?;
    progress("making the labs");
    let labs = Labs::new(Topology::back_to_back())?;
    let (floor, _programs) = paths::floor(labs.own(), "floor", &floor_programs::VETH)?;
    let mut paths = vec![paths::bare(labs.own())?, floor, paths::classic(labs.own())?];
    paths.extend(labs.paths(|lab| Ok([paths::overlay(lab)?]))?);

    compare::heading("between endpoints");
    measure_all(&WITH_ALL_OFFLOADS, filter, &paths, effort)?;
    // Such a card takes large frames from the hosts, while the kernel cuts those of a tunnel. To turn off only
    // `tx-udp_tnl-segmentation` would be too harsh: a veth merges no packets from a peer that has TSO, but every card does.
    paths::limit_frames_to_wire_size(&paths[1..])?;
    measure_all(&[WITHOUT_TUNNEL_OFFLOADS], filter, &paths, effort)?;
    paths::limit_frames_to_wire_size(&paths[..1])?;
    measure_all(&[ON_WIRE], filter, &paths, effort)
}
