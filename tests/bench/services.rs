//! The CPU time that services cost the agent: filling a Maglev table, and planning the data path's tables.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use overlay_api::model::{
    Availability, Endpoint, EndpointId, Labels, MacAddr, Name, NetworkId, NetworkOptions, NodeId, Protocol,
    Publish, PublishMode, ServiceId, ServiceMembership, ServiceOptions, Vni, Weight,
};
use overlay_core::cluster::facts::{NodeFact, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Network, Node, Service};
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::desired::{self, Host, ObservedHost, ServiceIndex, ServiceInput};
use overlay_core::datapath::reconcile::links::{USUAL_GSO_MAX_SIZE, Underlay};
use overlay_core::datapath::reconcile::plan::plan_services;
use overlay_core::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use overlay_core::services::lb::{BackendSlot, MaglevBackend, MaglevBackends, Slot as _, maglev};

use crate::report::median;

const ROUNDS: usize = 5;

pub(crate) fn print() -> Result<()> {
    println!("{:<36}{:>10}{:>10}", "a Maglev table", "slots", "ms");
    for backends in [10, 100, 1_000] {
        let members: MaglevBackends = (1..=backends).filter_map(member).collect();
        let size = maglev::size(&members);
        let time = median_time(|| maglev::table(id(0), &members, size));
        println!("{:<36}{size:>10}{time:>10.2}", format!("of {backends} backends"));
    }
    println!(
        "\n{:<36}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "planning the services' tables, ms", "slots", "first", "idle", "change", "one more"
    );
    for (services, backends) in [(1, 10), (1, 1_000), (100, 10), (1_000, 10), (5_000, 2)] {
        let title = format!("{services} with {backends} backends each");
        ServiceCluster::new(services, backends)?.print(&title)?;
    }
    println!();
    Ok(())
}

/// Runs `body` several times and returns the median in milliseconds.
fn median_time<T>(mut body: impl FnMut() -> T) -> f64 {
    let rounds = (0..ROUNDS).map(|_| {
        let started = Instant::now();
        black_box(body());
        started.elapsed().as_secs_f64() * 1e3
    });
    median(&rounds.collect::<Vec<_>>())
}

fn bytes(n: u32) -> [u8; 16] {
    u128::from(n).to_be_bytes()
}

fn id(n: u32) -> ServiceId {
    ServiceId::from_bytes(bytes(n))
}

fn member(n: u32) -> Option<(EndpointId, MaglevBackend)> {
    let member = MaglevBackend { slot: BackendSlot::new(n)?, weight: Weight::default() };
    Some((EndpointId::from_bytes(bytes(n)), member))
}

/// The intent and facts of a cluster with two nodes. This node has no endpoint; the other one has all of them.
struct ServiceCluster {
    intent: Intent,
    view: View,
}

impl ServiceCluster {
    fn new(services: u32, backends: u32) -> Result<Self> {
        let network = Network {
            id: NetworkId::from_bytes(bytes(1)),
            name: "bench".parse()?,
            vni: Vni::new(4097)?,
            subnets: Vec::new(),
            options: NetworkOptions::default(),
            labels: BTreeMap::new(),
            multicast: None,
        };
        let mut cluster = Self { intent: Intent::default(), view: View::default() };
        let other_node = other_node();
        let node_view = cluster.view.node_view_mut(other_node.id);
        node_view.fact = Some(NodeFact {
            vtep: IpAddr::from([192, 0, 2, 2]),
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
        });
        for number in 0..services {
            let service = service(number, network.id)?;
            for backend in number * backends..(number + 1) * backends {
                let endpoint = endpoint(backend, network.id, service.name.clone())?;
                node_view.endpoints.insert(endpoint.id, endpoint);
            }
            cluster.intent.services.insert(service.id, service);
        }
        cluster.intent.networks.insert(network.id, network);
        cluster.intent.nodes.insert(other_node.id, other_node);
        Ok(cluster)
    }

    fn print(mut self, title: &str) -> Result<()> {
        let empty = ServiceTables::default();
        let first = median_time(|| self.plan(&empty));
        let mut tables = empty.clone();
        self.plan(&empty).iter().for_each(|action| tables.apply(action));
        let idle = median_time(|| self.plan(&tables));
        let one_more = self.time_of_one_more(&mut tables)?;
        let endpoints = &mut self.view.node_view_mut(other_node().id).endpoints;
        let lowest = endpoints.keys().next().copied();
        lowest.and_then(|id| endpoints.remove(&id));
        let change = median_time(|| self.plan(&tables));
        let slots: u32 = tables.services.values().filter_map(|entry| Some(entry.all.v4?.region.size())).sum();
        println!("{title:<36}{slots:>10}{first:>10.2}{idle:>10.2}{change:>10.2}{one_more:>10.3}");
        Ok(())
    }

    /// Adds services one by one, and returns the median time of a pass that computes only what has changed.
    fn time_of_one_more(&mut self, tables: &mut ServiceTables) -> Result<f64> {
        let mut times = Vec::new();
        let mut index = self.on_host(tables, ServiceIndex::of);
        for _ in 0..ROUNDS {
            let new = service(self.intent.services.len().try_into()?, NetworkId::from_bytes(bytes(1)))?;
            self.intent.services.insert(new.id, new);
            let started = Instant::now();
            let part = self.on_host(tables, |input| index.follow(input, None));
            let (desired, observed) = part.context("the new service concerns others")?;
            let plan = plan_services(&desired, &observed);
            times.push(started.elapsed().as_secs_f64() * 1e3);
            plan.iter().for_each(|action| tables.apply(action));
        }
        Ok(median(&times))
    }

    /// Computes all services, as a pass does after the agent's start or a change of a node.
    fn plan(&self, observed: &ServiceTables) -> Vec<ServiceAction> {
        self.on_host(observed, |input| plan_services(&desired::services(input, true), observed))
    }

    fn on_host<T>(&self, observed: &ServiceTables, compute: impl FnOnce(ServiceInput<'_>) -> T) -> T {
        let config = Config::default();
        let underlay = Underlay {
            device: String::new(),
            ifindex: 2,
            others: vec![],
            vpns: vec![],
            kind: None,
            driver: None,
            vtep: IpAddr::from([192, 0, 2, 1]),
            advertised: IpAddr::from([192, 0, 2, 1]),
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
        let host = Host {
            me: NodeId::from_bytes(bytes(1)),
            config: &config,
            underlay: Some(&underlay),
            path_mtus: &BTreeMap::new(),
            mark: 1,
        };
        let (ifindexes, addresses, direct, round_trips) = Default::default();
        let observed_host = ObservedHost {
            lost_for: &BTreeMap::new(),
            ifindexes: &ifindexes,
            addresses: &addresses,
            tables: observed,
            direct: &direct,
            round_trips: &round_trips,
            now: Duration::ZERO,
        };
        let Self { intent, view, .. } = self;
        compute(ServiceInput {
            host: &host,
            intent,
            view,
            attachments: &Default::default(),
            found: observed_host,
        })
    }
}

/// The node that has all endpoints.
fn other_node() -> Node {
    Node {
        id: NodeId::from_bytes(bytes(2)),
        hostname: String::new(),
        addr: IpAddr::from([192, 0, 2, 2]),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: false,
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

fn service(number: u32, network: NetworkId) -> Result<Service> {
    let port = u16::try_from(number + 1)?.to_string().parse()?;
    Ok(Service {
        id: id(number),
        name: format!("s{number}").parse()?,
        networks: vec![network],
        publish: vec![Publish::new(port, 80, Protocol::Tcp, PublishMode::Ingress)?],
        options: ServiceOptions::default(),
        vips: Vec::new(),
        drained: Default::default(),
        labels: BTreeMap::new(),
        awaited: None,
        takes_aliases: false,
    })
}

fn endpoint(number: u32, network: NetworkId, service: Name) -> Result<Endpoint> {
    let [_, _, high, low] = number.to_be_bytes();
    Ok(Endpoint {
        id: EndpointId::from_bytes(bytes(number)),
        network,
        name: format!("c{number}").parse()?,
        mac: MacAddr::locally_administered([2, 0, 0, 0, high, low]),
        ip4: Some(Ipv4Addr::new(10, 1, high, low)),
        ip6: None,
        aliases: Vec::new(),
        labels: BTreeMap::new(),
        forward: false,
        container_info: None,
        service: Some(ServiceMembership::new(service, Weight::default())),
    })
}
