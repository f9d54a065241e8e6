//! Reads published ports as users write them, in Docker's short or long form.

use std::net::IpAddr;
use std::str::FromStr;

use crate::model::{Invalid, PortRange, Protocol, Publish, PublishMode};

impl FromStr for Publish {
    type Err = Invalid;

    /// Parses a port to publish, such as `8080:80/udp`, `8000-8010:80-90`, `192.0.2.1:8080:80`, or
    /// `published=8080,target=80,protocol=tcp,mode=ingress,address=192.0.2.1`.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.contains('=') { parse_long(text) } else { parse_short(text) }.map_err(Invalid::new)
    }
}

fn parse_short(text: &str) -> Result<Publish, String> {
    let (ports, protocol) = split_protocol(text)?;
    let Some((published, target)) = ports.rsplit_once(':') else {
        // `docker ps` prints an arrow in place of the colon.
        let numbers = Vec::from_iter(
            ports.split(['>', ' ']).map(|it| it.trim_matches('-')).filter(|it| !it.is_empty()),
        );
        let protocol = &text[ports.len()..];
        let hint = match numbers[..] {
            _ if numbers.iter().any(|it| parse_ports(it).is_err()) => String::new(),
            [port] => {
                format!("\nhint: to publish port {port} under the same number, use {port}:{port}{protocol}")
            }
            [published, target] => format!("\nhint: use {published}:{target}{protocol}"),
            _ => String::new(),
        };
        return Err(format!("expected ports such as 8080:80, 53:5353/udp or 8000-8010:80-90{hint}"));
    };
    let (address, published) = match published.rsplit_once(':') {
        Some((address, published)) => (Some(parse_address(address)?), published),
        None => (None, published),
    };
    new(parse_ports(published)?, parse_ports(target)?, protocol, PublishMode::default(), address)
}

fn parse_long(text: &str) -> Result<Publish, String> {
    let (mut published, mut target, mut address) = (None, None, None);
    let (mut protocol, mut mode) = (Protocol::default(), PublishMode::default());
    for part in text.split(',') {
        let (key, value) = part.split_once('=').unwrap_or((part, ""));
        match key.to_ascii_lowercase().as_str() {
            "published" => published = Some(parse_ports(value)?),
            "target" => target = Some(parse_ports(value)?),
            "protocol" => protocol = value.parse().map_err(|error| format!("{error}"))?,
            "mode" => mode = value.parse().map_err(|error| format!("{error}"))?,
            "address" => address = Some(parse_address(value)?),
            _ => {
                return Err(format!(
                    "unknown key {key:?}: expected published, target, protocol, mode or address"
                ));
            }
        }
    }
    match (published, target) {
        (Some(published), Some(target)) => new(published, target, protocol, mode, address),
        (None, _) => Err("published= is missing: the port that clients connect to".to_owned()),
        (_, None) => Err("target= is missing: the port that backends listen on".to_owned()),
    }
}

fn new(
    published: PortRange,
    target: PortRange,
    protocol: Protocol,
    mode: PublishMode,
    address: Option<IpAddr>,
) -> Result<Publish, String> {
    let length = |range: PortRange| u32::from(range.last() - range.first()) + 1;
    // The target may be a single port: then it is the first port of the target range.
    if length(target) != 1 && length(target) != length(published) {
        return Err(format!(
            "{published} has {} ports, but {target} has {}: both ranges must have the same length",
            length(published),
            length(target)
        ));
    }
    let publish = Publish::new(published, target.first(), protocol, mode);
    if let Some(address) = address.filter(IpAddr::is_unspecified) {
        let family = if address.is_ipv4() { "0.0.0.0/0" } else { "::/0" };
        return Err(format!(
            "{address} stands for one address family, and these ports would be open for both\n\
             hint: leave the address out; to admit only that family to a service, allow only {family}"
        ));
    }
    let publish = publish.and_then(|it| address.map_or(Ok(it), |address| it.on_address(address)));
    publish.map_err(|error| error.to_string())
}

/// Parses an address. IPv6 addresses may be in brackets, as in URLs.
fn parse_address(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| {
        format!("{text:?} is not an address: expected one of a node's addresses, as in 192.0.2.1:8080:80 or [2001:db8::1]:8080:80")
    })
}

fn parse_ports(text: &str) -> Result<PortRange, String> {
    text.parse().map_err(|error| format!("{error}"))
}

/// Splits ports and their protocol, which is TCP if none is given.
pub fn split_protocol(text: &str) -> Result<(&str, Protocol), String> {
    match text.split_once('/') {
        Some((ports, protocol)) => Ok((ports, protocol.parse().map_err(|error| format!("{error}"))?)),
        None => Ok((text, Protocol::default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_for_ports_without_a_colon_names_only_ports_that_work() {
        let hint = |text: &str| parse_short(text).unwrap_err().split_once("use ").map(|it| it.1.to_owned());
        assert_eq!(hint("9480->80").unwrap(), "9480:80");
        assert_eq!(hint("53/udp").unwrap(), "53:53/udp");
        assert_eq!(hint("http"), None);
    }

    #[test]
    fn the_address_of_a_whole_family_is_refused() {
        for text in ["0.0.0.0:80:80", "[::]:80:80", "published=80,target=80,address=0.0.0.0"] {
            assert!(text.parse::<Publish>().unwrap_err().to_string().contains("hint: "), "{text}");
        }
    }

    fn parsed(text: &str) -> String {
        let publish: Publish = text.parse().unwrap();
        let address = publish.address().map(|address| format!(" on {address}")).unwrap_or_default();
        let (published, targets) = (publish.published(), publish.targets());
        format!("{published} {targets} {} {}{address}", publish.protocol(), publish.mode())
    }

    #[test]
    fn the_short_and_the_long_form_are_parsed() {
        for (text, expected) in [
            ("8080:80", "8080 80 tcp ingress"),
            ("8080:80/udp", "8080 80 udp ingress"),
            ("53:53/UDP", "53 53 udp ingress"),
            ("Published=80,Target=80,Protocol=TCP,Mode=Host", "80 80 tcp host"),
            ("8000-8010:80-90", "8000-8010 80-90 tcp ingress"),
            ("8000-8010:80/tcp", "8000-8010 80-90 tcp ingress"),
            ("published=8080,target=80", "8080 80 tcp ingress"),
            ("published=8000-8001,target=65534,protocol=udp,mode=host", "8000-8001 65534-65535 udp host"),
            ("1-65535:1-65535", "1-65535 1-65535 tcp ingress"),
            ("192.0.2.1:8080:80", "8080 80 tcp ingress on 192.0.2.1"),
            ("[2001:db8::1]:53:53/udp", "53 53 udp ingress on 2001:db8::1"),
            ("published=80,target=80,address=::1", "80 80 tcp ingress on ::1"),
        ] {
            assert_eq!(parsed(text), expected, "{text}");
        }
    }
}
