//! Reads the ends that stand for many addresses or receivers: prefixes and multicast groups.

use ipnet::IpNet;
use overlay_api::model::{Ports, Prefix};
use overlay_api::{ApiError, ErrorCode};

use crate::policies::is_group;

/// The IP protocol, and the port.
type Service = (u8, u16);

/// An address or a prefix, with or without brackets around the address or around all of it.
pub(super) fn addresses(text: &str) -> Option<IpNet> {
    text.replace(['[', ']'], "").parse().ok().map(Prefix::net)
}

/// A prefix or a group, with its port. `None` if the text is another kind of destination.
pub(super) fn destination(text: &str) -> Result<Option<(IpNet, Service)>, ApiError> {
    let is_block = |text: &str, net: IpNet| text.contains('/') || is_group(net);
    // `[ff15::1]:80` has a port, although it is an address without its brackets.
    let whole = addresses(text).filter(|_| !text.contains("]:"));
    if let Some(net) = whole {
        return Ok(is_block(text, net).then_some((net, (Ports::ICMP, 0))));
    }
    let Some((start, port)) = text.rsplit_once(':') else { return Ok(None) };
    let Some(net) = addresses(start).filter(|net| is_block(start, *net)) else { return Ok(None) };
    // A multicast is never TCP.
    let is_udp = is_group(net) && port.bytes().all(|byte| byte.is_ascii_digit());
    let ports = if is_udp { format!("{port}/udp").parse() } else { port.parse::<Ports>() };
    let service = ports.ok().and_then(one_port).ok_or_else(|| {
        ApiError::new(ErrorCode::Invalid, format!("{port:?} is not one port"))
            .hint("write it as in 2001:db8::/32:443, [ff15::1]:5000/udp or 224.0.0.18:ip/112")
    })?;
    Ok(Some((net, service)))
}

fn one_port(ports: Ports) -> Option<Service> {
    match ports.range() {
        Some(range) => (range.first() == range.last()).then_some((ports.protocol(), range.first())),
        None => (Ports::one(ports.protocol(), 1) == ports).then_some((ports.protocol(), 0)),
    }
}
