//! What one more endpoint on another node costs a node that knows 1,000 of them, and one that knows 100,000. The benchmark takes
//! each step that the agent takes, from the merge of the facts to the names. The entries go into real BPF maps. It does the same for
//! one more backend, among few services and among many.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::{
    Availability, Endpoint, EndpointId, Labels, Level, MacAddr, NetworkId, NetworkOptions, NodeId, Policy,
    PolicyMode, ServiceId, ServiceMembership, ServiceOptions, Weight,
};
use overlay_core::cluster::facts::{CheckedVteps, Delta, FactStore, GrantedView, NodeFact, NodeView, View};
use overlay_core::cluster::intent::{
    Batch, Block, Cluster, Command, CreateNetwork, CreateService, GossipKeys, Intent, State, apply,
};
use overlay_core::cluster::model::{Attachment, NetnsId, NetnsRef, Node};
use overlay_core::cluster::shared::SharedMap;
use overlay_core::config::Config;
use overlay_core::containers::names::Directory;
use overlay_core::datapath::reconcile::desired::{
    self, DesiredPolicies, Host, ObservedHost, PolicyHost, ServiceIndex, ServiceInput,
};
use overlay_core::datapath::reconcile::links::{USUAL_GSO_MAX_SIZE, Underlay};
use overlay_core::datapath::reconcile::plan::{Planner, PolicyPlanner, plan_services};
use overlay_core::datapath::reconcile::scope;
use overlay_core::datapath::reconcile::tables::{PolicyTables, ServiceAction, ServiceTables, Tables};
use overlay_core::diagnosis::events::ClusterState;
use overlay_harness::{Lab, Topology};
use overlayd_kernel::bpf::{self, DataPath};

use crate::agent::{milliseconds, resident_megabytes};
use crate::report::{median, progress};

/// The numbers of nodes in the two clusters.
const SIZES: [u32; 2] = [10, 1_000];
/// The numbers of services in two further clusters, whose nodes have 10 backends for each of the most.
const SERVICES: [u32; 2] = [10, 1_000];
const NODES_WITH_SERVICES: u32 = 101;
/// The number of endpoints on each node.
const ENDPOINTS: u32 = 100;
const NETWORKS: u32 = 10;
const CHANGES: u32 = 201;
const READINGS: u32 = 9;
const FLOWS: u32 = 1024;
/// The number of addresses in each subnet that are granted to each node.
const GRANTED: u32 = ENDPOINTS / NETWORKS + 1;

const STEPS: [&str; 5] = [
    "merging and decoding the facts",
    "checking them against the intent",
    "desired tables, plan and writes",
    "names",
    "events",
];

/// The time of each of the [`STEPS`], in microseconds.
type Times = [f64; STEPS.len()];

/// What node 0 keeps from one change to the next. It has endpoints in all networks.
struct Agent {
    intent: Arc<Intent>,
    store: FactStore,
    view: Arc<View>,
    vteps: CheckedVteps,
    granted: GrantedView,
    planner: Planner,
    kernel: Tables,
    services: ServiceTables,
    index: Option<ServiceIndex>,
    data_path: DataPath,
    directory: Directory,
    local: Arc<NodeView>,
    attachments: SharedMap<EndpointId, Attachment>,
    ifindexes: BTreeMap<String, u32>,
    config: Config,
    underlay: Underlay,
}

/// A cluster, and the times that were measured in it.
struct ReconcileBench {
    agent: Agent,
    /// The store of each node, which numbers its changes.
    owners: Vec<FactStore>,
    services: u32,
    changes: Vec<Times>,
    /// The time of the first pass in milliseconds, and the memory that it has taken in MiB.
    first_pass: (f64, f64),
}

pub(crate) fn print() -> Result<()> {
    progress("making 100,000 endpoints");
    // Its nodes lend their folders for pins, and run no agents.
    let lab = Lab::new(Topology::of(4).without_capture())?;
    let folders = lab.nodes::<4>().map(|node| node.bpf_dir());
    let with_services = |n: usize| ReconcileBench::new(NODES_WITH_SERVICES, SERVICES[n], &folders[2 + n]);
    compare("one more backend, among services", SERVICES, &mut [with_services(0)?, with_services(1)?])?;
    let mut benches =
        [ReconcileBench::new(SIZES[0], 0, &folders[0])?, ReconcileBench::new(SIZES[1], 0, &folders[1])?];
    let title = format!("one more endpoint, {ENDPOINTS} a node, {NETWORKS} networks");
    compare(&title, SIZES.map(|nodes| nodes * ENDPOINTS), &mut benches)?;
    let [small, large] = benches.each_ref().map(|bench| bench.agent.time_of_a_security_identity());
    row("with a policy, in addition and without writes", [small?, large?]);
    let mut median_of = |count, step: fn(&mut Agent) -> Result<()>| {
        let [small, large] = benches.each_mut().map(|bench| {
            let time = |_| {
                let started = Instant::now();
                step(&mut bench.agent).map(|()| milliseconds(started))
            };
            anyhow::Ok(median(&(0..count).map(time).collect::<Result<Vec<_>>>()?))
        });
        anyhow::Ok([small?, large?])
    };
    let whole_passes = median_of(CHANGES, Agent::whole_pass)?;
    row("a whole pass, as after a change of a node", whole_passes.map(|ms| ms * 1e3));
    row("reading the maps and comparing all entries, ms", median_of(READINGS, Agent::read_again)?);
    row("the first pass, ms", benches.each_ref().map(|bench| bench.first_pass.0));
    row("the desired and observed tables, MiB", benches.each_ref().map(|bench| bench.first_pass.1));
    Ok(())
}

/// Measures the changes in two clusters, and prints the times of the steps.
fn compare(title: &str, [small, large]: [u32; 2], benches: &mut [ReconcileBench; 2]) -> Result<()> {
    for change in 0..CHANGES {
        benches.iter_mut().try_for_each(|bench| bench.add_and_remove(change))?;
    }
    progress("");
    println!("\n{:<56}{small:>9}{large:>9}{:>8}", format!("{title}, median us"), "ratio");
    let medians = |time: &dyn Fn(&Times) -> f64| {
        benches.each_ref().map(|bench| median(&bench.changes.iter().map(time).collect::<Vec<_>>()))
    };
    for (step, name) in STEPS.into_iter().enumerate() {
        row(name, medians(&|times| times[step]));
    }
    row("all steps (goal: a ratio of 2)", medians(&|times| times.iter().sum()));
    Ok(())
}

fn row(name: &str, [small, large]: [f64; 2]) {
    println!("{name:<56}{small:>9.1}{large:>9.1}{:>8.2}", large / small);
}

impl ReconcileBench {
    fn new(nodes: u32, services: u32, pins: &Path) -> Result<Self> {
        let (mut store, mut owners) = (FactStore::new(node(0), 1), Vec::new());
        for number in 0..nodes {
            let mut owner = FactStore::new(node(number), 1);
            store.merge(
                owner.announce(&fact(number), &endpoints(number, services)).context("the first facts")?,
            );
            owners.push(owner);
        }
        store.announce(&fact(0), &endpoints(0, services));
        bpf::ensure_bpffs(pins)?;
        let mut agent = Agent::new(intent(nodes, services)?, store, DataPath::open(pins, FLOWS)?);
        let (held, started) = (resident_megabytes(std::process::id())?, Instant::now());
        agent.whole_pass()?;
        let first_pass = (milliseconds(started), resident_megabytes(std::process::id())? - held);
        // The second one finds that the first has settled all keys.
        agent.whole_pass()?;
        agent.granted.update(&agent.intent, &agent.vteps.update(&agent.intent, &agent.view));
        agent.directory.update(&agent.intent, &agent.view, node(0), &agent.local);
        Ok(Self { agent, owners, services, changes: Vec::new(), first_pass })
    }

    /// Measures the addition of an endpoint, and removes it again.
    fn add_and_remove(&mut self, change: u32) -> Result<()> {
        let number = 1 + change * 17 % (self.owners.len() as u32 - 1);
        let owner = &mut self.owners[number as usize];
        let (usual, mut new) =
            (endpoints(number, self.services), endpoint(number, ENDPOINTS + change % NETWORKS));
        new.service = membership(change % NETWORKS, self.services);
        let more = [usual.clone(), vec![new]].concat();
        self.changes.push(self.agent.follow(owner.announce(&fact(number), &more).context("a change")?)?);
        self.agent.follow(owner.announce(&fact(number), &usual).context("a change")?).map(drop)
    }
}

impl Agent {
    fn new(intent: Intent, store: FactStore, data_path: DataPath) -> Self {
        let (config, view) = (Config::default(), store.view(&intent.nodes.keys().copied().collect()));
        let attachments: SharedMap<_, _> =
            view.endpoints_of(node(0)).map(|it| (it.id, attachment(it.clone()))).collect();
        let names = attachments.values().map(|it| it.host_ifname(&config.veth_prefix));
        let ifindexes = [config.vxlan_device.clone()].into_iter().chain(names).zip(10..).collect();
        let underlay = Underlay {
            device: "eth0".to_owned(),
            ifindex: 2,
            others: vec![],
            vpns: vec![],
            kind: None,
            driver: None,
            vtep: vtep(0),
            advertised: vtep(0),
            mtu: 1500,
            bond: None,
            is_bridged: false,
            has_vlans: false,
            vlan: None,
            has_multi_buffer_xdp: false,
            has_striding_rq: None,
            gso_max_size: USUAL_GSO_MAX_SIZE,
            ipsec: false,
            tunnel: overlay_api::model::TunnelStage::Off,
        };
        let local = view.node_view(node(0)).cloned().unwrap_or_default();
        let (intent, view) = (Arc::new(intent), Arc::new(view));
        let (vteps, granted, planner, kernel, directory) = Default::default();
        let services = ServiceTables::default();
        Self {
            index: None,
            services,
            intent,
            store,
            view,
            vteps,
            granted,
            planner,
            kernel,
            data_path,
            directory,
            local,
            attachments,
            ifindexes,
            config,
            underlay,
        }
    }

    /// Follows the change of one endpoint.
    fn follow(&mut self, delta: Delta) -> Result<Times> {
        let mut started = Instant::now();
        let mut lap = || milliseconds(std::mem::replace(&mut started, Instant::now())) * 1e3;
        let owners = BTreeSet::from([delta.owner]);
        self.store.merge(delta);
        let announced = Arc::new(self.store.refreshed(&self.view, &owners));
        ensure!(announced != self.view);
        let merging = lap();

        let view = self.granted.update(&self.intent, &self.vteps.update(&self.intent, &announced));
        ensure!(Arc::ptr_eq(&view, &announced), "{:?}", self.granted.ungranted_endpoints().next());
        let checking = lap();

        let nodes = scope::only_endpoints(node(0), &self.view, &view).context("a short pass")?;
        self.planner.update_endpoints(&view, &nodes);
        let steps = self.write_tables()?;
        ensure!(steps == 3, "an endpoint is a MAC and two addresses, not {steps} entries");
        let Self { intent, attachments, ifindexes, services, index, .. } = self;
        let plan = on_host(&self.config, &self.underlay, ifindexes, services, |host, found| {
            index.as_mut()?.follow_backends(ServiceInput { host, intent, view: &view, attachments, found })
        });
        let (desired, observed) = plan.context("a short pass for the services")?;
        self.write_services(&plan_services(&desired, &observed))?;
        let planning = lap();

        self.directory.update(&self.intent, &view, node(0), &self.local);
        let names = lap();

        let state = |view| ClusterState { intent: Arc::clone(&self.intent), view };
        let before = state(std::mem::replace(&mut self.view, Arc::clone(&view)));
        ensure!(!before.changes_to(&state(view), 0).is_empty());
        drop(before);
        Ok([merging, checking, planning, names, lap()])
    }

    /// The median time in which the tables of a policy for all containers follow one more endpoint on another node, in microseconds.
    fn time_of_a_security_identity(&self) -> Result<f64> {
        let (mut intent, mut view) = (Intent::clone(&self.intent), View::clone(&self.view));
        let mut policy = Policy::new("bench".parse()?, "all".parse()?, PolicyMode::Enforce);
        policy.incoming = Some(vec!["all port 80".parse()?]);
        intent.policies.insert(policy.name.clone(), policy);
        let (mut desired, mut planner) = (DesiredPolicies::default(), PolicyPlanner::default());
        on_host(&self.config, &self.underlay, &self.ifindexes, &self.services, |host, _| {
            let (addresses, bridge_subnets) = Default::default();
            let found = PolicyHost {
                ifindexes: &self.ifindexes,
                addresses,
                bridge_subnets,
                bridges_beside: &|_| Vec::new(),
            };
            desired.update(host, &intent, &view, &self.attachments, found, None);
        });
        let (mut tables, mut times) = (PolicyTables::default(), Vec::new());
        let new = endpoint(1, ENDPOINTS);
        for _ in 0..CHANGES {
            let endpoints = &mut view.node_view_mut(node(1)).endpoints;
            if endpoints.remove(&new.id).is_none() {
                endpoints.insert(new.id, new.clone());
            }
            let started = Instant::now();
            ensure!(desired.update_endpoints(&intent, &view), "the endpoint has a new security identity");
            let plan = planner.plan(&mut desired, &tables, true, |_, _| false);
            times.push(milliseconds(started) * 1e3);
            ensure!(!plan.is_empty(), "the endpoint has no security identity");
            plan.iter().for_each(|action| tables.apply(action));
        }
        Ok(median(&times))
    }

    /// Computes what a pass computes if more than endpoints has changed.
    fn whole_pass(&mut self) -> Result<()> {
        let Self { intent, view, attachments, ifindexes, config, underlay, planner, services, .. } = self;
        let plan = on_host(config, underlay, ifindexes, services, |host, found| {
            black_box(view.peers_to_check(host.me, underlay.vtep, underlay.mtu));
            black_box(desired::links(host, intent, view, attachments));
            planner.update(host, intent, view, attachments, ifindexes, None);
            plan_services(
                &desired::services(ServiceInput { host, intent, view, attachments, found }, true),
                services,
            )
        });
        self.write_tables()?;
        self.write_services(&plan)?;
        self.index =
            Some(on_host(&self.config, &self.underlay, &self.ifindexes, &self.services, |host, found| {
                let Self { intent, view, attachments, .. } = &*self;
                ServiceIndex::of(ServiceInput { host, intent, view, attachments, found })
            }));
        Ok(())
    }

    fn write_services(&mut self, plan: &[ServiceAction]) -> Result<()> {
        for action in plan {
            self.data_path.apply_service(action)?;
            self.services.apply(action);
        }
        Ok(())
    }

    /// Does what the agent does to find changes that others have made.
    fn read_again(&mut self) -> Result<()> {
        self.kernel = self.data_path.observe()?;
        self.planner.compare_all(&self.kernel);
        ensure!(self.write_tables()? == 0, "the maps differ from what was written");
        Ok(())
    }

    /// Returns the number of steps.
    fn write_tables(&mut self) -> Result<usize> {
        let plan = self.planner.plan(&self.kernel, true);
        for action in &plan {
            self.data_path.apply(action)?;
            self.kernel.apply(action);
        }
        Ok(plan.len())
    }
}

/// Calls `compute` with node 0.
fn on_host<T>(
    config: &Config,
    underlay: &Underlay,
    ifindexes: &BTreeMap<String, u32>,
    tables: &ServiceTables,
    compute: impl FnOnce(&Host<'_>, ObservedHost<'_>) -> T,
) -> T {
    let (path_mtus, addresses, direct, lost_for, round_trips) = Default::default();
    let host = Host { me: node(0), config, underlay: Some(underlay), path_mtus: &path_mtus, mark: 1 };
    let (addresses, direct, lost_for, round_trips) = (&addresses, &direct, &lost_for, &round_trips);
    compute(
        &host,
        ObservedHost { ifindexes, addresses, tables, direct, lost_for, round_trips, now: Duration::ZERO },
    )
}

fn intent(nodes: u32, services: u32) -> Result<Intent> {
    let mut state = State::default();
    apply(&mut state, &init_cluster())?;
    for number in 1..nodes {
        apply(&mut state, &Command::PutNode(description(number)))?;
    }
    for number in 0..NETWORKS {
        apply(&mut state, &Command::CreateNetwork(network(number)?))?;
        let grants = state.intent.grants.entry(network_id(number)).or_default();
        for ipv6 in [false, true] {
            let block = |owner| {
                let (ip4, ip6) = addresses(number, owner * GRANTED + 2);
                let first = if ipv6 { IpAddr::V6(ip6) } else { IpAddr::V4(ip4) };
                Block { node: node(owner), first, count: GRANTED, granted: 1 }
            };
            grants.blocks.extend((0..nodes).map(block));
        }
    }
    let put_services = (0..services).map(service).collect::<Result<_>>()?;
    Ok(Batch { put_services, ..Batch::default() }.result(&state.intent).map_err(|(_, error)| error)?)
}

fn service(number: u32) -> Result<CreateService> {
    Ok(CreateService {
        id: ServiceId::from_bytes(pseudo_random_id(4, number)),
        name: format!("service-{number}").parse()?,
        networks: vec![network_id(number % NETWORKS)],
        publish: vec![format!("{}:80", 20_000 + number).parse()?],
        options: ServiceOptions::default(),
        labels: Labels::new(),
    })
}

/// The membership in the service with this number, if the cluster has so many.
fn membership(number: u32, services: u32) -> Option<ServiceMembership> {
    let name = format!("service-{number}").parse().ok().filter(|_| number < services)?;
    Some(ServiceMembership::new(name, Weight::default()))
}

fn fact(number: u32) -> NodeFact {
    NodeFact {
        vtep: vtep(number),
        underlay_mtu: 1500,
        version: String::new(),
        unreached: BTreeMap::new(),
        lossy: Default::default(),
        shuts_down: false,
        direct_routing: false,
        private: Vec::new(),
        ejected: Default::default(),
        troubles: Default::default(),
        advertisements: [].into(),
        groups: Default::default(),
        spares: Default::default(),
        report: Default::default(),
        bans: Vec::new(),
        host: [].into(),
    }
}

fn endpoints(owner: u32, services: u32) -> Vec<Endpoint> {
    let service =
        |number| membership((owner * ENDPOINTS + number) % SERVICES[1], services).filter(|_| owner != 0);
    (0..ENDPOINTS).map(|number| Endpoint { service: service(number), ..endpoint(owner, number) }).collect()
}

/// The command that creates the cluster with node 0.
pub(crate) fn init_cluster() -> Command {
    let text = String::new;
    let cluster = Cluster {
        id: text(),
        epoch: 1,
        ca_cert: text(),
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys::default(),
        cert_lifetime: Cluster::CERT_LIFETIME,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Default::default(),
    };
    Command::InitCluster { cluster: cluster.into(), node: description(0), secrets: Box::default() }
}

/// Returns 16 bytes that look random, as real ids do, but are always the same for the same arguments.
pub(crate) fn pseudo_random_id(kind: u64, number: u32) -> [u8; 16] {
    // SplitMix64 by G. Steele et al.: each step is a bijection.
    let word = |salt: u64| {
        let mut mixed = (u64::from(number) << 8 | kind << 4 | salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    };
    (u128::from(word(1)) << 64 | u128::from(word(2))).to_be_bytes()
}

pub(crate) fn node(number: u32) -> NodeId {
    NodeId::from_bytes(pseudo_random_id(1, number))
}

fn vtep(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(0xc612_0001 + number).into()
}

pub(crate) fn description(number: u32) -> Node {
    Node {
        id: node(number),
        hostname: format!("node-{number}"),
        addr: vtep(number),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: number == 0,
        underlay: Vec::new(),
        version: String::new(),
        facts_key: String::new(),
        availability: Availability::Active,
        drained_at: 0,
        labels: Labels::new(),
        ca_generation: 1,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    }
}

fn network_id(number: u32) -> NetworkId {
    NetworkId::from_bytes(pseudo_random_id(2, number))
}

fn network(number: u32) -> Result<CreateNetwork> {
    Ok(CreateNetwork {
        id: network_id(number),
        name: format!("network-{number}").parse().context("a name")?,
        subnets: vec![format!("10.{number}.0.0/16").parse()?, format!("fd00:{number}::/64").parse()?],
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: Labels::new(),
    })
}

/// An endpoint of a node. The endpoints are spread evenly over the networks.
fn endpoint(owner: u32, number: u32) -> Endpoint {
    let unique = owner * 1_000 + number;
    let network = number % NETWORKS;
    let (ip4, ip6) = addresses(network, owner * GRANTED + number / NETWORKS + 2);
    Endpoint {
        id: EndpointId::new(pseudo_random_id(3, unique), network_id(network), ip4.into()),
        network: network_id(network),
        name: format!("endpoint-{unique}").parse().expect("a name as the model wants it"),
        mac: MacAddr::from_ip(ip4.into()),
        ip4: Some(ip4),
        ip6: Some(ip6),
        aliases: Vec::new(),
        labels: Labels::new(),
        forward: false,
        container_info: None,
        service: None,
    }
}

/// The addresses of a host in a network.
fn addresses(network: u32, host: u32) -> (Ipv4Addr, Ipv6Addr) {
    (
        Ipv4Addr::from_bits(0x0a00_0000 | network << 16 | host),
        Ipv6Addr::from_bits(0xfd00 << 112 | u128::from(network) << 96 | u128::from(host)),
    )
}

fn attachment(endpoint: Endpoint) -> Attachment {
    let netns = NetnsRef { path: "/run/netns/c".into(), id: NetnsId { dev: 4, ino: 1 } };
    Attachment {
        endpoint,
        netns,
        ifname: "eth0".to_owned(),
        ports: Vec::new(),
        awaits_handover: false,
        default_route: Default::default(),
        lease: None,
    }
}
