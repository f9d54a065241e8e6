//! Redirects a container's queries without connection tracking.
//!
//! One NAT rule makes the kernel track every packet of a namespace. So these rules rewrite each packet by itself, and take the place
//! of the NAT rules by which Docker leads port 53 to its resolver. They never say `notrack`: as soon as somebody adds a stateful
//! rule, the kernel tracks all packets again, the queries too.

use std::fs;

use anyhow::{Result, bail};
use netlink_packet_sock_diag::inet::StateFlags;
use netlink_packet_sock_diag::{AF_INET, IPPROTO_TCP, IPPROTO_UDP};
use overlay_abi::gateway_port;
use overlay_core::cluster::model::NetnsId;

use super::{ADDRESS, Route, TABLE};
use crate::firewall::nft;
use crate::{netns, sock_diag};

/// The table that replaces Docker's rules. It stays as long as the namespace, so Docker's resolver answers also after a detach and
/// under an earlier release. If Docker makes its rules again, these come first.
const RESOLVER_TABLE: &str = "overlay_docker_dns";

/// The bit of `CAP_NET_ADMIN` (capabilities(7)).
const NET_ADMIN: u64 = 1 << 12;

/// Whether no process in the namespace may change its rules. Programs that may, such as kind, copy and edit those of Docker.
pub(super) fn suits(namespace: NetnsId) -> bool {
    let capabilities = |status: String| {
        u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix("CapBnd:"))?.trim(), 16).ok()
    };
    // The calling thread may be inside, too.
    let inside =
        netns::processes().filter(|(id, path)| *id == namespace && !path.starts_with("/proc/thread-self"));
    let statuses =
        inside.filter_map(|(_, path)| fs::read_to_string(path.ancestors().nth(2)?.join("status")).ok());
    statuses.filter_map(capabilities).reduce(|all, more| all | more).is_some_and(|all| all & NET_ADMIN == 0)
}

/// Makes the rules in the calling thread's network namespace.
///
/// # Errors
/// Docker's resolver does not run, or its rules are not those of iptables-nft. Nothing has changed then.
pub(super) fn apply(route: &Route) -> Result<()> {
    // A UDP socket without a peer has the state `CLOSE`.
    let ports =
        [resolver_port(IPPROTO_UDP, StateFlags::CLOSE)?, resolver_port(IPPROTO_TCP, StateFlags::LISTEN)?];
    nft::apply(&(to_resolver(ports) + &to_gateway(route, ports)))
}

/// The port of the only socket at Docker's address with this protocol and state (sock_diag(7)). `/proc/net/tcp` would walk all
/// connections of the machine, while the container waits.
fn resolver_port(protocol: u8, state: StateFlags) -> Result<u16> {
    let mut ports = Vec::new();
    sock_diag::dump(AF_INET, protocol, state, |socket| {
        if socket.own().ip() == ADDRESS {
            ports.push(socket.own().port());
        }
    })?;
    match ports[..] {
        [port] => Ok(port),
        _ => bail!("Docker's resolver has the ports {ports:?} for protocol {protocol}"),
    }
}

/// Only loopback packets pass this chain. `accept` keeps later NAT rules from the queries, as Docker's own rules do.
fn to_resolver([udp, tcp]: [u16; 2]) -> String {
    format!(
        "flush chain ip nat DOCKER_OUTPUT
        flush chain ip nat DOCKER_POSTROUTING
        add rule ip nat DOCKER_OUTPUT accept
        table netdev {RESOLVER_TABLE}
        delete table netdev {RESOLVER_TABLE}
        table netdev {RESOLVER_TABLE} {{
            chain loopback {{
                type filter hook ingress device lo priority filter
                ip daddr {ADDRESS} udp dport 53 udp dport set {udp} accept
                ip daddr {ADDRESS} tcp dport 53 tcp dport set {tcp} accept
                ip saddr {ADDRESS} udp sport {udp} udp sport set 53
                ip saddr {ADDRESS} tcp sport {tcp} tcp sport set 53
            }}
        }}
        "
    )
}

/// - `output` comes before connection tracking and `input` after it, so a stateful firewall sees a connection to the gateway.
/// - Nearly all queries come from 127.0.0.1. `sources` remembers the others.
/// - While dockerd is away, a query for it gets port 53 back. Otherwise the gateway's socket would not recognize the ICMP error.
/// - The kernel calls the last two chains only while it tracks connections. NAT rules of others, such as those of a transparent
///   proxy, come between them, and see a query for Docker's resolver.
fn to_gateway(Route { address, gateway, .. }: &Route, [udp, tcp]: [u16; 2]) -> String {
    let port = gateway_port::DOCKER_DNS;
    format!(
        "table ip {TABLE}
        delete table ip {TABLE}
        table ip {TABLE} {{
            map sources {{ type inet_proto . inet_service : ipv4_addr; size 65535; flags dynamic,timeout; timeout 1m; }}
            chain query {{
                ip saddr 127.0.0.1 delete @sources {{ meta l4proto . th sport : ip saddr }}
                ip saddr != 127.0.0.1 update @sources {{ meta l4proto . th sport : ip saddr }}
                udp dport set {port}
                tcp dport set {port}
                ip saddr set {address} ip daddr set {gateway}
            }}
            chain response {{
                udp sport set 53
                tcp sport set 53
                ip saddr set {ADDRESS} ip daddr set 127.0.0.1
                ip daddr set meta l4proto . th dport map @sources
            }}
            chain to_docker {{
                ip saddr != {ADDRESS} meta l4proto {{ tcp, udp }} th dport 53 goto query
                ip saddr {ADDRESS} udp sport {udp} udp sport set 53
                ip saddr {ADDRESS} tcp sport {tcp} tcp sport set 53
            }}
            chain output {{
                type route hook output priority raw - 10
                ip daddr {ADDRESS} goto to_docker
            }}
            chain to_socket {{
                ip saddr {gateway} meta l4proto {{ tcp, udp }} th sport {port} goto response
                ip daddr {ADDRESS} udp dport {udp} socket transparent 0 accept
                ip daddr {ADDRESS} udp dport {udp} udp dport set 53
            }}
            chain input {{
                type filter hook input priority 110
                ip saddr {gateway} goto to_socket
                ip saddr {ADDRESS} goto to_socket
            }}
            chain before_nat {{
                type nat hook output priority -199
                ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {port} ip daddr set {ADDRESS}
            }}
            chain after_nat {{
                type nat hook output priority 1000
                ip daddr {ADDRESS} meta l4proto {{ tcp, udp }} th dport {port} ip daddr set {gateway}
                ip daddr {ADDRESS} udp dport 53 udp dport set {udp}
                ip daddr {ADDRESS} tcp dport 53 tcp dport set {tcp}
            }}
        }}"
    )
}
