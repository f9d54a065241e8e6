//! Finds the multicast groups that an interface has joined, in the calling thread's network namespace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use nix::ifaddrs::getifaddrs;
use overlay_api::model::MacAddr;

/// How many lines of a list are read. A container decides how long they are.
const MAX_LINES: usize = 1 << 14;

/// The groups of the interface with this MAC address; none if there is no such interface. The container may have renamed it.
///
/// # Errors
/// The interfaces cannot be listed.
pub fn joined(mac: MacAddr) -> Result<BTreeSet<IpAddr>> {
    let links = getifaddrs()?.filter_map(|it| it.address?.as_link_addr().copied());
    let indexes =
        BTreeSet::from_iter(links.filter(|link| link.addr() == Some(mac.bytes())).map(|link| link.ifindex()));
    let all = of_ipv4(lines("igmp")).chain(of_ipv6(lines("igmp6")));
    Ok(all.filter(|(index, _)| indexes.contains(index)).map(|(_, group)| group).collect())
}

/// A host without IPv6 lacks its file, and names of interfaces need not be UTF-8.
fn lines(name: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(format!("/proc/thread-self/net/{name}")).into_iter();
    let lines = file.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    lines.take(MAX_LINES).map(|line| String::from_utf8_lossy(&line).into_owned())
}

/// A line that starts with an interface's index comes before those of its groups, which are indented.
fn of_ipv4(lines: impl Iterator<Item = String>) -> impl Iterator<Item = (usize, IpAddr)> {
    let mut index = None;
    lines.filter_map(move |line| {
        let first = line.split_whitespace().next()?;
        if !line.starts_with('\t') {
            index = first.parse().ok();
            return None;
        }
        Some((index?, Ipv4Addr::from(u32::from_str_radix(first, 16).ok()?.to_ne_bytes()).into()))
    })
}

/// Each line has an index, a name, a group, and three more numbers.
fn of_ipv6(lines: impl Iterator<Item = String>) -> impl Iterator<Item = (usize, IpAddr)> {
    lines.filter_map(|line| {
        let mut words = line.split_whitespace();
        Some((
            words.next()?.parse().ok()?,
            Ipv6Addr::from(u128::from_str_radix(words.nth_back(3)?, 16).ok()?).into(),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{in_own_netns, ip};

    #[test]
    #[ignore = "needs root"]
    fn the_groups_of_one_interface_are_found_in_both_families() {
        in_own_netns(async || {
            ip("link add one address 02:00:00:00:00:01 up type veth peer name two");
            ip("link set two up");
            for (group, device) in
                [("239.1.2.3", "one"), ("ff05::1:3", "one"), ("239.9.9.9", "two"), ("ff05::9", "two")]
            {
                ip(&format!("address add {group} dev {device} autojoin"));
            }
            let groups = |last| joined(MacAddr::new([2, 0, 0, 0, 0, last]).unwrap()).unwrap();
            let has = |group: &str| groups(1).contains(&group.parse().unwrap());
            assert_eq!(
                ["239.1.2.3", "ff05::1:3", "239.9.9.9", "ff05::9"].map(has),
                [true, true, false, false]
            );
            assert_eq!(groups(2), BTreeSet::new());
        });
    }
}
