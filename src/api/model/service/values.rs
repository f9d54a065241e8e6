//! The values of those options of a service that it need not have.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;

use crate::model::{Bandwidth, Invalid, Seconds, serde_as_text};

/// A value, or the word `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", inline, bound = "", rename = "OrNone")]
pub struct OrNone<T>(pub Option<T>);

impl<T: fmt::Display> fmt::Display for OrNone<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("none"),
        }
    }
}

impl<T: FromStr> FromStr for OrNone<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        (!text.trim().eq_ignore_ascii_case("none")).then(|| text.trim().parse()).transpose().map(Self)
    }
}

impl<T> Default for OrNone<T> {
    fn default() -> Self {
        Self(None)
    }
}

serde_as_text!(OrNone<Bandwidth>);
serde_as_text!(OrNone<Egress>);
serde_as_text!(OrNone<ResetAfter>);

/// The name of a floating address, or one of its IP addresses, as the source of what containers send to the outside. If there is no
/// such address, the containers reach nothing outside. So a mistake never lets them leave from their host's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Egress(pub String);

impl Egress {
    /// The IP address, if the user wrote one.
    pub fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }
}

impl fmt::Display for Egress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Egress {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        Ok(Self(text.parse::<IpAddr>().map_or_else(|_| text.to_owned(), |ip| ip.to_string())))
    }
}

/// The virtual addresses that a user has chosen. Users write them with commas between, or `auto` for none.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub struct ChosenVips(pub BTreeSet<IpAddr>);

impl ChosenVips {
    /// Reads a list of at least one address.
    ///
    /// # Errors
    /// An item is no address.
    pub fn of_list(list: &str) -> Result<Self, Invalid> {
        let address = |text: &str| text.trim().parse().map_err(|_| format!("{text:?} is no IP address"));
        list.split(',').map(address).collect::<Result<_, _>>().map(Self).map_err(Invalid::new)
    }
}

impl fmt::Display for ChosenVips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = Vec::from_iter(self.0.iter().map(ToString::to_string)).join(",");
        f.write_str(if list.is_empty() { "auto" } else { &list })
    }
}

impl FromStr for ChosenVips {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.trim().eq_ignore_ascii_case("auto") { Ok(Self::default()) } else { Self::of_list(text) }
    }
}

serde_as_text!(ChosenVips);

/// How long connections wait for a backend whose node does not answer, although another backend could take their clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResetAfter(pub Seconds);

impl ResetAfter {
    /// The label of a service, or of its containers.
    pub const LABEL: &str = "overlay.reset-after";

    /// How long they wait if no other backend could. Linux gives a connection up after about as long (`tcp_retries2`).
    pub const LONGEST: Duration = Duration::from_mins(15);
}

impl fmt::Display for ResetAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for ResetAfter {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let time = text.trim().parse::<Seconds>()?;
        if time.duration() > Self::LONGEST {
            return Err(Invalid::new(format!(
                "{text:?} is too long for connections to wait: use at most 15m"
            )));
        }
        Ok(Self(time))
    }
}
