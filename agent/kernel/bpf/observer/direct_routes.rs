//! What the programs' probes have shown about direct routing.

use std::time::Duration;

use anyhow::Result;
use overlay_abi::direct_routing::{LEASE, Route};
use overlay_core::datapath::direct_routing::{Outcome, ProbeResult};

use super::Observer;
use crate::bpf::encode::Encode;
use crate::bpf::mmap;
use crate::clock;

impl Observer {
    /// Returns the latest result of each pair of endpoints that has a slot.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn probe_results(&self) -> Result<Vec<ProbeResult>> {
        let routes = mmap::read::<Route>(&self.maps().direct_routes)?.into_values();
        let now = clock::since_boot();
        let result = |Route { held, asked, proven, barred_until, pair, .. }| {
            // No probe leaves if the host's route to the peer has got a gateway.
            let latest = held.max(asked);
            let (at, outcome) = match Duration::from_nanos(latest) {
                _ if barred_until > latest => (now.min(Duration::from_nanos(barred_until)), Outcome::Barred),
                at if latest.saturating_sub(proven) < LEASE => (at, Outcome::Passed),
                at => (at, Outcome::Failed),
            };
            Ok(ProbeResult { vtep: Encode::decode(&pair.vtep)?, at, outcome })
        };
        routes.filter(|route| !route.pair.vtep.is_none()).map(result).collect()
    }
}
