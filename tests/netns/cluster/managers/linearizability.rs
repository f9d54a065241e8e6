//! Under faults, the managers' responses stay linearizable, every VNI, subnet, port and address is assigned only once,
//! and the data path loses nothing.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use overlay_api::EndpointRow;
use overlay_api::model::{Network, Service};
use overlay_harness::{Lab, Node, ProbeMesh, Topology};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::clients::Clients;
use super::faults::{self, Fault};
use super::history::OperationHistory;
use crate::steps::{attach_each, create_network};

/// The number of concurrent clients.
const CLIENTS: u64 = 4;
/// The environment variable with another seed than 1. The seed of an earlier run repeats its faults and operations, but not
/// their exact timing.
const SEED: &str = "OVERLAY_SEED";

#[test]
fn three_managers_stay_linearizable_under_faults() {
    Lab::run(Topology::of(3), |lab| check_under_faults(lab, lab.nodes::<3>(), 12));
}

#[cfg(feature = "long")]
#[test]
fn long_three_managers_stay_linearizable_under_faults() {
    Lab::run(Topology::of(3), |lab| check_under_faults(lab, lab.nodes::<3>(), 150));
}

#[cfg(feature = "long")]
#[test]
fn long_five_managers_stay_linearizable_under_faults() {
    Lab::run(Topology::of(5), |lab| check_under_faults(lab, lab.nodes::<5>(), 150));
}

fn check_under_faults<const N: usize>(lab: &Lab, managers: [&Node; N], faults: usize) -> Result<()> {
    let seed = match std::env::var(SEED) {
        Ok(seed) => seed.parse().with_context(|| format!("{SEED}={seed}"))?,
        Err(_) => 1,
    };
    println!("{SEED}={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    lab.form_managers()?;
    faults::wait_until_healthy(&managers)?;
    create_network(managers[0], "base", &[], &managers)?;
    let endpoints = attach_each(lab, "base", managers)?;
    let probes = ProbeMesh::start(&endpoints.iter().collect::<Vec<_>>())?;

    let clients = Clients::of(&managers);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let client_threads: Vec<_> = (0..CLIENTS)
            .map(|_| {
                let (clients, seed) = (&clients, random.random());
                scope.spawn(move || clients.run(seed))
            })
            .collect();
        let attach_thread = scope.spawn(|| attach_until_stopped(lab, &managers, &stop));
        let injected = (0..faults).try_for_each(|number| {
            let fault = Fault::ALL[number % Fault::ALL.len()];
            println!("{number}: {fault:?}");
            faults::inject(fault, &managers, &mut random)?;
            faults::wait_until_healthy(&managers).with_context(|| format!("after {fault:?}"))
        });
        clients.stop();
        stop.store(true, Ordering::Relaxed);
        let results: Vec<_> = client_threads.into_iter().map(join).collect();
        let attached = join(attach_thread);
        injected?;
        results.into_iter().collect::<Result<()>>()?;
        attached
    })?;
    let history: OperationHistory = clients.finish(managers[0])?;
    let (invoked, completed) = history.size();
    println!("{invoked} operations, {completed} responses");
    ensure!(completed > invoked / 2, "too few operations got a response for a useful check");
    history.check()?;
    expect_no_duplicates(&managers)?;
    probes.stop_without_loss()
}

/// Attaches endpoints on all nodes in turn until `stop` is set, so the managers must allocate address blocks all the
/// time. An attach fails while its node's manager is down.
fn attach_until_stopped(lab: &Lab, nodes: &[&Node], stop: &AtomicBool) -> Result<()> {
    let (mut attached, mut tries_after_stop) = (0, 0);
    for number in 0.. {
        // On a busy machine, few attaches fit between the faults. Afterwards, all must succeed.
        tries_after_stop += usize::from(stop.load(Ordering::Relaxed));
        if tries_after_stop > 0 && attached > nodes.len() || tries_after_stop > 3 * nodes.len() {
            break;
        }
        let node = nodes[number % nodes.len()];
        let netns = lab.namespace(&format!("guest-{number}"))?;
        // A node gets a new address block for its first endpoint in each network.
        let network = format!("guests-{}", number / nodes.len());
        if number % nodes.len() == 0 {
            let _ = node.ctl_output(&["network", "create", &network])?;
        }
        let name = format!("guest-{number}");
        let flags = ["endpoint", "attach", "--netns", netns.name(), "--network", &network, "--name", &name];
        attached += usize::from(node.ctl_output(&flags)?.status.success());
    }
    ensure!(attached > nodes.len(), "only {attached} endpoints were attached");
    Ok(())
}

/// Every VNI, subnet, published port, virtual address and endpoint address must be assigned only once.
fn expect_no_duplicates(nodes: &[&Node]) -> Result<()> {
    let networks: Vec<Network> = nodes[0].ctl_json(&["network", "ls"])?;
    expect_unique("VNI", networks.iter().map(|network| network.vni.to_string()))?;
    let subnets = networks.iter().flat_map(|network| network.subnets.iter().map(|it| it.net.to_string()));
    expect_unique("subnet", subnets)?;
    let services: Vec<Service> = nodes[0].ctl_json(&["service", "ls"])?;
    let published = services.iter().flat_map(|service| &service.publish);
    expect_unique(
        "port",
        published.map(|publish| format!("{} {}", publish.protocol(), publish.published())),
    )?;
    let vips = services.iter().flat_map(|service| &service.vips);
    let vips: Vec<String> = vips.map(|vip| format!("{} {}", vip.network, vip.address)).collect();
    let endpoints: Vec<EndpointRow> = nodes[0].ctl_json(&["endpoint", "ls"])?;
    let addresses = endpoints.iter().flat_map(|row| {
        let network = row.endpoint.network;
        row.endpoint.addresses().map(move |address| format!("{network} {address}"))
    });
    expect_unique("address", addresses.chain(vips))
}

fn expect_unique(what: &str, values: impl Iterator<Item = String>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for value in values {
        ensure!(seen.insert(value.clone()), "the {what} {value} is assigned twice");
    }
    Ok(())
}

fn join<T>(handle: thread::ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
