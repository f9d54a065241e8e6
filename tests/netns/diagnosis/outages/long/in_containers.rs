//! Faults in containers, and of their programs.

use super::cause::Cause::*;
use super::outcome::Outcome::*;
use super::seed;
use super::servers::Program::*;
use super::traffic::Traffic::*;
use crate::diagnosis::outages::ONLY_OWN_SUBNET;
use crate::diagnosis::outages::site::Place::*;

#[test]
fn a_backend_admits_only_its_subnet() {
    let cause = Change(ONLY_OWN_SUBNET, "nft delete table ip own");
    seed(Requests, Web1, cause, Harm("clients_unanswered", "web1"));
}

#[test]
fn a_backend_rejects_clients_outside() {
    let cause = Rule("ip", "input", "ip saddr 192.0.2.0/24 tcp dport 80 reject with tcp reset");
    seed(Requests, Web2, cause, Harm("clients_unanswered", "web2"));
}

#[test]
fn a_backend_drops_one_client() {
    seed(Requests, Web1, Rule("ip", "input", "ip saddr $APP drop"), Harm("clients_unanswered", "web1"));
}

#[test]
fn a_backend_limits_its_rate() {
    let cause = Rule("ip", "input", "ip saddr != 10.77.0.1 tcp flags syn limit rate over 2/second drop");
    seed(Requests, Web2, cause, Harm("clients_unanswered", "web2"));
}

#[test]
fn a_vpn_takes_the_replies_of_a_backend() {
    let cause = Change(
        "ip rule add to 192.0.2.0/24 priority 1 blackhole",
        "ip rule delete to 192.0.2.0/24 priority 1",
    );
    seed(Requests, Web1, cause, Harm("clients_unanswered", "web1"));
}

#[test]
fn the_redirect_to_a_sidecar_is_left() {
    let cause = Change(
        "nft 'add table ip mesh; add chain ip mesh in { type nat hook prerouting priority -100; }; \
         add rule ip mesh in tcp dport 80 redirect to :15006'",
        "nft delete table ip mesh",
    );
    seed(Requests, Web1, cause, Contained("backend_unhealthy", "web1"));
}

#[test]
fn the_packets_of_a_backend_have_a_ttl_of_1() {
    let cause = Change("sysctl -qw net.ipv4.ip_default_ttl=1", "sysctl -qw net.ipv4.ip_default_ttl=64");
    seed(Requests, Web2, cause, Harm("published_port_fails", "n3"));
}

#[test]
fn a_backend_accepts_and_never_answers() {
    seed(Requests, Web1, Replace(Echo, Mute), Harm("requests_unanswered", "web1"));
}

#[test]
fn a_backend_accepts_and_never_reads() {
    seed(Requests, Web1, Replace(Echo, Deaf), Harm("requests_unanswered", "web1"));
}

#[test]
fn a_backend_is_frozen() {
    seed(Requests, Web1, Replace(Echo, Frozen), Harm("requests_unanswered", "web1"));
}

#[test]
fn a_backend_resets_each_request() {
    seed(Requests, Web1, Replace(Echo, Crashing), Harm("requests_unanswered", "web1"));
}

#[test]
fn a_udp_backend_is_dead() {
    seed(Datagrams, Game1, Replace(Echo, Dead), Contained("backend_unhealthy", "game1"));
}

#[test]
fn a_server_drops_all() {
    seed(Requests, Db, Rule("ip", "input", "tcp dport 80 drop"), Harm("clients_unanswered", "db"));
}

#[test]
fn the_firewall_of_a_server_keeps_its_answers_in() {
    seed(Requests, Db, Rule("ip", "output", "tcp sport 80 drop"), Harm("clients_unanswered", "db"));
}

#[test]
fn the_interface_of_a_server_is_down() {
    seed(Requests, Db, Change("ip link set eth0 down", "ip link set eth0 up"), Harm("interface_down", "db"));
}

#[test]
fn a_client_drops_the_answers() {
    seed(Requests, App, Rule("ip", "input", "ip saddr $DB drop"), Harm("connections_fail", "app"));
}

#[test]
fn the_firewall_of_a_client_keeps_it_in() {
    seed(Requests, App, Rule("ip", "output", "ip daddr $DB drop"), Harm("connections_unsent", "app"));
}

#[test]
fn a_client_has_no_ports_left() {
    let cause = Change(
        "sysctl -qw net.ipv4.ip_local_reserved_ports=1024-65535",
        "sysctl -qw net.ipv4.ip_local_reserved_ports=",
    );
    seed(Requests, App, cause, Harm("connections_unsent", "app"));
}

#[test]
fn a_container_changes_its_mac_address() {
    let cause = Change("ip link set eth0 address 02:00:5e:10:00:07", "ip link set eth0 address $MAC_APP");
    seed(Requests, App, cause, Harm("interface_changed", "app"));
}

#[test]
fn a_container_sends_from_an_address_that_it_has_given_itself() {
    let cause = Change(
        "ip address add 10.99.0.9/32 dev eth0; ip route add $DB dev eth0 src 10.99.0.9",
        "ip route delete $DB; ip address delete 10.99.0.9/32 dev eth0",
    );
    seed(Requests, App, cause, Harm("packets_dropped", "app"));
}
