//! A limit on ports.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{Invalid, PortRange};
use crate::text::Hinted;

/// The ports that are allowed, in ranges that do not touch each other. Users write `all`, `none`, or a list such as
/// `80,8000-8999`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Vec<PortRange>")]
#[schemars(inline, description = "")]
pub struct AllowedPorts(Vec<PortRange>);

impl AllowedPorts {
    /// No limit.
    pub fn all() -> Self {
        Self(vec![PortRange::ALL])
    }

    /// The ranges, or `None` if all ports are allowed.
    pub fn into_limit(self) -> Option<Vec<PortRange>> {
        (self != Self::all()).then_some(self.0)
    }
}

impl From<Vec<PortRange>> for AllowedPorts {
    fn from(ranges: Vec<PortRange>) -> Self {
        Self(PortRange::merged(ranges))
    }
}

impl fmt::Display for AllowedPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&PortRange::describe(self.clone().into_limit().as_deref()))
    }
}

impl FromStr for AllowedPorts {
    type Err = Hinted;

    fn from_str(text: &str) -> Result<Self, Hinted> {
        let ranges: Result<Vec<PortRange>, Invalid> = match text.trim().to_ascii_lowercase().as_str() {
            "all" => Ok(vec![PortRange::ALL]),
            "none" => Ok(Vec::new()),
            list => list.split(',').map(|ports| ports.trim().parse()).collect(),
        };
        let hinted =
            |error: Invalid| Hinted::new(error.to_string(), "write a list such as 80,8000-8999, all or none");
        ranges.map(Self::from).map_err(hinted)
    }
}
