//! The floating address from which containers reach the outside, as lists and traces show it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The floating IP from which containers reach the outside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EgressAddress {
    /// Its name, or what the user wrote if it does not exist.
    pub name: String,
    /// Its IP addresses. There are none if it does not exist.
    pub ips: BTreeSet<IpAddr>,
    /// The host name of the node that holds it, if one does.
    pub holder: Option<String>,
}

impl EgressAddress {
    /// One that does not exist.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ips: BTreeSet::new(), holder: None }
    }
}

impl fmt::Display for EgressAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ips.is_empty() {
            return write!(f, "{} (missing)", self.name);
        }
        let ips = Vec::from_iter(self.ips.iter().map(IpAddr::to_string)).join(", ");
        write!(f, "{} ({ips}) on {}", self.name, self.holder.as_deref().unwrap_or("no node"))
    }
}
