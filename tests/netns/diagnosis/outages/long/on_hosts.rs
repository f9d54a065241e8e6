//! Faults on the nodes' hosts.

use super::cause::Cause::*;
use super::outcome::Outcome::*;
use super::seed;
use super::traffic::Traffic::*;
use crate::diagnosis::outages::site::Place::*;

#[test]
fn a_host_loses_its_default_route() {
    let cause = Change("ip route delete default", "ip route add default via 198.51.100.254");
    seed(Requests, N1, cause, Harm("no_way_out", "n1"));
}

#[test]
fn a_host_has_a_dead_router() {
    let cause =
        Change("ip route replace default via 198.51.100.253", "ip route replace default via 198.51.100.254");
    seed(Requests, N3, cause, Harm("no_way_out", "n3"));
}

#[test]
fn a_route_leads_nowhere() {
    let cause = Change("ip route add blackhole 192.0.2.0/24", "ip route delete blackhole 192.0.2.0/24");
    seed(Requests, N1, cause, Harm("outside_unanswered", "app"));
}

/// As after the start of a VPN, whose users then ask a published port.
#[test]
fn a_host_gets_a_route_that_overlaps_a_network() {
    let cause = Change(
        "ip route add 10.77.0.192/26 via 198.51.100.254
         ip -n $NETNS_ROUTER route add 10.77.0.250 via 192.0.2.2
         ip -n $NETNS_OUTSIDE address add 10.77.0.250/32 dev eth0
         ip -n $NETNS_OUTSIDE route add 198.51.100.1 via 192.0.2.1 src 10.77.0.250",
        "ip -n $NETNS_OUTSIDE route delete 198.51.100.1; ip route delete 10.77.0.192/26",
    );
    seed(Requests, N1, cause, Harm("route_overlap", "n1"));
}

/// A veth pair takes frames for any MAC address, and a network card does not. So the switch must lose them.
#[test]
fn a_host_has_a_wrong_permanent_neighbour_entry_of_a_peer() {
    let cause = Change(
        "bridge -n $NETNS_SWITCH fdb add 02:00:5e:10:00:99 dev n1 master static
         ip neigh replace 198.51.100.3 lladdr 02:00:5e:10:00:99 dev eth0 nud permanent",
        "ip neigh delete 198.51.100.3 dev eth0",
    );
    seed(Requests, N1, cause, Harm("wrong_neighbour", "n1"));
}

#[test]
fn a_host_drops_what_it_forwards() {
    let cause = Rule("ip", "postrouting", "ip daddr 192.0.2.2 tcp dport 80 drop");
    seed(Requests, N3, cause, Harm("outside_unanswered", "db"));
}

#[test]
fn a_host_drops_replies_early() {
    let cause = Rule("ip", "prerouting", "ip saddr 192.0.2.2 tcp sport 80 drop");
    seed(Requests, N1, cause, Harm("outside_unanswered", "app"));
}

#[test]
fn connections_are_not_tracked() {
    seed(Requests, N3, Rule("ip", "prerouting", "tcp dport 80 notrack"), Harm("outside_unanswered", "db"));
}

#[test]
fn an_ipsec_policy_has_no_keys() {
    let cause = Change(
        "ip xfrm policy add src 0.0.0.0/0 dst 192.0.2.0/24 dir out \
         tmpl src 198.51.100.1 dst 198.51.100.254 proto esp reqid 77 mode tunnel",
        "ip xfrm policy delete src 0.0.0.0/0 dst 192.0.2.0/24 dir out; ip xfrm state deleteall reqid 77",
    );
    seed(Requests, N1, cause, Harm("outside_unanswered", "app"));
}

#[test]
fn a_veth_pair_carries_only_20_kbit_a_second() {
    let cause = Change(
        "tc qdisc add dev $VETH_DB root handle 77: tbf rate 20kbit burst 4k limit 8k",
        "tc qdisc delete dev $VETH_DB root handle 77:",
    );
    seed(Requests, N3, cause, Harm("outside_unanswered", "db"));
}

#[test]
fn forwarding_is_switched_off_again_and_again() {
    seed(Requests, N1, Repeated("sysctl -qw net.ipv4.ip_forward=0"), Harm("repair_repeats", "n1"));
}

#[test]
fn the_rules_are_flushed_again_and_again() {
    seed(Requests, N3, Repeated("nft flush ruleset"), Harm("repair_repeats", "n3"));
}

#[test]
fn a_device_is_set_down_again_and_again() {
    seed(Requests, N1, Repeated("ip link set overlay0 down"), Harm("repair_repeats", "n1"));
}

/// The agent moves its own program ahead, and only the host's own packets still reach the other. That looks like a firewall.
#[test]
fn a_tc_program_drops_all() {
    seed(Requests, N3, Foreign("drops_all"), Harm("gossip_port_blocked", "n3"));
}

#[test]
fn an_xdp_program_drops_vxlan() {
    seed(Requests, N3, Foreign("drops_vxlan"), Harm("foreign_program", "n3"));
}
