//! The host's `resolv.conf`, read as glibc reads it (resolv.conf(5)). No file is wrong: what glibc skips is skipped.
//!
//! Libraries for this file differ from glibc where it matters. They take indented lines that glibc skips, skip addresses that
//! it takes, or refuse the whole file for one word.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// glibc's limits.
const MAX_SERVERS: usize = 3;
const MAX_NDOTS: u32 = 15;
const MAX_TIMEOUT: u32 = 30;
const MAX_ATTEMPTS: u32 = 5;

/// How the host looks names up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvConf {
    /// The resolvers, in the order in which they are asked. There is at least one.
    pub servers: Vec<NameServer>,
    /// The domains in which short names are searched.
    pub search: Vec<String>,
    /// A name with fewer dots is searched in these domains first.
    pub ndots: u32,
    /// How long one resolver may take.
    pub timeout: Duration,
    /// How often each resolver is asked.
    pub attempts: u32,
    /// Whether the resolvers take turns at being the first.
    pub rotate: bool,
    /// Whether all queries use TCP.
    pub use_tcp: bool,
}

/// A resolver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameServer {
    /// Its address.
    pub address: IpAddr,
    /// The name or the number of the interface, for a link-local IPv6 address.
    pub interface: Option<String>,
}

impl ResolvConf {
    /// Reads the content of the file. Without search domains in it, the domain in `hostname` is searched.
    pub fn parse(content: &[u8], hostname: &str) -> Self {
        let mut conf = Self {
            servers: Vec::new(),
            search: hostname
                .split_once('.')
                .and_then(|(_, domain)| search_domain(domain))
                .into_iter()
                .collect(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            use_tcp: false,
        };
        for line in String::from_utf8_lossy(content).lines() {
            let Some((keyword, rest)) = line.split_once([' ', '\t']) else { continue };
            let words: Vec<_> = rest.split_ascii_whitespace().collect();
            match (keyword, words.as_slice()) {
                ("nameserver", [address, ..]) => conf.servers.extend(NameServer::parse(address)),
                ("domain", [domain, ..]) => conf.search = search_domain(domain).into_iter().collect(),
                ("search", [_, ..]) => conf.search = words.into_iter().filter_map(search_domain).collect(),
                ("options", _) => words.into_iter().for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.truncate(MAX_SERVERS);
        if conf.servers.is_empty() {
            conf.servers.push(NameServer { address: Ipv4Addr::LOCALHOST.into(), interface: None });
        }
        conf
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let digits = value.chars().map_while(|digit| digit.to_digit(10));
        let number = digits.fold(0_u32, |number, digit| number.saturating_mul(10).saturating_add(digit));
        match name {
            "ndots" => self.ndots = number.min(MAX_NDOTS),
            "timeout" => self.timeout = Duration::from_secs(number.clamp(1, MAX_TIMEOUT).into()),
            "attempts" => self.attempts = number.clamp(1, MAX_ATTEMPTS),
            "rotate" => self.rotate = true,
            "use-vc" => self.use_tcp = true,
            _ => {}
        }
    }
}

impl NameServer {
    fn parse(text: &str) -> Option<Self> {
        if let Some(address) = inet_aton(text) {
            return Some(Self { address: address.into(), interface: None });
        }
        let (address, interface) =
            text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
        Some(Self { address: IpAddr::V6(address.parse().ok()?), interface: interface.map(str::to_owned) })
    }
}

/// Reads an IPv4 address in any form of inet_aton(3), such as `127.1` or `0x7f.0.0.010`.
fn inet_aton(text: &str) -> Option<Ipv4Addr> {
    let number = |part: &str| match part.as_bytes() {
        [b'0', b'x' | b'X', ..] => u32::from_str_radix(&part[2..], 16).ok(),
        [b'0', ..] => u32::from_str_radix(part, 8).ok(),
        [b'1'..=b'9', ..] => part.parse().ok(),
        _ => None,
    };
    let parts: Vec<u32> = text.split('.').map(number).collect::<Option<_>>()?;
    // The last part fills all bytes that the others leave.
    let (last, leading) = parts.split_last().filter(|_| parts.len() <= 4)?;
    let mut bytes = last.to_be_bytes();
    for (byte, part) in bytes.iter_mut().zip(leading) {
        *byte = u8::try_from(*part).ok().filter(|_| *byte == 0)?;
    }
    Some(bytes.into())
}

/// Returns a domain in the form that all C libraries take. The root is left out, because all of them try the name itself.
fn search_domain(word: &str) -> Option<String> {
    let domain = word.strip_prefix('.').unwrap_or(word);
    let domain = domain.strip_suffix('.').unwrap_or(domain);
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_valid);
    domain.split('.').all(is_label).then(|| domain.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> ResolvConf {
        ResolvConf::parse(text.as_bytes(), "n1")
    }

    fn servers(text: &str) -> Vec<String> {
        parse(text).servers.iter().map(|server| server.address.to_string()).collect()
    }

    #[test]
    fn the_first_three_addresses_that_glibc_takes_are_the_resolvers() {
        assert_eq!(servers(""), ["127.0.0.1"]);
        assert_eq!(servers("nameserver\t192.0.2.1 # office\r\nnameserver ::1"), ["192.0.2.1", "::1"]);
        let skipped = " nameserver 192.0.2.1\nNameserver 192.0.2.1\nnameserver dns.lan\nnameserver 1.2.3.256\n\
                       nameserver 1.2.3.4.0\nnameserver 1.2.3.08\nnameserver\n;nameserver 192.0.2.1\n";
        let taken =
            "nameserver 127.2\nnameserver 0x7f.0.0.010\nnameserver 2130706435\nnameserver 127.0.0.4\n";
        assert_eq!(servers(&format!("{skipped}{taken}")), ["127.0.0.2", "127.0.0.8", "127.0.0.3"]);
        assert_eq!(parse("nameserver fe80::1%eth0").servers[0].interface.as_deref(), Some("eth0"));
    }

    #[test]
    fn the_last_line_with_domains_counts() {
        assert_eq!(
            parse("domain a\nsearch .lan . corp.example. a..b\nsearch \n").search,
            ["lan", "corp.example"]
        );
        assert_eq!(parse("search a b\ndomain c d").search, ["c"]);
        assert_eq!(ResolvConf::parse(b"# \xff", "n1.corp.example").search, ["corp.example"]);
        assert!(ResolvConf::parse(b"search .", "n1.corp.example").search.is_empty());
    }

    #[test]
    fn options_stay_within_the_limits_of_glibc() {
        let conf = parse("options unknown timeout:2s ndots:99999999999\noptions attempts:x rotate use-vc");
        assert_eq!((conf.timeout.as_secs(), conf.ndots, conf.attempts), (2, 15, 1));
        assert!(conf.rotate && conf.use_tcp);
    }
}
