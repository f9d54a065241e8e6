//! The size of a large cluster's intent, and the cost of a change: applying a command, computing the delta for the
//! nodes that follow the managers, and applying that delta there.

use std::hint::black_box;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::{
    Labels, NetworkId, NetworkOptions, Protocol, Publish, PublishMode, ServiceId, ServiceOptions,
};
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::{
    Command, CreateNetwork, CreateService, GrantBlock, Intent, IntentDelta, State, apply,
};

use crate::agent::{milliseconds, resident_megabytes};
use crate::reconcile::{description, init_cluster, node, pseudo_random_id};
use crate::report::{percentile, progress};

const NODES: u32 = 1_000;
const NETWORKS: u32 = 1_000;
/// The number of networks in which every node has a block.
const LARGE_NETWORKS: u32 = 10;
const SERVICES: u32 = 5_000;
const CHANGES: u32 = 500;

pub(crate) fn print() -> Result<()> {
    progress("making the intent");
    let before = resident_megabytes(std::process::id())?;
    let started = Instant::now();
    let mut state = large_cluster()?;
    let creation_time =
        milliseconds(started) / f64::from(NODES + NETWORKS + NODES * LARGE_NETWORKS + SERVICES);
    let memory = resident_megabytes(std::process::id())? - before;
    let blocks: usize = state.intent.grants.values().map(|grants| grants.blocks.len()).sum();
    progress("");
    println!("{NODES} nodes, {NETWORKS} networks, {SERVICES} services, {blocks} blocks\n");

    println!("{:<56}{:>10}{:>10}", "", "MB", "ms");
    print_size("intent as JSON, for a node that starts to follow", || serde_json::to_vec(&state.intent))?;
    print_size("state: a snapshot", || codec::encode(&state))?;
    print_size("the same without names of fields (postcard)", || postcard::to_stdvec(&state))?;
    let json = serde_json::to_vec(&state.intent)?;
    let read = median_time(|| serde_json::from_slice::<Intent>(&json));
    println!("{:<56}{:>10}{read:>10.1}", "reading that JSON", "");
    let copied = median_time(|| state.intent.clone());
    println!("{:<56}{memory:>10.1}{copied:>10.3}", "memory, and the time to clone it");
    println!("{:<56}{:>10}{creation_time:>10.3}", "one command while the intent grew", "");

    println!(
        "\n{:<36}{:>10}{:>10}{:>12}{:>12}{:>10}",
        "a change, ms", "p50", "p99", "comparing", "applying", "bytes"
    );
    for (name, command) in CHANGE_KINDS {
        progress(name);
        ChangeTimes::of(&mut state, command)?.print(name);
    }
    Ok(())
}

/// Builds the command with this number. Commands alternately create and remove an object, or change one.
type BuildCommand = fn(u32) -> Result<Command>;

const CHANGE_KINDS: [(&str, BuildCommand); 4] = [
    ("create and remove a network", |number| {
        let id = NetworkId::from_bytes(pseudo_random_id(2, NETWORKS + number / 2));
        Ok(if number % 2 == 0 {
            create_network(NETWORKS + number / 2)?
        } else {
            Command::RemoveNetwork { id }
        })
    }),
    ("create and remove a service", |number| {
        let id = ServiceId::from_bytes(pseudo_random_id(4, SERVICES + number / 2));
        Ok(if number % 2 == 0 {
            create_service(SERVICES + number / 2)?
        } else {
            Command::RemoveService { id }
        })
    }),
    ("grant a node one more block", |number| grant(number % LARGE_NETWORKS, number)),
    ("update a node", |number| {
        let version = format!("1.{number}");
        Ok(Command::PutNode(overlay_core::cluster::model::Node { version, ..description(number % NODES) }))
    }),
];

/// How long each change took, in milliseconds, and the size of its delta in bytes.
#[derive(Default)]
struct ChangeTimes {
    applied: Vec<f64>,
    compared: Vec<f64>,
    delta_applied: Vec<f64>,
    sizes: Vec<f64>,
}

impl ChangeTimes {
    fn of(state: &mut State, command: BuildCommand) -> Result<Self> {
        let mut changes = Self::default();
        let mut follower = state.intent.clone();
        for number in 0..CHANGES {
            let command = command(number)?;
            let before = state.intent.clone();
            let started = Instant::now();
            apply(state, &command)?;
            changes.applied.push(milliseconds(started));

            let started = Instant::now();
            let line = serde_json::to_vec(&IntentDelta::between(&before, &state.intent))?;
            changes.compared.push(milliseconds(started));
            changes.sizes.push(line.len() as f64);

            let started = Instant::now();
            let change: IntentDelta = serde_json::from_slice(&line)?;
            change.apply_to(&mut follower)?;
            changes.delta_applied.push(milliseconds(started));
        }
        ensure!(follower == state.intent, "the follower's intent differs from the managers'");
        Ok(changes)
    }

    fn print(&self, name: &str) {
        progress("");
        let Self { applied, compared, delta_applied, sizes } = self;
        println!(
            "{name:<36}{:>10.3}{:>10.3}{:>12.3}{:>12.3}{:>10.0}",
            percentile(applied, 50),
            percentile(applied, 99),
            percentile(compared, 50),
            percentile(delta_applied, 50),
            percentile(sizes, 50)
        );
    }
}

fn print_size<E: std::error::Error + Send + Sync + 'static>(
    name: &str,
    mut write: impl FnMut() -> Result<Vec<u8>, E>,
) -> Result<()> {
    let bytes = write()?.len();
    println!("{name:<56}{:>10.2}{:>10.1}", bytes as f64 / 1e6, median_time(write));
    Ok(())
}

/// Runs `body` several times and returns the median in milliseconds.
fn median_time<T>(mut body: impl FnMut() -> T) -> f64 {
    let rounds = (0..11).map(|_| {
        let started = Instant::now();
        let creation_time = black_box(body());
        let took = milliseconds(started);
        drop(creation_time);
        took
    });
    percentile(&rounds.collect::<Vec<_>>(), 50)
}

fn large_cluster() -> Result<State> {
    let mut state = State::default();
    apply(&mut state, &init_cluster())?;
    let nodes = (1..NODES).map(|number| Ok(Command::PutNode(description(number))));
    let networks = (0..NETWORKS).map(create_network);
    let grants = (0..LARGE_NETWORKS).flat_map(|network| (0..NODES).map(move |number| grant(network, number)));
    let services = (0..SERVICES).map(create_service);
    for command in nodes.chain(networks).chain(grants).chain(services) {
        apply(&mut state, &command?)?;
    }
    Ok(state)
}

/// The first networks are so large that every node gets blocks in them.
fn create_network(number: u32) -> Result<Command> {
    let subnets = if number < LARGE_NETWORKS {
        vec![format!("172.{}.0.0/15", 16 + 2 * number).parse()?]
    } else {
        vec![]
    };
    Ok(Command::CreateNetwork(CreateNetwork {
        id: NetworkId::from_bytes(pseudo_random_id(2, number)),
        name: format!("network-{number}").parse()?,
        subnets,
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: Labels::new(),
    }))
}

fn grant(network: u32, number: u32) -> Result<Command> {
    let subnet = format!("172.{}.0.0/15", 16 + 2 * network).parse()?;
    let network = NetworkId::from_bytes(pseudo_random_id(2, network));
    Ok(Command::GrantBlock(GrantBlock { network, node: node(number % NODES), subnet, address: None }))
}

fn create_service(number: u32) -> Result<Command> {
    let port = u16::try_from(10_000 + number).context("a port")?;
    let ports = port.to_string().parse()?;
    Ok(Command::CreateService(CreateService {
        id: ServiceId::from_bytes(pseudo_random_id(4, number)),
        name: format!("service-{number}").parse()?,
        networks: vec![NetworkId::from_bytes(pseudo_random_id(2, number % NETWORKS))],
        publish: vec![Publish::new(ports, 80, Protocol::Tcp, PublishMode::Ingress)?],
        options: ServiceOptions::default(),
        labels: Labels::new(),
    }))
}
