//! What this node tells the others of its spares, its Docker and its failed containers.

use overlay_core::cluster::facts::SpareFacts;
use tokio::time::Instant;

/// The latest reports of the keeper and of the watcher of Docker, and the request for cover.
#[derive(Default)]
pub(crate) struct SpareStatus {
    pub(crate) reported: SpareFacts,
    cover_until: Option<Instant>,
}

impl SpareStatus {
    /// Asks the spares of other nodes to stand in for this node's containers, until this time.
    pub(crate) const fn ask_for_cover(&mut self, until: Instant) {
        self.cover_until = Some(until);
    }

    pub(crate) fn announced(&self) -> SpareFacts {
        let asks_for_cover = self.cover_until.is_some_and(|end| Instant::now() < end);
        SpareFacts { asks_for_cover, ..self.reported.clone() }
    }
}
