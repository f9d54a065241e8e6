//! Decides how much of a pass new facts and the passing of time need.

use overlay_api::model::NodeId;

use crate::cluster::facts::View;

/// So many entries are read from the kernel and compared for each resync, on average. That takes some milliseconds.
const ENTRIES_PER_RESYNC: usize = 5_000;

/// Returns the nodes other than `me` whose endpoints have changed since the view `before`. `None` if a node itself has changed.
pub fn only_endpoints(me: NodeId, before: &View, view: &View) -> Option<Vec<NodeId>> {
    let mut nodes = view.only_endpoints_changed(before)?;
    // A node takes its own endpoints from its attachments.
    nodes.retain(|node| *node != me);
    Some(nodes)
}

/// Counts the periodic resyncs, so that a node with large tables reads them less often, and costs as little at rest as others.
#[derive(Debug, Default)]
pub struct Resyncs {
    without_reading: usize,
}

impl Resyncs {
    /// Counts one, and returns whether it reads tables with so many entries again.
    pub const fn next_reads(&mut self, entries: usize) -> bool {
        self.without_reading += 1;
        let is_due = self.without_reading * ENTRIES_PER_RESYNC >= entries;
        if is_due {
            self.without_reading = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_tables_are_read_less_often() {
        for (entries, expected) in [(0, 12), (5_000, 12), (5_001, 6), (20_000, 3)] {
            let mut resyncs = Resyncs::default();
            assert_eq!(
                (0..12).filter(|_| resyncs.next_reads(entries)).count(),
                expected,
                "{entries} entries"
            );
        }
    }
}
