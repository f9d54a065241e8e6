//! A published port of one node, with a backend on another node and a client outside of the cluster.
//!
//! The benchmark runs the routing mesh in tc and in XDP. It compares both with a direct connection to the backend's
//! node, and with nftables over the classic layout. [Another part](crate::ingress) measures the ingress node alone.

mod layouts;

use anyhow::Result;

use self::layouts::{LayoutLab, TC, XDP, XDP_AND_FIREWALL};
use crate::compare::Goal::ToFirstPath;
use crate::compare::{self, CONNECTIONS, Measurement, PACKETS, ROUND_TRIP, STREAM};
use crate::report::progress;
use crate::{Effort, http3};

const MEASUREMENTS: [Measurement; 5] = [
    // It needs the backends' UDP port, which the small packets keep to the end.
    http3::DOWNLOAD,
    CONNECTIONS.with_goals(&[(XDP_AND_FIREWALL.paths[0], ToFirstPath(1.0))]),
    PACKETS.with_goals(&[(XDP.paths[0], ToFirstPath(2.0))]),
    STREAM,
    ROUND_TRIP,
];

/// Runs the measurements whose name contains `filter`, and prints the results.
pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    compare::check_filter(filter, &MEASUREMENTS.map(|measurement| measurement.figure.name))?;
    progress("making the labs of a published port");
    let labs = [
        LayoutLab::nftables()?,
        LayoutLab::bare()?,
        LayoutLab::mesh(&TC)?,
        LayoutLab::mesh(&XDP)?,
        LayoutLab::mesh(&XDP_AND_FIREWALL)?,
    ];
    let paths: Vec<_> = labs.iter().flat_map(|lab| lab.paths.clone()).collect();
    compare::heading("a published port on one node, its backend on another");
    compare::measure_all(&MEASUREMENTS, filter, &paths, effort)?;
    labs.iter().try_for_each(LayoutLab::ensure_hook)
}
