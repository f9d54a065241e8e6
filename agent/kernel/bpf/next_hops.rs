//! Makes the programs forget their next hops, so that a changed route takes effect at once.

use anyhow::Result;
use aya::Ebpf;
use overlay_abi::notes::Count;
use tracing::warn;

use super::notes::Notes;

/// The next hops that the programs have learned.
pub struct NextHops(Notes);

impl NextHops {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        Notes::of(ebpf).map(Self)
    }

    /// Lets all of them expire.
    pub fn expire(&mut self) {
        if let Err(error) = self.0.raise(Count::RouteChanges) {
            warn!(%error, "cannot expire the next hops; a changed route takes effect within half a second");
        }
    }
}
