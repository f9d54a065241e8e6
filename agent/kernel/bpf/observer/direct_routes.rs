//! What the programs' probes have shown about direct routing.

use std::time::Duration;

use anyhow::Result;
use overlay_abi::direct_routing::{LEASE, Route};
use overlay_core::datapath::direct_routing::ProbeResult;

use super::Observer;
use crate::bpf::encode::Encode;
use crate::bpf::mmap;

impl Observer {
    /// Returns the latest result of each pair of endpoints that has a slot.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn probe_results(&self) -> Result<Vec<ProbeResult>> {
        let routes = mmap::read::<Route>(&self.maps().direct_routes)?.into_values();
        let result = |Route { held, asked, proven, pair, .. }| {
            // No probe leaves if the host's route to the peer has got a gateway.
            let latest = held.max(asked);
            let (at, has_passed) = (Duration::from_nanos(latest), latest.saturating_sub(proven) < LEASE);
            Ok(ProbeResult { vtep: Encode::decode(&pair.vtep)?, at, has_passed })
        };
        routes.filter(|route| !route.pair.vtep.is_none()).map(result).collect()
    }
}
