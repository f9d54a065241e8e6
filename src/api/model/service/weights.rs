//! The weights that users choose for backends. Unlike a [`Weight`], they may be 0, which stands for no new clients.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;

use super::Weight;
use crate::model::{Invalid, Name, serde_as_text};
use crate::text::items;

/// The label of a container or an endpoint with its weight.
pub const WEIGHT_LABEL: &str = "overlay.weight";

/// Weights by the name of an endpoint, of a Compose service or of a Compose project. Users write `blue=0,green=1`, or `none`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub struct Weights(pub BTreeMap<Name, u16>);

impl Weights {
    /// Reads one weight.
    ///
    /// # Errors
    /// It is no number from 0 to [`Weight::MAX`].
    pub fn parse_one(text: &str) -> Result<u16, Invalid> {
        let weight = text.trim().parse().ok().filter(|weight| *weight <= Weight::MAX);
        weight
            .ok_or_else(|| Invalid::new(format!("{text:?} is not a valid weight: use 0 to {}", Weight::MAX)))
    }
}

impl fmt::Display for Weights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self.0.iter().map(|(name, weight)| format!("{name}={weight}")).collect();
        if pairs.is_empty() { f.write_str("none") } else { f.write_str(&pairs.join(",")) }
    }
}

impl FromStr for Weights {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let invalid = || {
            Invalid::new(format!("{text:?} are not valid weights: write them as in blue=0,green=1, or none"))
        };
        let mut weights = BTreeMap::new();
        for pair in items(text).filter(|_| text.trim() != "none") {
            let (name, weight) = pair.split_once('=').ok_or_else(invalid)?;
            if weights.insert(name.parse().map_err(|_| invalid())?, Self::parse_one(weight)?).is_some() {
                return Err(invalid());
            }
        }
        Ok(Self(weights))
    }
}

serde_as_text!(Weights);
