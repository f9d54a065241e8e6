//! What a new backend must do before it gets clients.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// What a container without a health check of its own must do before it counts as serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Awaited {
    /// It listens on any port, or has run for [`Awaited::TIMEOUT`].
    AnyPort,
    /// It listens on all of these TCP ports, however long that takes.
    Ports(BTreeSet<u16>),
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AnyPort => f.write_str("any"),
            Self::Ports(ports) => f.write_str(&Vec::from_iter(ports.iter().map(u16::to_string)).join(",")),
        }
    }
}

impl FromStr for Awaited {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("any") {
            return Ok(Self::AnyPort);
        }
        let mut ports = BTreeSet::new();
        for port in text.split(',') {
            ports.insert(port.trim().parse().map_err(|_| format!("{port:?} is not a TCP port"))?);
        }
        Ok(Self::Ports(ports))
    }
}

overlay_api::serde_as_text!(Awaited);
