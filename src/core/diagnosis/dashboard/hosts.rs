//! The check of the `Host` header. A foreign site can let its own name lead to this host, and then read the dashboard through
//! a visitor's browser (DNS rebinding). That browser sends the site's name, so only addresses and known names are answered.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Whether the value of a `Host` header is an IP address, `localhost` or one of `names`. Any port may follow, because tunnels
/// change it.
pub fn is_own_host<'a>(header: &str, names: impl IntoIterator<Item = &'a str>) -> bool {
    let host = match header.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => header,
    };
    if let Some(inner) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok();
    }
    let is_named = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(host.trim_end_matches('.'));
    host.parse::<Ipv4Addr>().is_ok() || is_named("localhost") || names.into_iter().any(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_known_names_are_answered() {
        let is_own = |header| is_own_host(header, ["n1", "status.example.org"]);
        for header in [
            "127.0.0.1:7948",
            "192.0.2.1",
            "[::1]",
            "[fd00::1]:80",
            "localhost:9",
            "N1",
            "status.example.org.:443",
        ] {
            assert!(is_own(header), "{header}");
        }
        for header in [
            "",
            ":80",
            "example.org",
            "n1.example.org",
            "127.0.0.1.example.org",
            "[n1]",
            "n1:x",
            "a@n1",
            "::1",
        ] {
            assert!(!is_own(header), "{header}");
        }
    }
}
