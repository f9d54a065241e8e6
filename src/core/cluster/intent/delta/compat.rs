//! Deltas for release 98b5dfd, which refuses a field that it does not know. It supports only the base level.

use overlay_api::model::Level;

use super::IntentDelta;
use crate::cluster::intent::{Intent, Mark};

impl IntentDelta {
    /// Leaves out the mark while a member of `new` runs 98b5dfd.
    #[must_use]
    pub fn readable_by_members(self, new: &Intent) -> Self {
        let has_strict_member = new.level() <= Level::BASE
            && new.nodes.values().any(|node| Level::of_version(&node.version).is_base());
        Self { mark: self.mark.filter(|_| !has_strict_member), ..self }
    }

    /// Takes the mark out, to be stored beside the delta, if a node at this `level` can still go back to 98b5dfd.
    pub fn split_off_mark(&mut self, level: Level) -> Option<Mark> {
        self.mark.take_if(|_| level <= Level::BASE)
    }
}
