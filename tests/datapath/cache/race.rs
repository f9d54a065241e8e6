//! Two CPUs read and write one entry at the same time. Neither may follow the decision of the other connection.

use std::collections::HashMap;
use std::thread;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use overlay_abi::cache::{BUCKETS, CacheKey};
use overlay_core::datapath::reconcile::tables::Program;
use overlay_packet::ip::protocol;

use super::traffic::{LOCAL, Packet, REMOTE, Way, services};
use crate::node::REDIRECT;

const PACKETS: usize = 400_000;

/// The bucket and the tag of a frame with TCP over IPv4. Connections with the same ones take turns in one entry.
fn place(frame: &[u8], device: u32, ports: u32) -> (u32, u32) {
    let addresses = u64::from_ne_bytes(frame[26..34].try_into().unwrap());
    let transport = u64::from(ports) | u64::from(protocol::TCP) << 32;
    let hash = CacheKey { addresses, transport, origin: device.into(), ..CacheKey::default() }.hash();
    ((hash >> 16) % BUCKETS, hash & 0x7fff)
}

/// A frame for a local endpoint and one for a peer, with ports that give both the same entry.
fn rivals(device: u32) -> [Vec<u8>; 2] {
    let [mut local, mut remote] = [LOCAL, REMOTE].map(|to| Packet::new(Way::Direct(to)).case().1.packet);
    let all_ports = || (1_u32..).map(|n| n.wrapping_mul(0x2545_f491) | 0x0101_0101);
    let places: HashMap<_, _> =
        all_ports().take(1 << 16).map(|ports| (place(&local, device, ports), ports)).collect();
    let shared = |ports| Some((*places.get(&place(&remote, device, ports))?, ports));
    let (one, other) = all_ports().find_map(shared).unwrap();
    local[34..38].copy_from_slice(&one.to_ne_bytes());
    remote[34..38].copy_from_slice(&other.to_ne_bytes());
    [local, remote]
}

#[test]
fn two_cpus_that_race_for_one_entry_never_mix_two_decisions() {
    let node = &mut services(false).node;
    let frames = rivals(node.netns.ifindex("ep0"));
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap();
    let cpus = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu).unwrap()).cycle().take(2);
    let run = node.runner(Program::TcEndpoint, "ep0");
    thread::scope(|scope| {
        for (turn, cpu) in (2..).zip(cpus) {
            let (run, frames, netns) = (&run, &frames, &node.netns);
            scope.spawn(move || {
                let mut only = CpuSet::new();
                only.set(cpu).and_then(|()| sched_setaffinity(Pid::from_raw(0), &only)).unwrap();
                netns.enter(|| {
                    for which in (0..PACKETS).map(|n| n / turn % 2) {
                        let (verdict, output) = run(&frames[which]);
                        assert_eq!((verdict, &output[[0, 50][which]..]), (REDIRECT, &frames[which][..]));
                    }
                });
            });
        }
    });
    let lookups = node.data_path.observer().cache_lookups().unwrap();
    assert!(
        lookups.hits.min(lookups.misses) > PACKETS as u64 / 10,
        "they have not shared the entry: {lookups:?}"
    );
}
