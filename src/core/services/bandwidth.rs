//! A service's limits on bandwidth, as flags and manifests give them. They are stored as labels, and hold for each backend.

use std::str::FromStr;

use overlay_api::model::{Bandwidth, Direction, Invalid};

/// The key of each direction in a manifest.
pub(super) const KEYS: [(&str, Direction); 2] =
    [("bandwidth_in", Direction::In), ("bandwidth_out", Direction::Out)];

/// A limit, or the word `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BandwidthChoice(pub Option<Bandwidth>);

impl BandwidthChoice {
    /// The label that stores the limit, if there is one.
    pub fn label(self, direction: Direction) -> Option<(String, String)> {
        self.0.map(|limit| (Bandwidth::label(direction).to_owned(), limit.to_string()))
    }
}

impl FromStr for BandwidthChoice {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        (!text.trim().eq_ignore_ascii_case("none")).then(|| text.parse()).transpose().map(Self)
    }
}
