//! The floating address from which containers reach the outside.

use std::net::IpAddr;

/// A user's choice of a floating address. The address need not exist. Then the containers reach nothing outside, so a
/// mistake never lets them leave from their host's address.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Egress {
    /// The name of the floating address, or one of its IP addresses, as the user wrote it.
    pub reference: String,
    /// The IP address, if the user wrote one.
    pub ip: Option<IpAddr>,
    /// Whether the user wrote `none`, which leaves containers the address of their host.
    pub is_off: bool,
}

impl Egress {
    pub(super) fn new(text: &str) -> Self {
        let text = text.trim();
        Self { reference: text.to_owned(), ip: text.parse().ok(), is_off: text.eq_ignore_ascii_case("none") }
    }
}
