//! Reads lists of prefixes as they are published. A line that is not understood fails the whole file: it may be a page of errors, which
//! must not replace a list.

use std::fmt::Write as _;
use std::net::IpAddr;

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use overlay_api::model::Prefix;
use overlay_api::text::{Hinted, items, shorten};

use crate::cluster::intent::MAX_LISTED;

const HINT: &str =
    "write one address, subnet or range such as 192.0.2.1-192.0.2.9 on each line; # and ; begin a comment";

/// Spamhaus publishes a JSON object on each line, and the last one has no address.
const SPAMHAUS_TRAILER: &str = r#"{"type":"metadata""#;

/// The content of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BanList {
    /// The hash of its text.
    pub digest: String,
    /// Its prefixes, in ascending order.
    pub prefixes: Vec<IpNet>,
}

impl BanList {
    /// Reads the text that [`write_list`] has made.
    pub fn from_stored(digest: String, text: &str) -> Option<Self> {
        let prefix = |line: &str| {
            let (address, length) = line.split_once('/')?;
            IpNet::new(address.parse().ok()?, length.parse().ok()?).ok()
        };
        Some(Self { digest, prefixes: text.lines().map(prefix).collect::<Option<_>>()? })
    }
}

/// The text in which nodes store and exchange a list.
pub fn write_list(prefixes: &[IpNet]) -> String {
    let mut text = String::new();
    for prefix in prefixes {
        _ = writeln!(text, "{prefix}");
    }
    text
}

/// Decodes a user's file. PowerShell writes UTF-16, and comments may have any encoding.
pub fn decode_list(file: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match file {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(file).into_owned(),
    }
}

/// Returns the prefixes of a user's file in ascending order, and the warning for the first one that has host bits.
///
/// # Errors
/// A line has no prefix or several, or the file has none or too many.
pub fn read_list(text: &str) -> Result<(Vec<IpNet>, Option<String>), Hinted> {
    let (mut prefixes, mut warning, mut may_be_header) = (Vec::new(), None, true);
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = line.split(['#', ';']).next().unwrap_or_default().trim();
        if content.is_empty() || content.starts_with(SPAMHAUS_TRAILER) {
            continue;
        }
        let flaw = |what| Hinted::new(format!("line {number} has {what}: {:?}", shorten(content, 60)), HINT);
        let mut found = items(content).filter_map(prefix);
        let begins_a_column =
            || content.split([',', '\t']).any(|it| items(it).next().and_then(prefix).is_some());
        match (range(content), found.next(), found.next()) {
            (Some(range), ..) => prefixes.extend(range),
            // As in "allow 192.0.2.7", or in the text of an error.
            (None, Some(_), None) if !begins_a_column() => return Err(flaw("words before its address")),
            (None, Some(prefix), None) => {
                prefixes.push(prefix.canonical());
                warning = warning.or_else(|| Some(format!("line {number}: {}", prefix.warning()?)));
            }
            (None, Some(_), Some(_)) => return Err(flaw("several addresses")),
            (None, None, _)
                if may_be_header && !content.contains("::") && !items(content).any(starts_with_digit) => {}
            (None, None, _) => return Err(flaw("no address")),
        }
        may_be_header = false;
        if prefixes.len() > MAX_LISTED {
            return Err(Hinted::new(
                format!("the list has more than {MAX_LISTED} prefixes"),
                "join neighbours into subnets",
            ));
        }
    }
    if prefixes.is_empty() {
        return Err(Hinted::new(
            "the list has no address",
            "check the download; `overlayctl ban rm NAME` ends a list",
        ));
    }
    prefixes.sort_unstable();
    prefixes.dedup();
    Ok((prefixes, warning))
}

fn prefix(column: &str) -> Option<Prefix> {
    without_scope(column).parse().ok()
}

/// A column may have quotes. Spamhaus writes a key before the value, and CrowdSec its scope.
fn without_scope(column: &str) -> &str {
    let value = column.strip_prefix(r#"{"cidr":"#).unwrap_or(column).trim_matches('"');
    value.strip_prefix("Ip:").or_else(|| value.strip_prefix("Range:")).unwrap_or(value)
}

fn starts_with_digit(column: &str) -> bool {
    without_scope(column).starts_with(|first: char| first.is_ascii_digit())
}

fn range(content: &str) -> Option<IpSubnets> {
    let (first, last) = content.split_once('-')?;
    match (first.trim().parse().ok()?, items(last).next()?.parse().ok()?) {
        (IpAddr::V4(first), IpAddr::V4(last)) if first <= last => {
            Some(Ipv4Subnets::new(first, last, 0).into())
        }
        (IpAddr::V6(first), IpAddr::V6(last)) if first <= last => {
            Some(Ipv6Subnets::new(first, last, 0).into())
        }
        _ => None,
    }
}
