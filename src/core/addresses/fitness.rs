//! How fit a node is to have a floating address.
//!
//! An ineligible node is unfit. Of two others, one is fitter if it has all abilities of the other, and more. So a move never
//! trades one thing that works for another, and two nodes never take an address from each other in turn.

use std::collections::BTreeSet;

use crate::cluster::facts::{Ability, Advertisement, Ineligibility};

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestResult {
    /// It has succeeded.
    Yes,
    /// It has failed.
    No,
    /// It could not be made, and so changes nothing.
    Unknown,
}

/// A node's fitness to hold one address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFitness {
    /// Why it should not have the address at all.
    pub ineligibility: Option<Ineligibility>,
    /// The routes and host ports that would work on the node.
    pub abilities: BTreeSet<Ability>,
}

impl NodeFitness {
    /// Reads a node's fitness from its advertisement.
    pub(super) fn advertised(advertisement: Option<&Advertisement>) -> Self {
        let Some(Advertisement { obstacle, self_test, .. }) = advertisement else {
            return Self { ineligibility: Some(Ineligibility::NotReady), ..Self::default() };
        };
        let abilities = self_test.as_ref().map(|test| test.abilities.clone()).unwrap_or_default();
        Self { ineligibility: *obstacle, abilities }
    }

    /// Whether the node may take the address.
    pub const fn is_fit(&self) -> bool {
        self.ineligibility.is_none()
    }

    /// Whether nothing is lost if the address moves from `other` to this node.
    pub fn covers(&self, other: &Self) -> bool {
        self.is_fit() && (!other.is_fit() || self.abilities.is_superset(&other.abilities))
    }

    /// Whether this node is strictly fitter than `other`.
    pub fn exceeds(&self, other: &Self) -> bool {
        self.covers(other) && !other.covers(self)
    }

    /// The first thing that this node lacks and `other` has, as a text that follows this node's name.
    pub(super) fn lack_beside(&self, other: &Self) -> Option<String> {
        other.abilities.difference(&self.abilities).next().map(Ability::lack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_fitter_only_if_nothing_is_lost() {
        let serving = |ports: &[u16]| NodeFitness {
            ineligibility: None,
            abilities: ports.iter().copied().map(Ability::HostPort).collect(),
        };
        assert!(serving(&[25, 80]).exceeds(&serving(&[80])));
        assert!(!serving(&[80]).exceeds(&serving(&[80])));
        assert!(!serving(&[25, 53]).exceeds(&serving(&[80])));
        let drained = NodeFitness { ineligibility: Some(Ineligibility::Drained), ..serving(&[25, 80]) };
        assert!(serving(&[]).exceeds(&drained) && !drained.covers(&drained));
    }
}
