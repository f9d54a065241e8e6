//! The options of a service that are stored as its labels, as flags and manifests give them.

use std::net::IpAddr;

use overlay_api::model::{Bandwidth, Direction, EGRESS_LABEL, Name, VIP_LABEL};

use crate::cluster::typed::vips;

/// One such option.
#[derive(Clone, Copy)]
pub struct LabelledOption {
    /// Its key in a manifest.
    pub(super) key: &'static str,
    /// The key of its label.
    pub label: &'static str,
    /// The word for a service without the option.
    unset: &'static str,
    /// Checks a value, and spells it as usual.
    read: fn(&str) -> Result<String, String>,
}

/// An option's label, and its value unless the option is taken away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice(pub &'static str, pub Option<String>);

impl LabelledOption {
    /// The limit on what each backend receives.
    pub const BANDWIDTH_IN: Self =
        Self { key: "bandwidth_in", label: Bandwidth::label(Direction::In), unset: "none", read: bandwidth };
    /// The limit on what each backend sends.
    pub const BANDWIDTH_OUT: Self = Self {
        key: "bandwidth_out",
        label: Bandwidth::label(Direction::Out),
        unset: "none",
        read: bandwidth,
    };
    /// The floating address from which the backends reach the outside.
    pub const EGRESS: Self = Self { key: "egress", label: EGRESS_LABEL, unset: "none", read: address };
    /// The virtual addresses.
    pub const VIP: Self = Self { key: "vip", label: VIP_LABEL, unset: "auto", read: ips };

    pub(super) const ALL: [Self; 4] = [Self::BANDWIDTH_IN, Self::BANDWIDTH_OUT, Self::EGRESS, Self::VIP];

    /// Reads a value that a user has given.
    ///
    /// # Errors
    /// It is invalid.
    pub fn choose(self, text: &str) -> Result<Choice, String> {
        let is_set = !text.trim().eq_ignore_ascii_case(self.unset);
        Ok(Choice(self.label, is_set.then(|| (self.read)(text.trim())).transpose()?))
    }
}

impl Choice {
    /// The label that stores it, if there is one.
    pub fn label(&self) -> Option<(String, String)> {
        Some((self.0.to_owned(), self.1.clone()?))
    }
}

fn bandwidth(text: &str) -> Result<String, String> {
    text.parse::<Bandwidth>().map(|limit| limit.to_string()).map_err(|error| error.to_string())
}

fn address(text: &str) -> Result<String, String> {
    let by_ip = text.parse::<IpAddr>().map(|ip| ip.to_string());
    by_ip.or_else(|_| text.parse::<Name>().map(|name| name.to_string())).map_err(|error| error.to_string())
}

fn ips(text: &str) -> Result<String, String> {
    Ok(Vec::from_iter(vips(text)?.iter().map(ToString::to_string)).join(","))
}
