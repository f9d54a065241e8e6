//! Tests of the output that users see. They need no agent.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use overlay_api::model::{
    Availability, Endpoint, EndpointId, EndpointMode, HealthState, Network, NetworkId, NetworkOptions,
    NodeId, Protocol, Publish, PublishMode, Role, Service, ServiceId, ServiceOptions, Subnet, Vip, Vni,
};
use overlay_api::{
    ApiError, BackendHealth, BackendRow, BackendState, BackendStats, ClusterInitialized, ClusterJoined,
    ClusterLeft, Counts, DataPortStatus, DockerStatus, DropCount, EndpointLocal, EndpointRow, ErrorCode,
    EvictedFlows, FailedAction, FlowProtocol, FlowRow, FlowScope, FlowState, GossipStatus, JoinToken,
    Majority, ManagerState, ManagerStatus, MeshStatus, NetworkDetail, NetworkService, NodeRow, NodeStatus,
    RefusedEndpoints, RoleStatus, ServiceDetail, ServiceRow, ServiceStats, SharedName, Stats, Status,
    UnderlayStatus, UnreachablePair,
};

use super::cluster::join::cluster_joined;
use super::cluster::membership::{cluster_initialized, cluster_left, join_instructions};
use super::endpoint::endpoints;
use super::flow::flow_list;
use super::node::nodes;
use super::service::lists::{backends, services};
use super::service::stats::{counters, rates};
use crate::error::Error;
use crate::output::{ListArgs, ListFormat, json};

const TABLE: ListArgs = ListArgs { format: ListFormat::Table, quiet: false, no_trunc: false };
const JSON: ListArgs = ListArgs { format: ListFormat::Json, ..TABLE };
const QUIET: ListArgs = ListArgs { quiet: true, ..TABLE };
const NO_TRUNC: ListArgs = ListArgs { no_trunc: true, ..TABLE };
const QUIET_NO_TRUNC: ListArgs = ListArgs { no_trunc: true, ..QUIET };

fn status(status: &Status) -> String {
    super::status::text::status(&status.clone().into(), &Default::default())
}

fn node_rows() -> Vec<NodeRow> {
    let row = |byte, hostname: &str, addr: &str| NodeRow {
        findings: vec![],
        id: NodeId::from_bytes([byte; 16]),
        hostname: hostname.into(),
        this: false,
        status: NodeStatus::Ready,
        answers: None,
        shuts_down: false,
        availability: Availability::Active,
        manager: None,
        addr: addr.parse().unwrap(),
        mtu: Some(1500),
        version: "0.1.0".into(),
    };
    vec![
        NodeRow { manager: Some(ManagerState::Leader), ..row(0x1a, "web-1", "10.0.0.1") },
        NodeRow { this: true, ..row(0x2b, "web-2.example.org", "10.0.0.2") },
        NodeRow {
            status: NodeStatus::Restarting,
            manager: Some(ManagerState::Reachable),
            ..row(0x3b, "cache", "10.0.0.4")
        },
        NodeRow {
            status: NodeStatus::Down,
            mtu: None,
            availability: Availability::Drain,
            manager: Some(ManagerState::Unreachable),
            ..row(0x3c, "db", "fd00::3")
        },
    ]
}

fn network(byte: u8, name: &str, subnets: &[&str]) -> Network {
    Network {
        id: NetworkId::from_bytes([byte; 16]),
        name: name.parse().unwrap(),
        vni: Vni::new(4096 + u32::from(byte)).unwrap(),
        subnets: subnets.iter().map(|net| Subnet::new(net.parse().unwrap(), None).unwrap()).collect(),
        options: NetworkOptions::default(),
        labels: BTreeMap::from([("team".into(), "web".into())]),
    }
}

fn endpoint_rows() -> Vec<EndpointRow> {
    let row = |byte, name: &str, ip6: Option<&str>| EndpointRow {
        ignored: None,
        endpoint: Endpoint {
            id: EndpointId::from_bytes([byte; 16]),
            network: NetworkId::from_bytes([0x4d; 16]),
            name: name.parse().unwrap(),
            mac: overlay_api::model::MacAddr::locally_administered([byte; 6]),
            ip4: Some([10, 1, 0, byte].into()),
            ip6: ip6.map(|ip6| ip6.parse().unwrap()),
            aliases: vec!["www".parse().unwrap()],
            labels: BTreeMap::new(),
            forward: false,
            container_info: None,
            service: None,
        },
        network_name: "mynet".parse().unwrap(),
        node: NodeId::from_bytes([0x2b; 16]),
        hostname: "web-2.example.org".into(),
        local: None,
    };
    let local = EndpointLocal {
        ports: vec![],
        addresses: vec!["10.1.0.2/16".parse().unwrap()],
        gateways: vec![[10, 1, 0, 1].into()],
        resolvers: vec![[10, 1, 0, 1].into()],
        dns_zone: "overlay.internal".to_owned(),
        dns_search: Vec::new(),
        host_addresses: vec![[240, 0, 0, 7].into()],
        netns: "/run/netns/blue".into(),
        ifname: "eth0".into(),
        host_ifname: "ovl5e5e5e5e5e5".into(),
        missing: None,
        handover_ifname: None,
    };
    let missing = EndpointLocal {
        missing: Some("network namespace blue".into()),
        host_addresses: vec![],
        ..local.clone()
    };
    vec![
        EndpointRow { local: Some(local), ..row(0x5e, "web", Some("fd00:1::5e")) },
        EndpointRow { local: Some(missing), ..row(0x5f, "gone", None) },
        row(0x6f, "a-long-endpoint-name", None),
    ]
}

fn service_rows() -> Vec<ServiceRow> {
    let publish = |ports: &str, target, protocol, mode| {
        Publish::new(ports.parse().unwrap(), target, protocol, mode).unwrap()
    };
    let network = NetworkId::from_bytes([0x4d; 16]);
    let web = Service {
        id: ServiceId::from_bytes([0x8c; 16]),
        name: "web".parse().unwrap(),
        networks: vec![network],
        publish: vec![
            publish("8080", 80, Protocol::Tcp, PublishMode::Ingress),
            publish("8000-8010", 80, Protocol::Udp, PublishMode::Host),
        ],
        options: ServiceOptions::default(),
        vips: vec![Vip { network, address: "10.1.0.127".parse().unwrap() }],
        drained: [(EndpointId::from_bytes([0x6f; 16]), 0)].into(),
        labels: BTreeMap::new(),
    };
    let dns = Service {
        id: ServiceId::from_bytes([0x9d; 16]),
        name: "a-long-service-name".parse().unwrap(),
        publish: vec![],
        options: ServiceOptions {
            endpoint_mode: EndpointMode::Dnsrr,
            affinity: "client-ip".parse().unwrap(),
            stop_grace_period: "1m30s".parse().unwrap(),
            ..ServiceOptions::default()
        },
        vips: vec![],
        ..web.clone()
    };
    vec![
        ServiceRow { service: web, backends: 3, backends_active: 1 },
        ServiceRow { service: dns, backends: 0, backends_active: 0 },
    ]
}

fn backend_rows() -> Vec<BackendRow> {
    let row = |byte, name: &str, state| BackendRow {
        id: EndpointId::from_bytes([byte; 16]),
        name: name.parse().unwrap(),
        network_name: "mynet".parse().unwrap(),
        addresses: vec![[10, 1, 0, byte].into(), "fd00:1::5e".parse().unwrap()],
        node: NodeId::from_bytes([0x2b; 16]),
        hostname: "web-2.example.org".into(),
        weight: 1,
        state,
        health: None,
        standby: None,
        ignored: None,
        other_endpoints: Vec::new(),
    };
    let health = |state, seconds, error: Option<&str>| {
        Some(BackendHealth { state, seconds, error: error.map(str::to_owned) })
    };
    vec![
        BackendRow { weight: 1000, ..row(0x5e, "web1", BackendState::Active) },
        BackendRow {
            health: health(HealthState::Healthy, 90, None),
            ..row(0x8f, "web4", BackendState::Active)
        },
        BackendRow {
            health: health(HealthState::Unhealthy, 5, Some("TCP port 80 refuses connections")),
            ..row(0x9f, "web5", BackendState::Unhealthy)
        },
        row(0x6f, "web2", BackendState::Drained),
        BackendRow { hostname: "db".into(), ..row(0x7f, "web3", BackendState::NodeDrained) },
    ]
}

fn flow_rows() -> Vec<FlowRow> {
    let client = "203.0.113.9:40000".parse().unwrap();
    let to_web = || FlowRow {
        scope: FlowScope::Ingress,
        protocol: FlowProtocol::Tcp,
        network_name: None,
        from: client,
        to: "192.0.2.1:8080".parse().unwrap(),
        translated: None,
        service: Some("web".to_owned()),
        backend: Some("web1".to_owned()),
        backend_gone: false,
        state: FlowState::Established,
        idle_seconds: 0,
    };
    let network_name = || "mynet".parse().ok();
    vec![
        to_web(),
        FlowRow {
            scope: FlowScope::Reply,
            network_name: network_name(),
            from: "10.1.0.94:80".parse().unwrap(),
            to: client,
            translated: "192.0.2.1:8080".parse().ok(),
            ..to_web()
        },
        FlowRow { service: None, backend: None, backend_gone: true, idle_seconds: 432_000, ..to_web() },
        FlowRow {
            scope: FlowScope::VipReply,
            protocol: FlowProtocol::Udp,
            network_name: network_name(),
            from: "[2001:db8::1]:7".parse().unwrap(),
            to: "[2001:db8:1::1]:61000".parse().unwrap(),
            service: None,
            backend: None,
            state: FlowState::New,
            idle_seconds: 29,
            ..to_web()
        },
    ]
}

fn stats_of(flows: u64, dropped: u64) -> Stats {
    let backend = |byte, name: &str, hostname: &str, flows| BackendStats {
        id: EndpointId::from_bytes([byte; 16]),
        name: name.parse().unwrap(),
        hostname: hostname.to_owned(),
        counts: Counts { flows, packets: 10 * flows, bytes: 1000 * flows },
    };
    let meaning = "A client came to a service that has no backend.".to_owned();
    let service = |byte, name: &str, backends| ServiceStats {
        id: ServiceId::from_bytes([byte; 16]),
        name: name.parse().unwrap(),
        backends,
        drops: BTreeMap::new(),
    };
    Stats {
        services: vec![
            service(0x8c, "web", vec![backend(1, "web1", "n1", flows), backend(2, "web2", "n2", 7)]),
            ServiceStats {
                drops: [("no_backend".to_owned(), DropCount { packets: dropped, meaning })].into(),
                ..service(0x9d, "api", vec![])
            },
        ],
        ..Stats::default()
    }
}

fn status_of_a_ready_worker() -> Status {
    Status {
        version: "0.1.0".into(),
        node: Some(NodeId::from_bytes([0x2b; 16])),
        hostname: "web-2".into(),
        ready: true,
        waiting_for: vec![],
        findings: vec![],
        manager: Some(ManagerStatus {
            addr: "10.0.0.1:2377".parse().unwrap(),
            reachable: true,
            cause: None,
            majority: Majority::Answers,
        }),
        manager_role: None,
        intent_version: 12,
        level: None,
        nodes_alive: 3,
        nodes_total: 3,
        worker_ports: None,
        networks: 2,
        endpoints_local: 4,
        endpoints_total: 9,
        data_port: DataPortStatus { port: 4789, asked: 2, reached: 2, ..DataPortStatus::default() },
        mesh: Some(MeshStatus { hook: "tc".to_owned(), why: "mesh_hook is set to tc".to_owned() }),
        docker: Some(DockerStatus::Ready),
        underlay: Some(UnderlayStatus {
            device: "eth0".into(),
            vtep: "10.0.0.2".parse().unwrap(),
            mtu: 1500,
        }),
        failures: vec![],
        drops: BTreeMap::new(),
        refused: vec![],
        unrecovered: Vec::new(),
        shared_names: vec![],
        omitted_labels: vec![],
        firewall: vec![],
        evicted_flows: vec![],
        gossip: GossipStatus { pushes_sent: 5, syncs: 7, ..GossipStatus::default() },
        ignored_labels: Vec::new(),
        encryption: Default::default(),
        tunnel: None,
    }
}

fn status_with_problems() -> Status {
    let failure = |action: &str, cause: &str, attempts| FailedAction {
        action: action.into(),
        cause: cause.into(),
        attempts,
    };
    let drop = |packets, meaning: &str| DropCount { packets, meaning: meaning.into() };
    Status {
        ready: false,
        waiting_for: vec!["the manager at 10.0.0.1:2377".into(), "facts of 1 node".into()],
        docker: Some(DockerStatus::NoDriver),
        manager: Some(ManagerStatus {
            addr: "10.0.0.1:2377".parse().unwrap(),
            reachable: false,
            cause: Some("Connection refused".to_owned()),
            majority: Majority::Unknown,
        }),
        manager_role: Some(RoleStatus {
            error: Some("raft.redb: No space left on device (os error 28)".into()),
            ..RoleStatus::default()
        }),
        nodes_alive: 2,
        data_port: DataPortStatus {
            port: 4789,
            asked: 3,
            not_direct: 1,
            reached: 1,
            unknown: vec!["web-4".into()],
            unreached: vec![
                UnreachablePair { from: "web-2".into(), to: "db".into(), seconds: 14 },
                UnreachablePair { from: "db".into(), to: "web-2".into(), seconds: 3700 },
            ],
        },
        failures: vec![
            failure("create the device overlay0", "another one has UDP port 4789", 17),
            failure("attach tc_endpoint to ovl5e5e5e5e5e5", "No such device", 1),
        ],
        drops: BTreeMap::from([
            (
                "unknown_vtep".into(),
                drop(1201, "VXLAN from an address that is no node's; is a firewall translating addresses?"),
            ),
            ("spoofed_source".into(), drop(3, "an endpoint sent with an address that is not its own")),
        ]),
        shared_names: vec![SharedName {
            name: "mynet/web".to_owned(),
            hostnames: vec!["host-1".to_owned(), "host-2".to_owned()],
        }],
        evicted_flows: vec![EvictedFlows { user: "mynet/proxy".into(), flows: 812 }],
        refused: vec![RefusedEndpoints {
            hostname: "web-3".into(),
            endpoints: 2,
            endpoint: "mynet/thief".into(),
            claim: "the MAC address 06:6f:0a:01:00:09".into(),
            holder: Some("mynet/db on web-1".into()),
        }],
        gossip: GossipStatus {
            refused: BTreeMap::from([(
                "forged".into(),
                drop(4, "not sealed with the cluster's key, or altered on the way"),
            )]),
            ..status_of_a_ready_worker().gossip
        },
        ..status_of_a_ready_worker()
    }
}

#[test]
fn tables_of_nodes_networks_and_endpoints() {
    let mut networks =
        [network(0x4d, "mynet", &["10.1.0.0/24"]), network(0x7a, "b", &["10.2.0.0/24", "fd02::/64"])];
    networks[1].labels.insert("overlay.multicast".into(), "true".into());
    insta::assert_snapshot!("node_ls", nodes(&node_rows(), TABLE).unwrap());
    insta::assert_snapshot!("network_ls", super::network::networks(&networks, TABLE).unwrap());
    insta::assert_snapshot!("endpoint_ls", endpoints(&endpoint_rows(), TABLE).unwrap());
    insta::assert_snapshot!("node_ls_no_trunc", nodes(&node_rows(), NO_TRUNC).unwrap());
    insta::assert_snapshot!("network_ls_no_trunc", super::network::networks(&networks, NO_TRUNC).unwrap());
    insta::assert_snapshot!("endpoint_ls_no_trunc", endpoints(&endpoint_rows(), NO_TRUNC).unwrap());
    insta::assert_snapshot!("endpoint_ls_empty", endpoints(&[], TABLE).unwrap());
}

#[test]
fn tables_of_services() {
    let mut listed = Vec::from_iter(service_rows().into_iter().map(overlay_api::ListedService::from));
    insta::assert_snapshot!("service_ls", services(&listed, TABLE).unwrap());
    insta::assert_snapshot!("service_ls_json", services(&listed[..1], JSON).unwrap());
    insta::assert_snapshot!("service_ps", backends(&backend_rows(), TABLE).unwrap());
    insta::assert_snapshot!("service_ps_json", backends(&backend_rows()[..1], JSON).unwrap());
    assert_eq!(services(&listed[..1], QUIET).unwrap(), "8c8c8c8c8c8c\n");
    listed[1].egress = Some(overlay_api::EgressAddress::new("front"));
    let table = services(&listed, TABLE).unwrap();
    assert!(table.contains("EGRESS\n") && table.ends_with("front (missing)\n"), "{table}");
    assert_eq!(backends(&backend_rows()[..1], QUIET_NO_TRUNC).unwrap(), "5e".repeat(16) + "\n");
}

#[test]
fn counters_and_rates_of_services() {
    let (before, now) = (stats_of(100, 3), stats_of(400, 9));
    insta::assert_snapshot!("service_stats", counters(&now, TABLE.table_args()));
    insta::assert_snapshot!("service_stats_json", json(&now.services).unwrap());
    insta::assert_snapshot!(
        "service_stats_watch",
        rates(&before, &now, Duration::from_millis(1500), TABLE.table_args())
    );
    let without_drops = rates(&now, &now, Duration::from_secs(2), TABLE.table_args());
    assert!(!without_drops.contains("DROPPED"), "{without_drops}");
    // These counters have restarted from 0.
    let restarted = rates(&now, &stats_of(40, 9), Duration::from_secs(2), TABLE.table_args());
    assert!(restarted.contains("n1     20        200         20000\n"), "{restarted}");
}

#[test]
fn lists_of_flows() {
    insta::assert_snapshot!("flow_ls", flow_list(&flow_rows(), TABLE.table_args()).unwrap());
    insta::assert_snapshot!("flow_ls_json", flow_list(&flow_rows()[1..2], JSON.table_args()).unwrap());
}

#[test]
fn json_of_a_service_with_its_backends() {
    let [row, _] = <[ServiceRow; 2]>::try_from(service_rows()).unwrap();
    let detail = ServiceDetail {
        service: row.service,
        network_names: vec!["mynet".parse().unwrap()],
        backends: backend_rows(),
    };
    insta::assert_snapshot!("service_inspect", json(&[detail]).unwrap());
}

#[test]
fn quiet_lists_contain_only_ids() {
    assert_eq!(nodes(&node_rows()[..2], QUIET).unwrap(), "1a1a1a1a1a1a\n2b2b2b2b2b2b\n");
    assert_eq!(nodes(&node_rows()[..1], QUIET_NO_TRUNC).unwrap(), "1a".repeat(16) + "\n");
    assert_eq!(nodes(&node_rows()[..1], QUIET).unwrap().trim(), node_rows()[0].id.short());
}

#[test]
fn json_of_lists() {
    let networks = [network(0x4d, "mynet", &["10.1.0.0/24"])];
    insta::assert_snapshot!("node_ls_json", nodes(&node_rows()[..1], JSON).unwrap());
    insta::assert_snapshot!("network_ls_json", super::network::networks(&networks, JSON).unwrap());
    insta::assert_snapshot!("endpoint_ls_json", endpoints(&endpoint_rows(), JSON).unwrap());
    assert_eq!(nodes(&[], JSON).unwrap(), "[]\n");
}

#[test]
fn json_of_a_network_with_its_endpoints() {
    let detail = NetworkDetail {
        network: network(0x4d, "mynet", &["10.1.0.0/24", "fd00:1::/64"]),
        effective_mtu: 1450,
        endpoints: endpoint_rows(),
        services: vec![NetworkService {
            name: "web".parse().unwrap(),
            vips: ["10.1.0.127", "fd00:1::ffff"].map(|vip| vip.parse().unwrap()).into(),
        }],
    };
    insta::assert_snapshot!("network_inspect", json(&[detail]).unwrap());
}

#[test]
fn status_of_nodes() {
    let in_no_cluster = Status {
        node: None,
        ready: false,
        waiting_for: vec!["a cluster".into()],
        manager: None,
        intent_version: 0,
        nodes_alive: 0,
        nodes_total: 0,
        networks: 0,
        endpoints_local: 0,
        endpoints_total: 0,
        underlay: None,
        data_port: DataPortStatus::default(),
        mesh: None,
        docker: None,
        ..status_of_a_ready_worker()
    };
    let leader = RoleStatus { running: true, leader: Some("web-2".into()), error: None };
    let manager = Status { manager_role: Some(leader), ..status_of_a_ready_worker() };
    insta::assert_snapshot!("status_ready", status(&status_of_a_ready_worker()));
    insta::assert_snapshot!("status_of_a_manager", status(&manager));
    insta::assert_snapshot!("status_with_problems", status(&status_with_problems()));
    insta::assert_snapshot!("status_in_no_cluster", status(&in_no_cluster));
    insta::assert_snapshot!("status_json", json(&status_with_problems()).unwrap());
}

#[test]
fn output_of_cluster_commands() {
    let node = NodeId::from_bytes([0x2b; 16]);
    let initialized = |manager: &str| {
        let manager = manager.parse().unwrap();
        cluster_initialized(&ClusterInitialized { node, join_token: "TOKEN".into(), manager, recovery: None })
    };
    insta::assert_snapshot!("cluster_init", initialized("10.0.0.1:2377"));
    insta::assert_snapshot!("cluster_init_ipv6", initialized("[fd00::1]:2377"));
    insta::assert_snapshot!("cluster_join", cluster_joined(&ClusterJoined { node, role: Role::Worker }));
    let token =
        JoinToken { role: Role::Manager, token: "TOKEN".into(), manager: "10.0.0.1:2377".parse().unwrap() };
    insta::assert_snapshot!("cluster_join_token", join_instructions(&token));
    let left = |still_listed| cluster_left(&ClusterLeft { node, still_listed, only_locally: false });
    let both = left(None) + &left(Some("no manager can be reached: 10.0.0.1:2377: timed out".into()));
    insta::assert_snapshot!("cluster_leave", both);
}

#[test]
fn errors() {
    let socket = || "/run/overlay/overlayd.sock".into();
    let not_found = |name: &str| ApiError::new(ErrorCode::NotFound, format!("no network is called {name:?}"));
    let errors = [
        Error::NotRunning { socket: socket(), source: io::ErrorKind::NotFound.into() },
        Error::NotRunning { socket: socket(), source: io::ErrorKind::ConnectionRefused.into() },
        Error::PermissionDenied { socket: socket() },
        Error::Connection { socket: socket(), source: io::ErrorKind::ConnectionReset.into() },
        Error::TimedOut { timeout: Duration::from_secs(60) },
        Error::Truncated { received: 17 },
        Error::TooLong { limit: 64 << 20 },
        Error::InvalidResponse { cause: "HTTP status 404 for GET /v1/things".into() },
        Error::Several(vec![
            Error::Api(not_found("a").hint("`overlayctl network ls` lists them")),
            Error::Api(not_found("b")),
        ]),
        Error::Unconfirmed {
            waited: Duration::from_secs(30),
            missing: vec!["web-2 (no answer within 4 s)".into(), "db (it went down during the wait)".into()],
        },
        Error::NotReady { waited: Duration::from_secs(30), missing: status_with_problems().waiting_for },
        Error::Output(io::ErrorKind::StorageFull.into()),
    ];
    insta::assert_snapshot!("errors", errors.iter().map(Error::report).collect::<Vec<_>>().join("\n"));
}
