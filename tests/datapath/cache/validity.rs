//! What ends an entry without a write of the agent, and what goes on while it holds.

use std::net::Ipv4Addr;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use overlay_abi::services::Counter;

use super::traffic::{LOCAL, Packet, REMOTE, RST, SYN, Way, add_policies, services};
use crate::lab::address;
use crate::netns::eventually;
use crate::node::{RunOutput, TestNode};
use crate::services::{TestServices, backend_slot, vip};

const THIS_THREAD: Pid = Pid::from_raw(0);

/// The first and the last CPU that this thread may use.
fn cpus() -> [usize; 2] {
    let allowed = sched_getaffinity(THIS_THREAD).unwrap();
    let all: Vec<_> = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu).unwrap()).collect();
    [all[0], all[all.len() - 1]]
}

fn move_to(cpu: usize) {
    let mut only = CpuSet::new();
    only.set(cpu).unwrap();
    sched_setaffinity(THIS_THREAD, &only).unwrap();
}

/// The source and the destination of an IPv4 packet that enters an endpoint.
fn ends(output: &RunOutput) -> [Ipv4Addr; 2] {
    [26, 30].map(|at| Ipv4Addr::from(*output.packet[at..].first_chunk::<4>().unwrap()))
}

/// Has a cached connection to the remote backend, while new ones go to the local one.
fn with_former_backend() -> (TestServices, Packet) {
    let (mut services, packet) = (services(false), Packet::new(Way::Vip(REMOTE)));
    packet.send(&mut services.node);
    services.set_backend(REMOTE as u8, LOCAL);
    services.set_vip_backends(REMOTE as u8, &[LOCAL]);
    packet.warm_up(&mut services.node);
    (services, packet)
}

#[test]
fn a_new_connection_on_another_cpu_does_not_follow_the_former_ones_backend() {
    let [first, last] = cpus();
    move_to(first);
    let (TestServices { node, .. }, packet) = &mut with_former_backend();
    move_to(last);
    for flags in [RST, SYN] {
        Packet { flags: Some(flags), ..*packet }.send(node);
    }
    move_to(first);
    assert_eq!(ends(&packet.send(node).0)[1], address(LOCAL, false));
}

#[test]
fn a_flushed_flow_loses_its_entry() {
    let (TestServices { node, .. }, packet) = &mut with_former_backend();
    assert_ne!(node.data_path.observer().delete_flows(|_| true).unwrap(), 0);
    assert_eq!(ends(&packet.send(node).0)[1], address(LOCAL, false));
}

#[test]
fn a_flow_that_another_cpu_stores_ends_the_entry_that_has_missed_it() {
    let [first, last] = cpus();
    move_to(first);
    let node = &mut services(false).node;
    // The endpoint's first flow voids all entries.
    Packet::new(Way::Vip(LOCAL)).send(node);
    let reply = Packet { flags: None, ..Packet::new(Way::Reply(REMOTE)) };
    reply.warm_up(node);
    move_to(last);
    Packet { way: Way::Vip(REMOTE), ..reply }.send(node);
    move_to(first);
    assert_eq!(ends(&reply.send(node).0)[0], vip(REMOTE as u8, false));
}

#[test]
fn hits_count_for_their_backend() {
    let node = &mut services(false).node;
    let (program, case) = Packet { payload: 2960, gso_size: 1000, ..Packet::new(Way::Vip(REMOTE)) }.case();
    let (case, mut sent) = (case.gso_segs(3), 0);
    eventually("ten hits", || {
        node.run(program, &case, &case.packet);
        sent += 1;
        node.data_path.cache_hits().unwrap() >= 10
    });
    let slot = backend_slot(REMOTE);
    let counter = node.data_path.observer().counters([slot]).unwrap()[&slot];
    assert_eq!(counter, Counter { flows: 1, packets: 3 * sent, bytes: 3000 * sent });
}

#[test]
fn the_flows_of_a_cached_connection_stay_young() {
    let node = &mut services(false).node;
    add_policies(node);
    let packet = Packet::new(Way::Vip(LOCAL));
    packet.warm_up(node);
    let times = |node: &TestNode| Vec::from_iter(node.data_path.flows().unwrap().iter().map(|it| it.1.seen));
    let latest = times(node).into_iter().max().unwrap();
    let (program, case) = packet.case();
    eventually("all flows are renewed", || {
        node.run(program, &case, &case.packet);
        times(node).iter().all(|time| *time > latest)
    });
}
