//! The destination of a trace, as users write it.

use std::net::IpAddr;
use std::str::FromStr;

use overlay_api::model::{Protocol, split_protocol};
use overlay_api::{ApiError, ErrorCode};

/// The longest name in DNS (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
/// The longest part of it between two dots.
const MAX_LABEL: usize = 63;

/// `HOST`, `HOST:PORT`, `:PORT` or `PORT`. `/tcp` or `/udp` may follow the port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The host.
    pub host: Host,
    /// The port.
    pub port: Option<(Protocol, u16)>,
}

/// The host of a [`Target`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// The name of an endpoint, a service, a node, or a host outside.
    Name(String),
    /// An address.
    Address(IpAddr),
    /// The node that is asked.
    ThisNode,
}

impl FromStr for Target {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        parse(text).map_err(|cause| {
            let shown: String = text.chars().take(MAX_NAME).collect();
            ApiError::new(ErrorCode::Invalid, format!("{shown:?} is not a destination: {cause}"))
                .hint("write it as db, db:5432, db:53/udp, 10.0.0.5:80, [fd00::5]:80, or :8080 for a published port")
        })
    }
}

fn parse(text: &str) -> Result<Target, String> {
    if text.contains("://") {
        return Err("it is a URL".to_owned());
    }
    let (ends, protocol) = split_protocol(text)?;
    let (host, port) = match ends.rsplit_once(':') {
        _ if address(ends).is_some() => (ends, None),
        Some((host, port)) => (host, Some(port)),
        None if ends.bytes().all(|byte| byte.is_ascii_digit()) => ("", Some(ends)),
        None => (ends, None),
    };
    let port = match port.map(str::parse::<u16>) {
        None if ends != text => return Err("the protocol needs a port".to_owned()),
        None => None,
        Some(Ok(port @ 1..)) => Some((protocol, port)),
        Some(_) => return Err("a port is a number from 1 to 65535".to_owned()),
    };
    let host = match address(host) {
        Some(address) if address.is_unspecified() || address.is_multicast() => {
            return Err(
                "the address is not that of one host; for a multicast, name one of its receivers".to_owned()
            );
        }
        Some(address) => Host::Address(address),
        None if host.is_empty() => Host::ThisNode,
        None if is_name(host) => Host::Name(host.to_owned()),
        None => return Err("the host is neither a name nor an address".to_owned()),
    };
    Ok(Target { host, port })
}

/// An address, with or without brackets.
pub(super) fn address(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    text.len() <= MAX_NAME && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}
