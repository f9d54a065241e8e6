//! The virtual addresses of services: every endpoint of the network, including the backends, reaches all backends
//! through them over TCP and UDP. Replies come from the virtual address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ServerReply, ask_often};
use overlay_harness::server::{EchoServer, MAX_REQUEST_SIZE};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, eventually};

use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 80;

const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// The number of conversations with one target. With so many, both backends get at least one.
const CONVERSATIONS: usize = 40;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn clients_reach_every_backend_through_a_virtual_address_over_ipv4() {
    Lab::run(Topology::of(3), every_client_reaches_every_backend);
}

#[test]
fn clients_reach_every_backend_through_a_virtual_address_over_ipv6() {
    Lab::run(Topology::of(3).over_ipv6(), every_client_reaches_every_backend);
}

fn every_client_reaches_every_backend(lab: &Lab) -> Result<()> {
    let [n1, n2, n3] = lab.nodes();
    let web = Web::start(lab, [n1, n2, n3])?;
    // Large packets to the endpoint with `--forward` pass the VXLAN device.
    let clients = [
        lab.attach(n3, "blue", "remote", &[])?,
        lab.attach(n1, "blue", "local", &[])?,
        lab.attach(n3, "blue", "router", &["--forward"])?,
    ];
    for (client, vip) in clients.iter().flat_map(|client| web.vips.map(|vip| (client, vip))) {
        wait_until_reached(client, vip)?;
        Ping::to(vip.ip()).all_answered(&client.netns)?;
        for protocol in PROTOCOLS {
            let servers: BTreeSet<_> =
                ask_often(&client.netns, protocol, vip, CONVERSATIONS)?.into_keys().collect();
            ensure!(servers == web.names(), "{protocol} from {} to {vip}: {servers:?}", client.netns);
        }
        transfer(client, vip)?;
    }
    for (backend, vip) in web.backends.iter().flat_map(|backend| web.vips.map(|vip| (backend, vip))) {
        for protocol in PROTOCOLS {
            expect_backend_reaches_all(&web, backend, protocol, vip)?;
        }
    }
    Ok(())
}

/// A backend opens conversations with the virtual address and must reach itself and the other backend. When it reaches
/// itself, the server sees the virtual address as the client's address.
fn expect_backend_reaches_all(
    web: &Web,
    from: &LabEndpoint,
    protocol: Protocol,
    vip: SocketAddr,
) -> Result<()> {
    let own = if vip.is_ipv4() { from.ip4() } else { from.ip6() };
    let mut servers = BTreeSet::new();
    for number in 0..CONVERSATIONS {
        let mut conversation = open(&from.netns, protocol, vip)?;
        // A UDP datagram must fit one packet.
        let length = if protocol == Protocol::Tcp { MAX_REQUEST_SIZE } else { 1200 };
        for question in [vec![0x5a; number], vec![0xa5; length]] {
            let ServerReply { server, seen, .. } = conversation.exchange(&question)?;
            let expected = if server == name(from) { vip.ip() } else { own };
            ensure!(seen.ip() == expected, "{protocol} from {own} to {vip}: {server} saw {seen}");
            servers.insert(server);
        }
    }
    ensure!(servers == web.names(), "{protocol} from {own} to {vip}: {servers:?}");
    Ok(())
}

#[test]
fn after_a_backend_is_removed_its_tcp_connections_are_reset_and_udp_moves_to_another() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let web = Web::start(lab, [n1, n2, n3])?;
        let client = lab.attach(n3, "blue", "client", &[])?;
        let mut conversations = Vec::new();
        for vip in web.vips {
            wait_until_reached(&client, vip)?;
            for protocol in PROTOCOLS {
                for _ in 0..CONVERSATIONS {
                    let mut conversation = open(&client.netns, protocol, vip)?;
                    let server = conversation.ask(b"the first question")?;
                    conversations.push((protocol, conversation, server));
                }
            }
        }
        n2.ctl(&["endpoint", "detach", "blue/web2"])?;
        let left = BTreeSet::from(["web1".to_owned()]);
        for (vip, protocol) in web.vips.into_iter().flat_map(|vip| PROTOCOLS.map(|protocol| (vip, protocol)))
        {
            eventually("no new conversation reaches the removed backend", TIMEOUT, || {
                let servers: BTreeSet<_> =
                    ask_often(&client.netns, protocol, vip, CONVERSATIONS)?.into_keys().collect();
                ensure!(servers == left, "{protocol} to {vip}: {servers:?}");
                Ok(())
            })?;
        }
        for (protocol, mut conversation, server) in conversations {
            let answered = conversation.ask(b"one more question");
            if protocol == Protocol::Udp || server == "web1" {
                ensure!(answered? == "web1");
            } else {
                // The remaining backend does not know the connection, so it answers with a reset.
                let error = format!("{:#}", answered.err().unwrap_or_else(|| anyhow::anyhow!("no error")));
                ensure!(error.contains("reset"), "a connection to the removed backend: {error}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_service_in_dnsrr_mode_has_no_virtual_address() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        nodes[0].ctl(&["service", "create", "web", "--network", "blue", "--endpoint-mode", "dnsrr"])?;
        let service = inspect_service(nodes[0], "web")?.service;
        ensure!(service.vips.is_empty(), "{:?}", service.vips);
        Ok(())
    });
}

/// The service `web`, with a backend and its server on each of the first two nodes.
struct Web {
    backends: [LabEndpoint; 2],
    /// The virtual addresses: IPv4 and IPv6.
    vips: [SocketAddr; 2],
    _servers: Vec<EchoServer>,
}

impl Web {
    fn start(lab: &Lab, nodes: [&Node; 3]) -> Result<Self> {
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        nodes[0].ctl(&["service", "create", "web", "--network", "blue"])?;
        let service = inspect_service(nodes[0], "web")?.service;
        let vips: Vec<_> = service.vips.iter().map(|vip| SocketAddr::new(vip.address, PORT)).collect();
        let vips = vips
            .try_into()
            .map_err(|vips| anyhow::anyhow!("not one virtual address of each family: {vips:?}"))?;
        let backends = [
            lab.attach(nodes[0], "blue", "web1", &["--service", "web"])?,
            lab.attach(nodes[1], "blue", "web2", &["--service", "web"])?,
        ];
        let servers = backends.iter().map(|backend| EchoServer::start(&backend.netns, &name(backend), PORT));
        Ok(Self { _servers: servers.collect::<Result<_>>()?, backends, vips })
    }

    fn names(&self) -> BTreeSet<String> {
        self.backends.iter().map(name).collect()
    }
}

fn name(endpoint: &LabEndpoint) -> String {
    endpoint.row.endpoint.name.to_string()
}

fn open(from: &Netns, protocol: Protocol, vip: SocketAddr) -> Result<Conversation> {
    from.run(|| Conversation::open(protocol, vip, REQUEST_TIMEOUT))
}

fn wait_until_reached(client: &LabEndpoint, vip: SocketAddr) -> Result<()> {
    eventually("the client reaches the virtual address", TIMEOUT, || {
        open(&client.netns, Protocol::Tcp, vip)?.ask(b"anyone?").map(drop)
    })
}

/// Sends and receives requests of the maximum size over several connections. They are larger than the packets that GRO
/// merges.
fn transfer(client: &LabEndpoint, vip: SocketAddr) -> Result<()> {
    for number in 0..8 {
        let mut conversation = open(&client.netns, Protocol::Tcp, vip)?;
        let question: Vec<u8> = (0..MAX_REQUEST_SIZE).map(|n| (n * 31 + n / 251 + number) as u8).collect();
        for _ in 0..20 {
            conversation.ask(&question)?;
        }
    }
    Ok(())
}
