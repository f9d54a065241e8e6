//! Measures gossip in large clusters: how fast changes and failures become known, and how much traffic an idle cluster
//! has. The times are simulated, so they are the same in every run and on every machine.
//!
//! The nodes start with all facts and members, as if exchanges had delivered them. They share the memory of the records
//! that are equal on all nodes, which would otherwise take 20 GB for 1,000 nodes. Everything else is as in real nodes,
//! so memory still grows with the square of the number of nodes.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use overlay_api::model::{Endpoint, EndpointId, Labels, MacAddr, NetworkId};
use overlay_core::cluster::facts::{FactStore, NodeFact, View};

use super::world::{World, id};
use crate::gossip::node::SignatureMap;
use crate::gossip::samples::{fact, signature};

/// How many endpoints each node has.
pub(super) const ENDPOINTS: usize = 100;
/// The share of datagrams that are lost.
const LOSS: f64 = 0.01;
/// How many endpoints are added, one after the other.
const ADDITIONS: usize = 10;
/// How many nodes fail and return, one after the other.
const FAILURES: usize = 5;
/// How long the traffic of the idle cluster is measured.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// The time limits for all nodes to show an added endpoint, the failure of a node, and its return.
const ADDED_WITHIN: Duration = Duration::from_millis(100);
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(10);
const RETURNED_WITHIN: Duration = Duration::from_secs(5);

#[test]
fn a_hundred_nodes() {
    run(chosen_size(100));
}

/// `OVERLAY_SIM_NODES` sets another size than the usual one, to see how the costs grow.
pub(super) fn chosen_size(usual: usize) -> usize {
    std::env::var("OVERLAY_SIM_NODES").map_or(usual, |size| size.parse().unwrap())
}

// This needs an optimized build and takes a few minutes; `make sim` runs it.
#[cfg(not(debug_assertions))]
#[test]
fn a_thousand_nodes() {
    run(1000);
}

/// Measures a cluster of this size, and prints the results.
fn run(size: usize) {
    let started = Instant::now();
    let mut world = loaded(size);
    println!("{size} nodes with {ENDPOINTS} endpoints each, {:.0} % loss", LOSS * 100.0);
    println!("loaded in {:.1?}, with {:.2} GB of memory", started.elapsed(), memory());

    let before = world.bytes_sent;
    world.run_for(IDLE_TIME);
    let rate = |bytes: usize| bytes as f64 / size as f64 / IDLE_TIME.as_secs_f64() / 1000.0;
    let (datagrams, exchanges) = (rate(world.bytes_sent.0 - before.0), rate(world.bytes_sent.1 - before.1));
    println!(
        "idle, KB/s for each node: {datagrams:.2} in datagrams, {exchanges:.2} in exchanges (without TLS)"
    );

    let mut times = Vec::new();
    for addition in 0..ADDITIONS {
        let owner = (addition * 37 + 1) % size;
        let added = endpoint(owner, ENDPOINTS + addition);
        world.announce_endpoints(owner, endpoints(owner).chain([added.clone()]).collect());
        let is_shown = |view: &View| view.endpoints_of(id(owner)).any(|shown| *shown == added);
        times.push(run_until_all(&mut world, Duration::from_millis(1), ADDED_WITHIN, is_shown));
        world.run_for(Duration::from_secs(1));
    }
    report("all nodes show an added endpoint after", &mut times);

    let (mut failures, mut returns) = (Vec::new(), Vec::new());
    for failure in 0..FAILURES {
        let failed = (failure * 53 + 2) % size;
        world.nodes[failed] = None;
        let step = Duration::from_millis(20);
        let is_withdrawn = |view: &View| view.endpoints_of(id(failed)).next().is_none();
        failures.push(run_until_all(&mut world, step, WITHDRAWN_WITHIN, is_withdrawn));

        world.boot(failed, 2);
        world.announce_endpoints(failed, endpoints(failed).collect());
        let is_back = |view: &View| (0..size).all(|owner| view.endpoints_of(id(owner)).count() >= ENDPOINTS);
        returns.push(run_until_all(&mut world, step, RETURNED_WITHIN, is_back));
        world.run_for(Duration::from_secs(5));
    }
    report("no node shows a failed node's endpoints after", &mut failures);
    report("all nodes show a returning node's endpoints, and it shows theirs, after", &mut returns);
    let (simulated, took) = (world.now.as_secs_f64(), started.elapsed().as_secs_f64());
    println!("simulated {simulated:.0} s in {took:.1} s, with {:.1} GB of memory", memory());
}

/// The most memory that this process has held so far, in GB.
fn memory() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<f64>().unwrap() / 1e6
}

/// The facts of all nodes in a cluster of this size, and their signatures.
pub(super) fn all_facts(size: usize) -> (FactStore, SignatureMap) {
    signed_facts(size, |owner| (fact(owner as u8), endpoints(owner).collect()))
}

/// The same, if the nodes announce something else.
pub(super) fn signed_facts(
    size: usize,
    announced: impl Fn(usize) -> (NodeFact, Vec<Endpoint>),
) -> (FactStore, SignatureMap) {
    let (mut facts, mut signatures) = (FactStore::new(id(size), 1), SignatureMap::new());
    for owner in 0..size {
        let mut store = FactStore::new(id(owner), 1);
        let (fact, endpoints) = announced(owner);
        facts.merge(store.announce(&fact, &endpoints).unwrap());
        signatures.insert(id(owner), signature(id(owner), &store));
    }
    (facts, signatures)
}

/// An idle cluster in which all nodes have all facts.
fn loaded(size: usize) -> World {
    let (facts, signatures) = all_facts(size);
    // This decodes the facts once. The nodes below share the result.
    let owners = (0..size).map(id).collect();
    assert_eq!(facts.view(&owners).endpoint_count(), size * ENDPOINTS);

    let mut world = World::new(size);
    world.loss = LOSS;
    (0..size).for_each(|owner| world.announce_endpoints(owner, endpoints(owner).collect()));
    (0..size).for_each(|index| world.load(index, &facts, &signatures));
    let knows_all = |view: &View| view.endpoint_count() == size * ENDPOINTS;
    run_until_all(&mut world, Duration::from_millis(100), Duration::from_secs(10), knows_all);
    world.run_for(Duration::from_secs(30));
    world
}

/// Runs in steps until the views of all running nodes meet a condition. Returns how long it took, and panics if it took
/// longer than `limit`.
fn run_until_all(
    world: &mut World,
    step: Duration,
    limit: Duration,
    condition: impl Fn(&View) -> bool,
) -> Duration {
    let start = world.now;
    let mut missing: Vec<usize> = (0..world.nodes.len()).collect();
    loop {
        world.run_for(step);
        missing.retain(|index| world.nodes[*index].is_some() && !condition(&world.snapshot(*index).view));
        if missing.is_empty() {
            return world.now - start;
        }
        assert!(
            world.now - start < limit,
            "after {limit:?}, these nodes do not meet the condition: {missing:?}"
        );
    }
}

/// Prints the median and the maximum of measured times.
fn report(what: &str, times: &mut [Duration]) {
    times.sort_unstable();
    let (median, max) = (times[times.len() / 2].as_secs_f64(), times[times.len() - 1].as_secs_f64());
    println!("{what} {median:.3} s (median of {}), {max:.3} s (max)", times.len());
}

pub(super) fn endpoints(owner: usize) -> impl Iterator<Item = Endpoint> {
    (0..ENDPOINTS).map(move |number| endpoint(owner, number))
}

fn endpoint(owner: usize, number: usize) -> Endpoint {
    let unique = (owner * 1000 + number) as u32;
    let mut bytes = [0; 16];
    bytes[..4].copy_from_slice(&unique.to_be_bytes());
    Endpoint {
        id: EndpointId::from_bytes(bytes),
        network: NetworkId::from_bytes([1; 16]),
        name: format!("endpoint-{unique}").parse().unwrap(),
        mac: MacAddr::locally_administered([2, 0, bytes[0], bytes[1], bytes[2], bytes[3]]),
        ip4: Some(Ipv4Addr::from_bits(0x0a00_0000 + unique)),
        ip6: None,
        forward: false,
        container_info: None,
        service: None,
        aliases: vec![],
        labels: Labels::new(),
    }
}
