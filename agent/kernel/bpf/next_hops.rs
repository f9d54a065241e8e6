//! Makes the programs forget their next hops, so that a changed route takes effect at once.

use anyhow::Result;
use aya::Ebpf;
use aya::maps::{Array, Map, MapData};
use overlay_abi::map::ROUTE_CHANGES;
use tracing::warn;

use super::tables;

/// The next hops that the programs have learned.
pub struct NextHops {
    route_changes: Array<MapData, u64>,
}

impl NextHops {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        Ok(Self { route_changes: Array::try_from(Map::Array(tables::duplicate(ebpf, ROUTE_CHANGES)?))? })
    }

    /// Lets all of them expire.
    pub fn expire(&mut self) {
        let changes = self.route_changes.get(&0, 0);
        if let Err(error) = changes.and_then(|changes| self.route_changes.set(0, changes + 1, 0)) {
            warn!(%error, "cannot expire the next hops; a changed route takes effect within half a second");
        }
    }
}
