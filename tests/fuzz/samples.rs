//! Valid input, from which the fuzzer starts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use overlay_api::NetworkUpdate;
use overlay_api::model::{
    Announcement, Availability, Ban, BanTarget, ClusterOptions, Endpoint, EndpointId, FloatingAddress,
    Labels, Level, MacAddr, Name, NetworkId, NetworkOptions, NodeId, Policy, PolicyMode, PortRange, Protocol,
    Publish, PublishMode, Selector, ServiceId, ServiceOptions, ServiceOptionsChange, SourceIp, TunnelKey,
};
use overlay_core::cluster::codec;
use overlay_core::cluster::facts::{Delta, FactStore, NodeFact, Pull};
use overlay_core::cluster::intent::{
    AdmitNode, BanCommand, Batch, Block, CaKeys, Command, CreateNetwork, CreateService, FloatingCommand,
    GossipKeys, GrantBlock, GrantMac, PolicyCommand, ReleaseBlock, ServiceChange, SetTunnel, Transition,
    WitnessSets,
};
use overlay_core::cluster::model::Node;
use overlay_core::projects::{HostChange, ProjectChange};
use overlay_packet::{Address, arp, ip};
use overlayd::containers::gateway;
use overlayd_cluster::gossip::fuzzing;

/// Rules of a firewall, as its programs list them.
const IPTABLES: &[u8] = br#"-P FORWARD DROP
-N A
-A FORWARD ! -s 10.0.0.0/8 -i e+ -m comment --comment "a b" -j LOG
-A FORWARD -m state --state NEW -g A
-A A -p tcp -j REJECT
"#;
const NFTABLES: &[u8] = br#"{"nftables":[{"chain":{"name":"f","type":"filter","hook":"forward"}},
{"rule":{"chain":"f","handle":2,"expr":[{"vmap":{"key":{"ct":{"key":"state"}},"data":{"set":[["new",{"drop":null}]]}}}]}}]}"#;

/// A stack file that uses each small grammar of the format.
const STACK: &[u8] = br#"x-a: &a {hostname: "{{.Task.Slot}}", ports: ["${P:-80-81}:80/udp"]}
services:
  web:
    <<: *a
    command: --providers.swarm 'a;b' $C
    labels: [a.$B=1e3, -]#d
networks: {default: {internal: yes}}
"#;

/// What Compose prints of a project that uses each small grammar of the format.
const COMPOSE: &[u8] =
    br#"{"name":"a","networks":{"n":{"name":"n","enable_ipv6":true}},"volumes":{"v":{"name":"v"}},
"services":{"b":{"networks":{"n":null},"links":["c:d"],"volumes_from":["c:ro"],"stop_grace_period":"1m",
"ports":[{"published":"80","target":80}],"volumes":[{"type":"bind","source":"/p/d","target":"/d"}]},
"c":{"pid":"service:e","depends_on":{"e":{"restart":true}},"pre_start":[{"command":["f"]}],
"volumes":[{"type":"volume","source":"v"}]},
"e":{"deploy":{"replicas":2,"placement":{"constraints":["engine.labels.a!=$$"]}}}}}"#;

/// A manifest that uses each small grammar of the format.
const MANIFEST: &[u8] = br#"name: shop
x-s: &s {health: "tcp://:80", affinity: client-ip:1.5m}
networks:
  a: {subnet: [10.2.0.0/24, "fd00::/64"], mtu: 1400, labels: [a=b]}
services:
  web: {<<: *s, networks: [a, mynet], publish: [80:80/udp, {published: 1, target: 2}]}
"#;

/// The seeds, each as target, file name and content. The code under test encodes the binary ones.
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let commands = commands();
    let mut seeds: Vec<_> = commands
        .iter()
        .enumerate()
        .map(|(number, command)| {
            ("command", format!("command-{number}"), codec::encode(command).expect("a command encodes"))
        })
        .collect();
    let [initiator, responder] = fuzzing::exchange_seeds();
    let pull = Pull { owner: NodeId::from_bytes([1; 16]), generation: 1, from: 0, to: 2 };
    let request = arp::Packet { request: true, sender_mac: [2; 6], sender: address(2), target: address(3) };
    let wireguard_response = format!(
        "private_key={0}\nlisten_port=7945\npublic_key={0}\nendpoint=192.0.2.2:7945\nallowed_ip=192.0.2.2/32\nerrno=0\n\n",
        "01".repeat(32)
    );
    let vxlan = [&[0x08, 0, 0, 0, 0, 0x10, 1, 0][..], &arp::reply(&request, [2; 6])].concat();
    seeds.extend([
        ("exchange", "initiator".to_owned(), initiator),
        ("exchange", "responder".to_owned(), responder),
        ("facts", "delta".to_owned(), postcard::to_stdvec(&delta()).expect("a delta encodes")),
        ("facts", "pull".to_owned(), postcard::to_stdvec(&pull).expect("a pull encodes")),
        (
            "format1",
            "drain".to_owned(),
            [&b"\x01\x01n\x02\x01\x18\x01s\x20"[..], &[b'a'; 32], &[1, 7]].concat(),
        ),
        (
            "format1",
            "backup".to_owned(),
            br#"{"intent":{"networks":{"n":{"mtu":1400}},"services":{"s":{"drained":{"e":1}}}}}"#.to_vec(),
        ),
        ("packet", "arp".to_owned(), arp::reply(&request, [2; 6]).to_vec()),
        ("packet", "vxlan".to_owned(), vxlan),
        ("packet", "ip4".to_owned(), ip4()),
        ("dns", "a".to_owned(), gateway::fuzzing::query("web.overlay.internal.")),
        ("dns", "reverse".to_owned(), gateway::fuzzing::query("2.0.77.10.in-addr.arpa.")),
        ("dns", "srv".to_owned(), gateway::fuzzing::query("_shop._tcp.overlay.internal.")),
        (
            "resolv_conf",
            "host".to_owned(),
            b"nameserver 0x7f.1\nnameserver fe80::1%2\nsearch .lan\noptions ndots:2\n".to_vec(),
        ),
        ("ban_list", "mixed".to_owned(), b"ip,why\r\n192.0.2.0/24 ; a\n1,2001:db8::1\n192.0.2.1-192.0.2.9 # b\n".to_vec()),
        ("ban_list", "crowdsec".to_owned(), b"id,source,ip,reason,action,\n1,a,Ip:192.0.2.7,\"b,c\",ban,,,1,3h,false,1\n".to_vec()),
        ("wireguard", "get".to_owned(), wireguard_response.into_bytes()),
        ("config", "cni".to_owned(), br#"{"cniVersion":"1.0.0","name":"pods","plugins":[{"type":"ptp"}]}"#.to_vec()),
        ("firewall", "iptables".to_owned(), IPTABLES.to_vec()),
        ("firewall", "nftables".to_owned(), NFTABLES.to_vec()),
        ("api", "constraint".to_owned(), b"node.labels.zone != eu-west (1)".to_vec()),
        (
            "labels",
            "web".to_owned(),
            b"overlay.publish=80:80\noverlay.allow_from=10.0.0.0/8, ::1\noverlay.constraint=node.role==worker\n".to_vec(),
        ),
        ("manifest", "shop".to_owned(), MANIFEST.to_vec()),
        ("compose", "shop".to_owned(), COMPOSE.to_vec()),
        ("stack", "web".to_owned(), STACK.to_vec()),
        ("stack", "merged".to_owned(), [STACK, STACK].join(&0)),
        (
            "docker_api",
            "events".to_owned(),
            br#"/events?until=1.5&filters={"type":{"container":true}}"#.to_vec(),
        ),
        (
            "docker_api",
            "list".to_owned(),
            br#"/v1.44/containers/json?limit=1&filters={"name":["^/a%2B"]}"#.to_vec(),
        ),
        ("config", "two-keys".to_owned(), b"data_port = 4790\nlog = \"debug\"\n".to_vec()),
        ("config", "agent-url".to_owned(), b"ssh://root@[fe80::1%eth0]:22/run/a.sock".to_vec()),
        ("config", "unknown-key".to_owned(), b"data_prot = 4790\n".to_vec()),
        ("api", "network".to_owned(), br#"{"name":"mynet","subnets":["10.1.0.0/24"],"mtu":1400}"#.to_vec()),
        (
            "api",
            "attach".to_owned(),
            br#"{"netns":"c1","network":"mynet","name":"web","ip":"10.1.0.9"}"#.to_vec(),
        ),
        (
            "api",
            "service".to_owned(),
            br#"{"name":"web","networks":["mynet"],"publish":[{"published":"8000-8010","target":80}]}"#
                .to_vec(),
        ),
        ("api", "join".to_owned(), br#"{"token":"t","manager":"192.0.2.1:2377"}"#.to_vec()),
    ]);
    seeds
}

/// The folder of a target's corpus.
pub fn folder(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target)
}

fn ip4() -> Vec<u8> {
    let mut header = vec![0; 64];
    ip::write4(&mut header, 0, 64, 17, &address(2), &address(3));
    header
}

fn address(last: u8) -> Address {
    Address::v4([10, 1, 0, last])
}

pub(crate) fn node() -> Node {
    Node {
        id: NodeId::from_bytes([1; 16]),
        hostname: "host-1".to_owned(),
        addr: Ipv4Addr::new(192, 0, 2, 1).into(),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: true,
        underlay: vec![],
        version: "0.1.0".to_owned(),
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

pub(crate) fn commands() -> Vec<Command> {
    let id = NodeId::from_bytes([1; 16]);
    let node = node();
    let text = |text: &str| text.to_owned();
    let cluster = overlay_core::cluster::intent::Cluster {
        id: text("00"),
        ca_cert: text("certificate"),
        epoch: 1,
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys::default(),
        cert_lifetime: overlay_core::cluster::intent::Cluster::CERT_LIFETIME,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Default::default(),
    };
    let network = NetworkId::from_bytes([2; 16]);
    let create = CreateNetwork {
        id: network,
        name: "mynet".parse().expect("a name"),
        subnets: vec!["10.1.0.0/24".parse().expect("a subnet")],
        gateways: vec![],
        options: NetworkOptions { mtu: Some(1400), ..NetworkOptions::default() },
        labels: Labels::new(),
    };
    let subnet = "10.1.0.0/24".parse().expect("a subnet");
    let block = Block { node: id, first: Ipv4Addr::new(10, 1, 0, 129).into(), count: 2, granted: 4 };
    let options =
        ClusterOptions::ALL.iter().map(|it| ClusterOptions::parse(it.key, it.example).expect("an example"));
    [
        Command::InitCluster { cluster: cluster.into(), node: node.clone(), secrets: Box::default() },
        Command::PutNode(node.clone()),
        Command::CreateNetwork(create.clone()),
        Command::GrantBlock(GrantBlock { network, node: id, subnet, address: None }),
        Command::CreateService(service(network)),
        Command::UpdateService { id: SERVICE, change: change(network) },
        Command::AdmitNode(AdmitNode {
            node: Node { id: NodeId::from_bytes([3; 16]), addr: Ipv4Addr::new(192, 0, 2, 2).into(), ..node },
            issuer: text("certificate"),
            replaces: None,
        }),
        Command::AddGossipKey { id: 1, key: text("key").into(), at: 7 },
        Command::AddCa(CaKeys { cert: text("next"), key: text("private").into() }),
        Command::SetCertificateIssuer { node: id, issuer: text("next") },
        Command::ForceNewCluster { node: id, epoch: 2 },
        Command::GrantMac(GrantMac { network, node: id, mac: MacAddr::locally_administered([9; 6]) }),
        Command::ReleaseBlock(ReleaseBlock { network, block }),
        Command::RaiseLevel(Level(3)),
        Command::Batch(Batch {
            create_networks: vec![create],
            put_services: vec![service(network)],
            ..Batch::default()
        }),
        Command::SetEncryption { wanted: true },
        Command::SetTunnel(SetTunnel { node: id, key: TunnelKey([7; 32]), port: 7945, private: None }),
        Command::LocateNode { node: id, public: (Ipv4Addr::new(203, 0, 113, 1), 7945).into() },
        Command::AdvanceEncryption { step: 1 },
        Command::SetWorkerPorts(Some(vec![publish().published()])),
        Command::ForgetNodes([id].into()),
        Command::Membership(Transition::Expire(id).into()),
        Command::SetWitnesses(WitnessSets { cluster: Some(Default::default()), ..WitnessSets::default() }),
        Command::ChangeProject {
            project: text("shop"),
            change: ProjectChange::Host(id, vec![HostChange::Attempt(Some(1))]),
        },
        Command::SetLockDeadlines { node: id, deadlines: [(text("compose.shop"), Some(7))].into() },
        Command::SetOptions(options.fold(ClusterOptions::default(), ClusterOptions::or)),
    ]
    .into_iter()
    .chain(of_level_5(network))
    .chain([Command::Ban(BanCommand {
        add: Vec::from_iter(
            "203.0.113.0/24".parse().map(|prefix| Ban::new(BanTarget::Prefix(prefix), "root@n1", 1)),
        ),
        ..BanCommand::default()
    })])
    .collect()
}

fn of_level_5(network: NetworkId) -> [Command; 3] {
    let mut policy = Policy::new(Name::fit("db"), Selector::default(), PolicyMode::Enforce);
    policy.outgoing = Some(Vec::from_iter("dns:*.example.com port 443".parse()));
    let address = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 50].into()], Announcement::Arp);
    let mut change = NetworkUpdate::default();
    change.multicast = Some(true);
    change.shared_addresses_add.insert([10, 1, 0, 250].into(), Name::fit("lb"));
    [
        Command::Policy(PolicyCommand::Create(policy)),
        Command::Floating(FloatingCommand::Create(address)),
        Command::UpdateNetwork { id: network, change },
    ]
}

const SERVICE: ServiceId = ServiceId::from_bytes([4; 16]);

fn publish() -> Publish {
    let ports = PortRange::new(8000, 8010).expect("a range");
    Publish::new(ports, 80, Protocol::Tcp, PublishMode::Ingress).expect("targets below 65536")
}

fn service(network: NetworkId) -> CreateService {
    CreateService {
        id: SERVICE,
        name: "web".parse().expect("a name"),
        networks: vec![network],
        publish: vec![publish()],
        options: ServiceOptions {
            affinity: "client-ip:60".parse().expect("an affinity"),
            ..ServiceOptions::default()
        },
        labels: Labels::new(),
    }
}

fn change(network: NetworkId) -> ServiceChange {
    ServiceChange {
        networks_add: vec![network],
        publish_rm: vec![(Protocol::Tcp, publish().published())],
        publish_add: vec![publish()],
        options: ServiceOptionsChange { source_ip: Some(SourceIp::Snat), ..ServiceOptionsChange::default() },
        ..ServiceChange::default()
    }
}

pub(crate) fn owner() -> FactStore {
    FactStore::new(NodeId::from_bytes([1; 16]), 1)
}

pub(crate) fn delta() -> Delta {
    let endpoint = Endpoint {
        id: EndpointId::from_bytes([3; 16]),
        network: NetworkId::from_bytes([2; 16]),
        name: "web".parse().expect("a name"),
        mac: MacAddr::locally_administered([2, 0, 0, 0, 0, 1]),
        ip4: Some(Ipv4Addr::new(10, 1, 0, 2)),
        ip6: None,
        forward: false,
        container_info: None,
        service: None,
        aliases: vec![],
        labels: Labels::from([("team".to_owned(), "web".to_owned())]),
    };
    let fact = NodeFact {
        vtep: Ipv4Addr::new(192, 0, 2, 1).into(),
        underlay_mtu: 1500,
        version: "0.1.0".to_owned(),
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
    };
    owner().announce(&fact, &[endpoint]).expect("the first announcement is a change")
}
