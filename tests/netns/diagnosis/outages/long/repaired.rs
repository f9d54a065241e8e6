//! Faults that the agent cures by itself.

use super::cause::Cause::*;
use super::outcome::Outcome::*;
use super::seed;
use super::traffic::Traffic::*;
use crate::diagnosis::outages::site::Place::*;

#[test]
fn a_tc_program_ends_the_chain() {
    seed(Requests, N2, Foreign("ends_chain"), Repaired);
}

#[test]
fn forwarding_is_switched_off() {
    seed(Requests, N1, Once("sysctl -qw net.ipv4.ip_forward=0"), Repaired);
}

#[test]
fn the_rules_are_flushed() {
    seed(Requests, N3, Once("nft flush ruleset"), Repaired);
}

#[test]
fn the_vxlan_device_is_deleted() {
    seed(Requests, N1, Once("ip link delete overlay0"), Repaired);
}

#[test]
fn a_veth_pair_is_deleted() {
    seed(Requests, N3, Once("ip link delete $VETH_DB"), Repaired);
}

#[test]
fn the_routes_to_containers_are_flushed() {
    seed(Requests, N1, Once("ip route flush table local dev overlay0"), Repaired);
}

#[test]
fn the_pins_of_the_links_are_removed() {
    seed(Requests, N2, Once("rm $BPF_N2/links/*"), Repaired);
}

#[test]
fn the_bpffs_is_unmounted() {
    seed(Requests, N2, Once("umount --lazy $BPF_N2"), Repaired);
}

#[test]
fn the_mtu_of_a_veth_pair_is_lowered() {
    seed(Requests, N3, Once("ip link set $VETH_DB mtu 1280"), Repaired);
}
