//! The options that a container can have by its own labels, or from its service.

use overlay_api::model::{Bandwidth, Direction, EGRESS_LABEL, Egress, Endpoint, OrNone, ResetAfter};

/// The options of an endpoint. A label with a wrong value does not count.
pub struct Traffic<'a>(pub &'a Endpoint);

impl Traffic<'_> {
    /// The limit on the packets of one direction.
    pub fn bandwidth(&self, direction: Direction) -> Option<Bandwidth> {
        self.0.labels.get(Bandwidth::label(direction))?.parse().ok()
    }

    /// The floating address from which it reaches the outside.
    pub fn egress(&self) -> Option<Egress> {
        self.0.labels.get(EGRESS_LABEL)?.parse::<OrNone<Egress>>().ok()?.0
    }

    /// How long connections wait for it while its node does not answer.
    pub fn reset_after(&self) -> Option<ResetAfter> {
        self.0.labels.get(ResetAfter::LABEL)?.parse().ok()
    }
}
