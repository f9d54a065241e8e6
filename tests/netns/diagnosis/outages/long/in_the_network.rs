//! Faults of the switch, the router and the resolver.

use super::cause::Cause::{self, *};
use super::outcome::Outcome::*;
use super::seed;
use super::servers::Program::*;
use super::traffic::Traffic::*;
use crate::diagnosis::outages::site::Place::*;

#[test]
fn a_second_machine_has_the_address_of_a_node() {
    let cause = Change(
        "ip address add 198.51.100.2/32 dev eth0; ip neigh flush all; ping -c 1 -I 198.51.100.2 198.51.100.1 || true",
        "ip address delete 198.51.100.2/32 dev eth0",
    );
    seed(Requests, Router, cause, Harm("address_conflict", "n2"));
}

#[test]
fn the_router_drops_the_replies_of_a_published_port() {
    seed(Requests, Router, Rule("ip", "forward", "tcp sport 8080 drop"), Harm("published_port_fails", "n2"));
}

#[test]
fn the_router_drops_the_connections_of_one_node() {
    let cause = Rule("ip", "forward", "ip saddr 198.51.100.1 tcp dport 80 drop");
    seed(Requests, Router, cause, Harm("outside_unanswered", "app"));
}

#[test]
fn the_router_rejects_connections() {
    let cause = Rule("ip", "forward", "tcp dport 80 reject with tcp reset");
    seed(Requests, Router, cause, Harm("outside_unanswered", "db"));
}

#[test]
fn the_router_loses_half_of_the_packets() {
    let cause = Rule("ip", "forward", "numgen random mod 2 0 drop");
    seed(Requests, Router, cause, Harm("outside_unanswered", "app"));
}

/// A veth pair takes frames for any MAC address, and a network card does not. So the switch must lose them.
#[test]
fn the_router_has_a_wrong_neighbour_entry() {
    let cause = Change(
        "bridge -n $NETNS_SWITCH fdb add 02:00:5e:10:00:99 dev router master static
         ip neigh replace 198.51.100.3 lladdr 02:00:5e:10:00:99 dev eth0 nud permanent",
        "ip neigh delete 198.51.100.3 dev eth0",
    );
    seed(Requests, Router, cause, Harm("outside_unanswered", "db"));
}

/// The router sends no ICMP error.
const DROPS_LARGE_PACKETS: Cause = Rule("ip", "forward", "meta length gt 1300 drop");

#[test]
fn the_router_drops_large_packets_to_clients() {
    seed(Downloads, Router, DROPS_LARGE_PACKETS, Harm("large_packets_lost", "files1"));
}

#[test]
fn the_router_drops_large_packets_from_a_server() {
    seed(DownloadsFromOutside, Router, DROPS_LARGE_PACKETS, Harm("large_packets_lost", "app"));
}

/// As a stateful firewall does that sees only one direction.
#[test]
fn the_router_passes_only_handshakes() {
    let cause = Rule("ip", "forward", "tcp sport 8081 tcp flags & syn == 0 drop");
    seed(Downloads, Router, cause, Harm("connections_stall", "files1"));
}

/// As a firewall does that inspects requests.
#[test]
fn the_router_resets_connections_after_the_request() {
    let cause = Rule("ip", "forward", "tcp dport 8081 tcp flags psh reject with tcp reset");
    seed(DownloadsFromOutside, Router, cause, Harm("connections_stall", "app"));
}

#[test]
fn the_resolver_fails_for_half_of_the_names() {
    seed(LookUps, Router, Replace(Resolver, BrokenResolver), Harm("lookups_fail", "n1"));
}

#[test]
fn the_switch_drops_vxlan_to_a_node() {
    let cause = Rule("bridge", "forward", "oifname n3 udp dport 4789 drop");
    seed(Requests, Switch, cause, Harm("data_port_blocked", "n3"));
}

/// As with a network card whose checksum offload is broken. The echoes pass. Bit 312 begins the inner packet's protocol.
#[test]
fn only_tcp_is_lost_in_vxlan() {
    let cause = Rule("bridge", "forward", "oifname n3 udp dport 4789 @th,312,8 6 drop");
    seed(Requests, Switch, cause, Harm("connections_fail", "app"));
}

#[test]
fn the_switch_loses_packets_of_a_node() {
    let cause = Rule("bridge", "forward", "iifname n3 numgen random mod 3 0 drop");
    seed(Requests, Switch, cause, Harm("packet_loss", "n3"));
}

#[test]
fn one_link_of_a_bundle_loses_its_flows() {
    let cause = Rule("bridge", "forward", "oifname n3 udp dport 4789 udp sport & 3 == 1 drop");
    seed(Requests, Switch, cause, Harm("packet_loss", "n3"));
}

#[test]
fn a_path_loses_large_frames() {
    let cause = Rule("bridge", "forward", "oifname n2 meta length gt 1300 drop");
    seed(Requests, Switch, cause, Contained("small_mtu", "n2"));
}

#[test]
fn two_ports_of_the_switch_are_isolated() {
    let cause = Change(
        "bridge link set dev n1 isolated on; bridge link set dev n3 isolated on",
        "bridge link set dev n1 isolated off; bridge link set dev n3 isolated off",
    );
    seed(Requests, Switch, cause, Harm("path_blocked", "n3"));
}

#[test]
fn the_cable_of_a_node_is_pulled() {
    let cause = Change("ip link set n3 nomaster", "ip link set n3 master br0");
    seed(Requests, Switch, cause, Harm("node_down", "n3"));
}
