//! The cost for one node of a single change among 100,000 endpoints: checking facts against the grants, computing the
//! desired tables, and planning the actions. The benchmark writes nothing to the kernel, because the cost of writing
//! one entry does not depend on the number of others.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay::config::Config;
use overlay::facts::{GrantedView, NodeFact, View};
use overlay::intent::{Block, Cluster, Command, CreateNetwork, GossipKeys, Intent, State, apply};
use overlay::model::{
    Attachment, Availability, Endpoint, EndpointId, Labels, Level, MacAddr, NetnsId, NetnsRef, NetworkId,
    NetworkOptions, Node, NodeId,
};
use overlay::reconcile::desired::{DesiredTables, Host};
use overlay::reconcile::links::Underlay;
use overlay::reconcile::plan;
use overlay::reconcile::tables::Tables;

use crate::agent::{milliseconds, resident_megabytes};
use crate::report::{percentile, progress};

const NODES: u32 = 1_000;
const ENDPOINTS: u32 = 100;
const NETWORKS: u32 = 10;
const CHANGES: u32 = 50;
/// The number of addresses in each subnet that are granted to each node.
const GRANTED: u32 = ENDPOINTS / NETWORKS + CHANGES / NETWORKS;

/// The intent, the facts and the local state of one node.
struct ReconcileBench {
    intent: Arc<Intent>,
    view: View,
    attachments: BTreeMap<EndpointId, Attachment>,
    ifindexes: BTreeMap<String, u32>,
    config: Config,
    underlay: Underlay,
}

pub(crate) fn print() -> Result<()> {
    progress("making 100,000 endpoints");
    let mut bench = ReconcileBench::new()?;
    let held = resident_megabytes(std::process::id())?;
    let mut tables = DesiredTables::default();
    let started = Instant::now();
    let mut observed = bench.update(&mut tables).clone();
    let first = milliseconds(started);
    let mut granted = GrantedView::default();
    let started = Instant::now();
    granted.update(&bench.intent, &Arc::new(bench.view.clone()));
    let first_granted = milliseconds(started);
    let (mut checking, mut desired, mut plans) = (Vec::new(), Vec::new(), Vec::new());
    for change in 0..CHANGES {
        let added = endpoint(1 + change * 17, ENDPOINTS + change);
        bench.view.node_view_mut(node(1 + change * 17)).endpoints.insert(added.id, added);
        let announced = Arc::new(bench.view.clone());

        let started = Instant::now();
        let granted_facts = granted.update(&bench.intent, &announced);
        checking.push(milliseconds(started));
        ensure!(Arc::ptr_eq(&granted_facts, &announced), "{:?}", granted.ungranted_endpoints().next());
        let started = Instant::now();
        let desired_tables = bench.update(&mut tables);
        desired.push(milliseconds(started));
        let started = Instant::now();
        let plan = plan::plan_tables(desired_tables, &observed, true);
        plans.push(milliseconds(started));

        ensure!(plan.len() == 3, "an endpoint is a MAC and two addresses, not {plan:?}");
        plan.iter().for_each(|action| observed.apply(action));
    }
    let all = resident_megabytes(std::process::id())?;
    progress("");
    let title = format!("one endpoint added to {NODES} x {ENDPOINTS} in {NETWORKS} networks, ms");
    println!("\n{title:<56}{:>8}{:>8}", "median", "max");
    for (name, times) in
        [("checking facts against the grants", checking), ("desired tables", desired), ("plan", plans)]
    {
        println!("{name:<56}{:>8.1}{:>8.1}", percentile(&times, 50), percentile(&times, 100));
    }
    println!("{:<56}{first_granted:>8.1}", "checking all facts, when the agent starts");
    println!("{:<56}{first:>8.1}", "all desired tables, when the agent starts");
    println!("{:<56}{held:>8.1}", "resident memory of intent and facts, MB");
    println!("{:<56}{:>8.1}", "resident memory of the desired and observed tables, MB", all - held);
    Ok(())
}

impl ReconcileBench {
    /// Creates the state of node 0, which has endpoints in all networks.
    fn new() -> Result<Self> {
        let mut state = State::default();
        let text = String::new;
        apply(&mut state, &init_cluster())?;
        for number in 1..NODES {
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
                grants.blocks.extend((0..NODES).map(block));
            }
        }

        let mut view = View::default();
        for number in 0..NODES {
            let node_view = view.node_view_mut(node(number));
            node_view.fact = Some(NodeFact {
                vtep: vtep(number),
                underlay_mtu: 1500,
                version: text(),
                unreached: BTreeMap::new(),
                shuts_down: false,
                report: Default::default(),
            });
            node_view.endpoints =
                (0..ENDPOINTS).map(|it| endpoint(number, it)).map(|it| (it.id, it)).collect();
        }
        let config = Config::default();
        let attachments: BTreeMap<_, _> =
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
            has_vlans: false,
            ipsec: false,
            tunnel: overlay::model::TunnelStage::Off,
        };
        Ok(Self { intent: state.intent.into(), view, attachments, ifindexes, config, underlay })
    }

    fn update<'a>(&self, tables: &'a mut DesiredTables) -> &'a Tables {
        let host = Host {
            me: node(0),
            config: &self.config,
            underlay: Some(&self.underlay),
            path_mtus: &BTreeMap::new(),
            mark: 1,
        };
        tables.update(&host, &self.intent, &self.view, &self.attachments, &self.ifindexes)
    }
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
    }
}
