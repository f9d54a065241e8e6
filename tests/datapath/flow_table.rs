//! The flow table does what a plain map does, also while all CPUs use it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Barrier;

use overlay_abi::Address;
use overlay_abi::flow_table::{PROBES, Stamp, WAYS, bucket, hash, tag};
use overlay_abi::services::{Flow, FlowKey, scope, state};
use overlayd_kernel::bpf::DataPath;
use overlayd_kernel::clock;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::netns::FLOWS;
use crate::node::TestNode;

const TCP: u8 = 6;
const UDP: u8 = 17;
const SECOND: u64 = 1_000_000_000;
const THREADS: u32 = 4;

fn key(n: u32) -> FlowKey {
    let end = |bits, port| (IpAddr::from(Ipv4Addr::from_bits(bits)).into(), port);
    FlowKey::new(scope::INGRESS, 0, TCP, end(0xc612_0000 + n, n as u16), end(0xc000_0201, 80))
}

fn number(key: &FlowKey) -> u32 {
    u32::from_be_bytes(key.source.v4_octets()) - 0xc612_0000
}

/// Each of its words tells whose flow it is, and which version of it.
fn flow(n: u32, version: u32, state: u8) -> Flow {
    let address = Address::from_words([n, version, n ^ version, !n]);
    let seen = clock::since_boot().as_nanos() as u64;
    Flow { seen, state, address, via: address, generation: version, client_port: n as u16, ..Flow::default() }
}

/// The version of a flow, which must be whole.
fn version(n: u32, found: Flow) -> u32 {
    assert_eq!(found, Flow { seen: found.seen, ..flow(n, found.generation, found.state) });
    found.generation
}

fn listed(data_path: &DataPath) -> BTreeMap<u32, u32> {
    let flows = data_path.flows().unwrap();
    let by_key: BTreeMap<_, _> =
        flows.iter().map(|(key, flow)| (number(key), version(number(key), *flow))).collect();
    assert_eq!(by_key.len(), flows.len(), "a key has two slots");
    by_key
}

/// Connections fill three quarters of the table, and attempts take the other slots again and again.
#[test]
fn connections_are_found_as_in_a_plain_map() {
    let node = TestNode::new(false);
    let (data_path, mut model, mut random) = (&node.data_path, BTreeMap::new(), StdRng::seed_from_u64(1));
    let connections = FLOWS * 3 / 4;
    for step in 0..40 * FLOWS {
        let n = random.random_range(0..connections);
        match random.random_range(0..1000) {
            0 => {
                let is_chosen = |n: u32| n % 7 == step % 7;
                let observer = data_path.observer();
                observer.delete_flows(|flow| is_chosen(flow.from.port().into())).unwrap();
                model.retain(|n, _| !is_chosen(*n));
            }
            1..200 => {
                assert!(data_path.store_flow(key(n), flow(n, step, state::ESTABLISHED)).unwrap());
                model.insert(n, step);
            }
            200..600 => {
                let n = connections + step;
                assert!(data_path.store_flow(key(n), flow(n, step, state::SYN)).unwrap());
            }
            _ => {
                let found = data_path.find_flow(key(n)).unwrap().map(|found| version(n, found));
                assert_eq!(found.as_ref(), model.get(&n), "step {step}");
            }
        }
    }
    let mut listed = listed(data_path);
    listed.retain(|n, _| *n < connections);
    assert_eq!(listed, model);
}

/// The model's kinds of flows, in the order in which they go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Spent,
    QuietStream,
    Abandoned,
    Stream,
    HalfClosed,
    Connection,
}

/// The kind of a flow that has been idle for at least a second, and the time of its last packet.
fn rank((key, flow): &(FlowKey, Flow), now: u64) -> (Kind, i64) {
    let kind = match (key.protocol, flow.state) {
        (TCP, state::SYN | state::FIN | state::RST) | (UDP, state::NONE | state::EXCHANGE) => Kind::Spent,
        (TCP, state::SERVER_FIN | state::SERVER_CLOSED) => Kind::Abandoned,
        (TCP, state::CLIENT_CLOSED) if now.wrapping_sub(flow.seen) >= 5 * SECOND => Kind::HalfClosed,
        (TCP, _) => Kind::Connection,
        _ if now.wrapping_sub(flow.seen) >= 5 * SECOND => Kind::QuietStream,
        _ => Kind::Stream,
    };
    (kind, flow.seen.cast_signed())
}

/// A new flow's time is the programs' clock here, and it stands still.
#[test]
fn a_new_flow_evicts_the_longest_idle_one_of_the_first_kind() {
    let node = TestNode::new(false);
    let (data_path, mut random) = (&node.data_path, StdRng::seed_from_u64(1));
    let (observer, now) = (data_path.observer(), Stamp::round(100 * SECOND));
    let table = observer.flow_table().unwrap();
    let store = |key, state, seen| {
        assert!(data_path.store_flow(key, Flow { seen, state, ..Flow::default() }).unwrap());
    };
    let mut numbers = 0..;
    // In a table without an unused slot, a flow's index in the list is its slot.
    while data_path.flows().unwrap().len() < (table.buckets * WAYS) as usize {
        for n in numbers.by_ref().take(100) {
            store(
                FlowKey { protocol: if n % 4 == 0 { UDP } else { TCP }, ..key(n) },
                state::ESTABLISHED,
                now,
            );
        }
    }
    let living = [state::ESTABLISHED, state::CLIENT_CLOSED, state::SERVER_FIN, state::SERVER_CLOSED];
    let of_tcp = [&living.repeat(6)[..], &[state::SYN, state::FIN, state::RST]].concat();
    let of_udp = [state::NONE, state::EXCHANGE, state::ESTABLISHED, state::ESTABLISHED];
    for (key, _) in data_path.flows().unwrap() {
        let states = if key.protocol == TCP { &of_tcp[..] } else { &of_udp };
        store(key, *states.choose(&mut random).unwrap(), now - random.random_range(SECOND..9 * SECOND));
    }
    let (mut flows, mut kinds) = (data_path.flows().unwrap(), BTreeSet::new());
    for new in numbers.take(1000).map(key) {
        let buckets = (0..PROBES).map(|probe| bucket(hash(&new, &table.secret), probe, table.buckets));
        let slots = buckets.flat_map(|bucket| bucket * WAYS..(bucket + 1) * WAYS);
        let expected = slots.map(|slot| rank(&flows[slot as usize], now)).min().unwrap();
        let counted = observer.evicted_total().unwrap();
        store(new, state::ESTABLISHED, now);
        let before = std::mem::replace(&mut flows, data_path.flows().unwrap());
        let victim = rank(&before[flows.iter().position(|(key, _)| *key == new).unwrap()], now);
        // Among spent flows, the table goes by its own clock, which counts new flows.
        assert!(victim == expected || victim.0 == Kind::Spent, "{victim:?} went before {expected:?}");
        assert_eq!(observer.evicted_total().unwrap() - counted, u64::from(victim.0 >= Kind::Abandoned));
        kinds.insert(victim.0);
    }
    assert_eq!(kinds.len(), 6, "{kinds:?}");
}

/// Each bucket of the key has another flow with its tag, and only the whole key tells them apart.
#[test]
fn a_flow_is_found_among_many_with_its_tag() {
    let node = TestNode::new(false);
    let (data_path, table) = (&node.data_path, node.data_path.observer().flow_table().unwrap());
    let place = |n, probe| {
        let hash = hash(&key(n), &table.secret);
        (bucket(hash, probe, table.buckets), tag(hash))
    };
    let store =
        |n, seen| data_path.store_flow(key(n), Flow { seen, ..flow(n, 0, state::ESTABLISHED) }).unwrap();
    let (others, now) = (1..2 * FLOWS, clock::since_boot().as_nanos() as u64);
    let others = Vec::from_iter(others.filter(|n| place(*n, 0).1 != place(0, 0).1));
    for place_of_key in BTreeSet::from_iter((0..PROBES).map(|probe| place(0, probe))) {
        assert!(store((2 * FLOWS..).find(|n| place(*n, 0) == place_of_key).unwrap(), now));
    }
    // These are older, so they evict each other. They make each bucket overflow.
    for n in others {
        assert!(store(n, now - u64::from(2 * FLOWS - n) * SECOND / 1000));
    }
    assert!(store(0, now));
    assert!(data_path.find_flow(key(0)).unwrap().is_some());
}

/// All threads store the same new keys at the same time, so that they meet at the same locks and slots.
#[test]
fn no_cpu_sees_a_part_of_a_flow_or_loses_a_connection() {
    let node = TestNode::new(false);
    let (data_path, connections, start) = (&node.data_path, FLOWS / 2, &Barrier::new(THREADS as usize));
    for n in 0..connections {
        assert!(data_path.store_flow(key(n), flow(n, 0, state::ESTABLISHED)).unwrap());
    }
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || {
                let mut random = StdRng::seed_from_u64(thread.into());
                start.wait();
                for step in 0..20 * FLOWS {
                    let new = connections + FLOWS + step;
                    data_path.store_flow(key(new), flow(new, thread, state::SYN)).unwrap();
                    let old = new - random.random_range(0..FLOWS);
                    data_path.find_flow(key(old)).unwrap().map(|found| version(old, found));
                    let open = random.random_range(0..connections);
                    assert_eq!(
                        data_path.find_flow(key(open)).unwrap().map(|found| version(open, found)),
                        Some(0)
                    );
                }
            });
        }
        for (key, found) in (0..100).flat_map(|_| data_path.flows().unwrap()) {
            version(number(&key), found);
        }
    });
    let open: BTreeSet<_> = listed(data_path).into_keys().take(connections as usize).collect();
    assert_eq!(open, (0..connections).collect());
}
