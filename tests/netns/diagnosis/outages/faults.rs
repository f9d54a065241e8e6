//! The faults that are seeded.

use self::Cause::*;
use super::ONLY_OWN_SUBNET;
use super::site::Place::{self, *};

/// A fault, and its cure.
pub(super) struct Fault {
    pub(super) name: &'static str,
    pub(super) place: Place,
    pub(super) cause: Cause,
    pub(super) cure: &'static str,
    /// The kind of finding that must name it, if that is more than any.
    pub(super) kind: Option<&'static str>,
}

pub(super) enum Cause {
    /// A shell command.
    Once(&'static str),
    /// The same, twice a second.
    Repeated(&'static str),
    /// A rule in a chain of the table `fault`: the table's family, the chain's hook, and the rule.
    Rule(&'static str, &'static str, &'static str),
    /// A foreign program at `eth0`.
    Program(&'static str),
}

const fn fault(name: &'static str, place: Place, cause: Cause, cure: &'static str) -> Fault {
    Fault { name, place, cause, cure, kind: None }
}

/// A fault that ends with its cause, or that the agent cures.
const fn passing(name: &'static str, place: Place, cause: Cause) -> Fault {
    fault(name, place, cause, "")
}

impl Fault {
    const fn named(self, kind: &'static str) -> Self {
        Self { kind: Some(kind), ..self }
    }
}

pub(super) const IN_CONTAINERS: &[Fault] = &[
    fault("a backend admits only its subnet", Web1, Once(ONLY_OWN_SUBNET), "nft delete table ip own")
        .named("clients_unanswered"),
    passing(
        "a backend rejects clients outside",
        Web2,
        Rule("ip", "input", "ip saddr 192.0.2.0/24 tcp dport 80 reject with tcp reset"),
    )
    .named("clients_unanswered"),
    passing("a backend drops one client", Web1, Rule("ip", "input", "ip saddr $APP drop")),
    passing(
        "a backend limits its rate",
        Web2,
        Rule("ip", "input", "ip saddr != 10.77.0.1 tcp flags syn limit rate over 2/second drop"),
    ),
    fault(
        "a VPN takes a backend's replies",
        Web1,
        Once("ip rule add to 192.0.2.0/24 priority 1 blackhole"),
        "ip rule delete to 192.0.2.0/24 priority 1",
    ),
    passing("a server drops all", Db, Rule("ip", "input", "tcp dport 80 drop")).named("clients_unanswered"),
    passing("a client drops the answers", App, Rule("ip", "input", "ip saddr $DB drop"))
        .named("connections_fail"),
    passing("a client's firewall keeps it in", App, Rule("ip", "output", "ip daddr $DB drop"))
        .named("connections_unsent"),
    passing("a server's firewall keeps its answers in", Db, Rule("ip", "output", "tcp sport 80 drop"))
        .named("clients_unanswered"),
    fault("a server's interface is down", Db, Once("ip link set eth0 down"), "ip link set eth0 up")
        .named("interface_down"),
];

pub(super) const ON_HOSTS: &[Fault] = &[
    fault(
        "a host loses its default route",
        N1,
        Once("ip route delete default"),
        "ip route add default via 198.51.100.254",
    )
    .named("no_way_out"),
    fault(
        "a host has a dead router",
        N3,
        Once("ip route replace default via 198.51.100.253"),
        "ip route replace default via 198.51.100.254",
    )
    .named("no_way_out"),
    fault(
        "a route leads nowhere",
        N1,
        Once("ip route add blackhole 192.0.2.0/24"),
        "ip route delete blackhole 192.0.2.0/24",
    ),
    passing(
        "a host drops what it forwards",
        N3,
        Rule("ip", "postrouting", "ip daddr 192.0.2.2 tcp dport 80 drop"),
    ),
    passing(
        "a host drops replies early",
        N1,
        Rule("ip", "prerouting", "ip saddr 192.0.2.2 tcp sport 80 drop"),
    ),
    passing("forwarding is switched off again and again", N1, Repeated("sysctl -qw net.ipv4.ip_forward=0"))
        .named("repair_repeats"),
    passing("the rules are flushed again and again", N3, Repeated("nft flush ruleset"))
        .named("repair_repeats"),
    passing("a device is set down again and again", N1, Repeated("ip link set overlay0 down"))
        .named("repair_repeats"),
    passing("a tc program drops all", N3, Program("drops_all")),
    passing("an XDP program drops VXLAN", N2, Program("drops_vxlan")).named("foreign_program"),
];

/// The agent cures these, and must say so in its log.
pub(super) const REPAIRED: &[Fault] = &[
    passing("a tc program ends the chain", N2, Program("ends_chain")),
    passing("forwarding is switched off", N1, Once("sysctl -qw net.ipv4.ip_forward=0")),
    passing("the rules are flushed", N3, Once("nft flush ruleset")),
    passing("the VXLAN device is deleted", N1, Once("ip link delete overlay0")),
    passing("a veth pair is deleted", N3, Once("ip link delete $VETH_DB")),
    passing("the routes to containers are flushed", N1, Once("ip route flush table local dev overlay0")),
    passing("the links' pins are removed", N2, Once("rm $BPF_N2/links/*")),
    passing("the bpffs is unmounted", N2, Once("umount --lazy $BPF_N2")),
];

pub(super) const IN_THE_NETWORK: &[Fault] = &[
    fault("a second machine has a node's address", Router, Once("ip address add 198.51.100.2/32 dev eth0; ip neigh flush all; ping -c 1 -I 198.51.100.2 198.51.100.1 || true"), "ip address delete 198.51.100.2/32 dev eth0").named("address_conflict"),
    passing("the router drops the published port's replies", Router, Rule("ip", "forward", "tcp sport 8080 drop")).named("published_port_fails"),
    passing("the router drops one node's connections", Router, Rule("ip", "forward", "ip saddr 198.51.100.1 tcp dport 80 drop")).named("outside_unanswered"),
    passing("the router rejects connections", Router, Rule("ip", "forward", "tcp dport 80 reject with tcp reset")).named("outside_unanswered"),
    passing("the router loses half of the packets", Router, Rule("ip", "forward", "numgen random mod 2 0 drop")),
    passing("the switch drops VXLAN to a node", Switch, Rule("bridge", "forward", "oifname n3 udp dport 4789 drop")).named("data_port_blocked"),
    passing("the switch loses packets of a node", Switch, Rule("bridge", "forward", "iifname n3 numgen random mod 3 0 drop")),
    fault("a node's cable is pulled", Switch, Once("ip link set n3 nomaster"), "ip link set n3 master br0").named("node_down"),
];

/// The list of somebody who knew neither the code nor the other lists.
pub(super) const INVENTED: &[Fault] = &[
    passing(
        "one link of a bundle loses its flows",
        Switch,
        Rule("bridge", "forward", "oifname n3 udp dport 4789 udp sport \\& 3 == 1 drop"),
    ),
    fault(
        "two ports are isolated",
        Switch,
        Once("bridge link set dev n1 isolated on; bridge link set dev n2 isolated on"),
        "bridge link set dev n1 isolated off; bridge link set dev n2 isolated off",
    ),
    passing(
        "a path loses large frames",
        Switch,
        Rule("bridge", "forward", "oifname n2 meta length gt 1300 drop"),
    ),
    fault(
        "a client has no ports left",
        App,
        Once("sysctl -qw net.ipv4.ip_local_reserved_ports=1024-65535"),
        "sysctl -qw net.ipv4.ip_local_reserved_ports=",
    ),
    fault(
        "a sidecar's redirect is left",
        Web1,
        Once(
            "nft 'add table ip mesh; add chain ip mesh in { type nat hook prerouting priority -100; }; add rule ip mesh in tcp dport 80 redirect to :15006'",
        ),
        "nft delete table ip mesh",
    ),
    fault(
        "an IPsec policy has no keys",
        N1,
        Once(
            "ip xfrm policy add src 0.0.0.0/0 dst 192.0.2.0/24 dir out tmpl src 198.51.100.1 dst 198.51.100.254 proto esp reqid 77 mode tunnel",
        ),
        "ip xfrm policy delete src 0.0.0.0/0 dst 192.0.2.0/24 dir out; ip xfrm state deleteall reqid 77",
    ),
    passing("connections are not tracked", N3, Rule("ip", "prerouting", "tcp dport 80 notrack")),
    fault(
        "a backend's packets have a TTL of 1",
        Web2,
        Once("sysctl -qw net.ipv4.ip_default_ttl=1"),
        "sysctl -qw net.ipv4.ip_default_ttl=64",
    ),
    fault(
        "a veth has 20 kbit/s",
        N3,
        Once("tc qdisc add dev $VETH_DB root handle 77: tbf rate 20kbit burst 4k limit 8k"),
        "tc qdisc delete dev $VETH_DB root handle 77:",
    ),
    fault(
        "the router has a wrong neighbour",
        Router,
        Once("ip neigh replace 198.51.100.2 lladdr 02:00:5e:10:00:99 dev eth0 nud permanent"),
        "ip neigh delete 198.51.100.2 dev eth0",
    ),
];
