//! Deltas for release 98b5dfd, which refuses a field that it does not know. It supports only the base level.

use overlay_api::model::Level;

use super::IntentDelta;
use crate::cluster::intent::{Intent, Mark};

/// The version that 98b5dfd reports. Later builds add their commit.
const STRICT_VERSION: &str = "0.1.0";

impl IntentDelta {
    /// Leaves out the mark while a member of `new` runs 98b5dfd.
    #[must_use]
    pub fn readable_by_members(self, new: &Intent) -> Self {
        let has_strict_member =
            new.level() <= Level::BASE && new.nodes.values().any(|node| node.version == STRICT_VERSION);
        Self { mark: self.mark.filter(|_| !has_strict_member), ..self }
    }

    /// Takes the mark out, to be stored beside the delta. 98b5dfd opens a store of any level, and would call it damaged.
    pub fn split_off_mark(&mut self) -> Option<Mark> {
        self.mark.take()
    }
}
