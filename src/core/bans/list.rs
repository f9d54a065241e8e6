//! Reads lists of prefixes as they are published. A line that is not understood fails the whole file: it may be a page of errors, which
//! must not replace a list.

use std::fmt::Write as _;
use std::net::IpAddr;

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use overlay_api::model::Prefix;
use overlay_api::text::{Hinted, items, shorten};

use super::crowdsec;
use crate::cluster::intent::MAX_LISTED;
use crate::text::decode_lossy;

const HINT: &str =
    "write one address, subnet or range such as 192.0.2.1-192.0.2.9 on each line; # and ; begin a comment";
pub(super) const CHECK_THE_DOWNLOAD: &str = "check the download; `overlayctl ban rm NAME` ends a list";

/// Spamhaus publishes a JSON object on each line, and the last one has no address.
const SPAMHAUS_ENTRY: &str = r#"{"cidr":"#;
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

/// What a user's file says.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListFile {
    /// Its prefixes, in ascending order.
    pub prefixes: Vec<IpNet>,
    /// Whether CrowdSec has written it. Only such a file may ban nobody, because no failed command prints it.
    pub(super) is_of_crowdsec: bool,
    /// Why it may be a failed download, although each line is valid. People also write such files.
    pub(super) doubt: Option<Hinted>,
}

/// The text in which nodes store and exchange a list.
pub fn write_list(prefixes: &[IpNet]) -> String {
    let mut text = String::new();
    for prefix in prefixes {
        _ = writeln!(text, "{prefix}");
    }
    text
}

/// Reads a user's file. A client of the API may have left its byte order mark in the text.
///
/// # Errors
/// A line is not understood as a whole, or the file is cut off, or has no prefix or too many.
pub fn read_list(text: &str) -> Result<ListFile, Hinted> {
    let (mut file, mut may_be_header) = (ListFile::default(), true);
    let (mut has_crowdsec_header, mut lacks_trailer, mut has_sentence) = (false, false, false);
    let text = decode_lossy(text.as_bytes());
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        let content = line.split(['#', ';']).next().unwrap_or_default().trim();
        lacks_trailer |= content.starts_with(SPAMHAUS_ENTRY);
        lacks_trailer &= !content.starts_with(SPAMHAUS_TRAILER);
        if content.is_empty() || content.starts_with(SPAMHAUS_TRAILER) {
            continue;
        }
        let has = |what: &str| format!("line {number} has {what}: {:?}", shorten(line.trim(), 60));
        let refuse = |flaw: Hinted| Hinted::new(has(&flaw.cause), flaw.hint);
        if content.starts_with(crowdsec::HEADER) {
            (has_crowdsec_header, file.is_of_crowdsec) = (true, true);
        } else if let Some(banned) = crowdsec::read_decision(line) {
            file.is_of_crowdsec = true;
            file.prefixes.extend(banned);
        } else if has_crowdsec_header {
            let hint = "import what cscli prints, unchanged";
            return Err(Hinted::new(has("no whole decision of CrowdSec"), hint));
        } else {
            let is_header =
                may_be_header && !content.contains("::") && !items(content).any(starts_with_digit);
            match read_entry(line, content).map_err(refuse)? {
                none if none.is_empty() && !is_header => return Err(Hinted::new(has("no address"), HINT)),
                prefixes => file.prefixes.extend(prefixes),
            }
            has_sentence |= file.prefixes.len() <= 1 && columns(content).any(|column| column.contains(' '));
        }
        may_be_header = false;
        if file.prefixes.len() > MAX_LISTED {
            return Err(Hinted::new(
                format!("the list has more than {MAX_LISTED} prefixes"),
                "join neighbours into subnets",
            ));
        }
    }
    if lacks_trailer {
        return Err(Hinted::new(
            "the list of Spamhaus lacks its last line, so it is cut off",
            "download it again",
        ));
    }
    if file.prefixes.is_empty() && !file.is_of_crowdsec {
        return Err(Hinted::new("the list has no address", CHECK_THE_DOWNLOAD));
    }
    if has_sentence && file.prefixes.len() == 1 {
        let hint = "check the download; if it is right, write # before the words";
        file.doubt = Some(Hinted::new("has words beside its only address, as an error message does", hint));
    } else if !text.ends_with(['\n', '\r']) {
        let hint = "check the download; if it is whole, end the file with a line break";
        file.doubt =
            Some(Hinted::new("ends in the middle of a line, as a download that is cut off does", hint));
    }
    file.prefixes.sort_unstable();
    file.prefixes.dedup();
    Ok(file)
}

/// Returns the subnet, unless it has host bits. Its author may have meant one address, or a download was cut off within "/24".
pub(super) fn without_host_bits(prefix: Prefix) -> Result<IpNet, Hinted> {
    if prefix.has_host_bits() {
        let hint = format!("write {} for the whole subnet, or the address without a length", prefix.net());
        return Err(Hinted::new("a subnet with host bits", hint));
    }
    Ok(prefix.canonical())
}

/// Returns the prefixes of a line, if it has an address. `content` is the line without its comment.
fn read_entry(line: &str, content: &str) -> Result<Vec<IpNet>, Hinted> {
    let mut found = items(content).filter_map(prefix);
    let addresses = || items(content).flat_map(|item| item.split('-')).filter_map(prefix).count();
    // Spreadsheets also put semicolons between columns.
    let has_further_column = line.split(';').nth(1).and_then(prefix).is_some();
    match (range(content), found.next(), found.next()) {
        _ if columns(content).any(is_sentence_about_an_address) => {
            Err(Hinted::new("words beside its address", HINT))
        }
        (None, None, _) => Ok(Vec::new()),
        (None, Some(prefix), None) if !has_further_column => Ok(vec![without_host_bits(prefix)?]),
        (Some(range), ..) if !has_further_column && addresses() == 2 => Ok(range.collect()),
        _ => Err(Hinted::new("several addresses", HINT)),
    }
}

fn columns(content: &str) -> impl Iterator<Item = &str> {
    content.split([',', '\t']).map(str::trim)
}

/// As in "allow 192.0.2.7", or in the text of an error. Only numbers and dates may follow an address in its column.
fn is_sentence_about_an_address(column: &str) -> bool {
    let has_address = |word: &str| word.split('-').any(|part| prefix(part).is_some());
    let Some((first, rest)) = column.split_once(char::is_whitespace) else { return false };
    if has_address(first) {
        !items(rest).all(|word| word == "-" || starts_with_digit(word) || has_address(word))
    } else {
        items(rest).any(has_address)
    }
}

fn prefix(column: &str) -> Option<Prefix> {
    value(column).parse().ok()
}

/// A column may have quotes, and Spamhaus writes a key before the value.
fn value(column: &str) -> &str {
    column.strip_prefix(SPAMHAUS_ENTRY).unwrap_or(column).trim_matches('"')
}

fn starts_with_digit(column: &str) -> bool {
    value(column).starts_with(|first: char| first.is_ascii_digit())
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
