//! Finds out whether the tables of iptables-legacy have changed (linux/netfilter_ipv4/ip_tables.h). The kernel keeps no version of
//! them, so their bytes are compared.

use std::cell::Cell;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::fd::AsRawFd as _;

use overlay_core::datapath::firewall::Family;
use socket2::{Domain, Socket, Type};

/// The tables that can drop packets.
pub(super) const TABLES: [&str; 4] = ["filter", "mangle", "raw", "security"];

/// The socket options that describe a table, and that return its rules.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;

/// The length of `struct ipt_getinfo`. It begins with the table's name, and ends with the length of the rules.
const INFO: usize = 84;
/// The room for a table's name.
const NAME: usize = 32;
/// The length of `struct ipt_get_entries`: the name and the length of the rules. These follow.
const ENTRIES: usize = 40;

thread_local! {
    /// How often this thread has changed a table. A reload may put back the very bytes that the thread had found.
    pub(super) static WRITES: Cell<u64> = const { Cell::new(0) };
}

/// The tables that exist. To ask for another one would make the kernel create it.
pub(super) fn tables(family: Family) -> Vec<&'static str> {
    existing(family, &TABLES)
}

/// Returns those of the `wanted` tables that exist.
pub(super) fn existing(family: Family, wanted: &[&'static str]) -> Vec<&'static str> {
    let file = if family == Family::V4 { "ip_tables_names" } else { "ip6_tables_names" };
    let names = fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    wanted.iter().copied().filter(|table| names.lines().any(|name| name == *table)).collect()
}

/// A number that changes with the rules and policies.
pub(super) fn fingerprint() -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(WRITES.get());
    for family in [Family::V4, Family::V6] {
        for table in tables(family) {
            // A table that cannot be read, perhaps because it is being replaced, counts as changed.
            rules(family, table).ok_or_else(rand::random::<u64>).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// The bytes of a table, with all counters at zero.
fn rules(family: Family, table: &str) -> Option<Vec<u8>> {
    // The offsets of `next_offset` and `counters` in `struct ipt_entry` and `struct ip6t_entry`.
    let (domain, level, next_at, counters_at) = match family {
        Family::V4 => (Domain::IPV4, libc::IPPROTO_IP, 90, 96),
        Family::V6 => (Domain::IPV6, libc::IPPROTO_IPV6, 142, 152),
    };
    let socket = Socket::new(domain, Type::DGRAM, None).ok()?;
    let get = |option, start: &[u8], length: usize| {
        let mut bytes = start.to_vec();
        bytes.resize(length, 0);
        let mut length = libc::socklen_t::try_from(length).ok()?;
        // SAFETY: the kernel reads and writes at most `length` bytes, which the buffer has.
        let result = unsafe {
            libc::getsockopt(socket.as_raw_fd(), level, option, bytes.as_mut_ptr().cast(), &raw mut length)
        };
        (result == 0).then_some(bytes)
    };
    let info = get(GET_INFO, table.as_bytes(), INFO)?;
    let size = *info.last_chunk::<4>()?;
    let mut bytes =
        get(GET_ENTRIES, &[&info[..NAME], &size].concat(), ENTRIES + u32::from_ne_bytes(size) as usize)?;
    let mut rest = &mut bytes[ENTRIES..];
    while !rest.is_empty() {
        rest.get_mut(counters_at..counters_at + 16)?.fill(0);
        let next = usize::from(u16::from_ne_bytes([rest[next_at], rest[next_at + 1]]));
        rest = rest.get_mut(next.max(counters_at)..)?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use super::*;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn rules_and_policies_change_the_fingerprint_and_packets_do_not() {
        in_own_netns(async || {
            let mut seen = vec![fingerprint()];
            for (program, loopback) in [("iptables-legacy", "127.0.0.1:9"), ("ip6tables-legacy", "[::1]:9")] {
                for change in ["-A OUTPUT -p udp -m limit --limit 1/s", "-P FORWARD DROP"] {
                    assert!(
                        Command::new(program).arg("-w").args(change.split(' ')).status().unwrap().success()
                    );
                    let now = fingerprint();
                    assert!(!seen.contains(&now), "{program} {change}");
                    UdpSocket::bind(loopback).unwrap().send_to(b"", loopback).unwrap();
                    assert_eq!(fingerprint(), now);
                    seen.push(now);
                }
            }
        });
    }
}
