//! The subnets that networks get if they name none.

use std::fmt;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};
use schemars::JsonSchema;

use crate::model::{Invalid, Prefix, Subnet, serde_as_text};
use crate::text::{Hinted, items, join};

const HINT: &str = "write it as in 10.20.0.0/16, or auto";

/// IPv4 ranges, in the order in which they are used. Users write a list with commas, or `auto` for none.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub struct AddressPool(pub Vec<Ipv4Net>);

impl AddressPool {
    /// The longest prefix of a range.
    pub const MAX_PREFIX: u8 = 24;
}

impl fmt::Display for AddressPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("auto") } else { f.write_str(&join(&self.0, ",")) }
    }
}

impl FromStr for AddressPool {
    type Err = Hinted;

    fn from_str(text: &str) -> Result<Self, Hinted> {
        Prefix::check_host_bits(text)?;
        let range = |word: &str| match word.parse() {
            Ok(IpNet::V4(range)) if (8..=Self::MAX_PREFIX).contains(&range.prefix_len()) => {
                let unusable = |error: Invalid| Hinted::new(error.to_string(), HINT);
                Subnet::new(range.into(), None).map(|_| range).map_err(unusable)
            }
            _ => {
                Err(Hinted::new(format!("{word:?} is no IPv4 subnet from /8 to /{}", Self::MAX_PREFIX), HINT))
            }
        };
        match text.trim() {
            "auto" => Ok(Self::default()),
            "" => range("").map(|range| Self(vec![range])),
            list => items(list).map(range).collect::<Result<_, _>>().map(Self),
        }
    }
}

serde_as_text!(AddressPool);
