//! A client that reaches one backend in several ways. Its kernel may give these connections the same source port.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{FlowRow, FlowScope};
use overlay_harness::client::Conversation;
use overlay_harness::server::EchoServer;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, eventually};
use socket2::{Domain, Socket, Type};

use crate::services::commands::inspect_service;
use crate::steps::{TIMEOUT, create_network};

const PORT: u16 = 80;
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];
const PUBLISHED: [u16; 2] = [8080, 8081];

#[test]
fn direct_connections_and_those_to_a_virtual_address_may_have_the_same_port() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let (web, _) = Web::start(lab, &[])?;
        // The backend joins the service again when that is created again.
        n1.ctl(&["service", "rm", "web"])?;
        let clients = [lab.attach(n1, "blue", "far", &[])?, lab.attach(n2, "blue", "near", &[])?];
        let mut earlier = Vec::new();
        for (client, protocol) in clients.iter().flat_map(|client| PROTOCOLS.map(|it| (&client.netns, it))) {
            wait_until_reached(client, web.direct(false))?;
            earlier.push((
                client,
                protocol,
                Connection::open(client, protocol, new_port(), web.direct(false))?,
            ));
        }
        let vips = create_service(n1, &[])?;
        for (client, protocol, direct) in &mut earlier {
            wait_until_reached(client, vips[0])?;
            let mut later = Connection::open(client, *protocol, direct.port, vips[0])?;
            direct.check().and_then(|()| later.check()).context("a connection from before the service")?;
        }
        let check_all = || clients.iter().try_for_each(|client| web.check_pairs(&client.netns, vips));
        check_all()?;
        for client in &clients {
            one_socket_asks_both(&client.netns, [web.direct(false), vips[0]])?;
            one_socket_asks_both(&client.netns, [vips[1], web.direct(true)])?;
            ports_of_closed_connections_are_free(&client.netns, &web, vips)?;
        }

        let rules = ["--in", "network=blue port 80,80/udp", "--out", "service=web port 80,80/udp"];
        n1.ctl(&[&["policy", "create", "both", "--for", "network=blue", "--wait"], &rules[..]].concat())?;
        check_all().context("with policies")?;
        n1.stop()?;
        web.check_pairs(&clients[0].netns, vips).context("without the agent")
    });
}

#[test]
fn a_direct_connection_with_another_port_is_listed_and_outlives_the_service() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        let (web, [vip, _]) = Web::start(lab, &[])?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        wait_until_reached(&client.netns, vip)?;
        let port = new_port();
        let _first = Connection::open(&client.netns, Protocol::Tcp, port, vip)?;
        let mut direct = Connection::open(&client.netns, Protocol::Tcp, port, web.direct(false))?;

        let flows: Vec<FlowRow> = n1.ctl_json(&["flow", "ls"])?;
        let own = SocketAddr::new(client.ip4(), port);
        let has = |ends| {
            flows.iter().any(|it| (it.scope, it.from, it.to, it.translated) == ends && it.service.is_none())
        };
        ensure!(has((FlowScope::SamePort, own, web.direct(false), Some(direct.seen))), "{flows:#?}");
        ensure!(
            has((FlowScope::VipReply, web.direct(false), direct.seen, Some(web.direct(false)))),
            "{flows:#?}"
        );

        n1.ctl(&["service", "rm", "web"])?;
        eventually("the data path has lost the backend", TIMEOUT, || {
            let flows: Vec<FlowRow> = n1.ctl_json(&["flow", "ls"])?;
            ensure!(flows.iter().any(|it| it.backend_gone), "{flows:#?}");
            Ok(())
        })?;
        direct.check()
    });
}

#[test]
fn a_pool_survives_short_connections_that_reach_its_backend_in_the_other_way() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        let (web, [vip, _]) = Web::start(lab, &[])?;
        let (direct, client) = (web.direct(false), lab.attach(n1, "blue", "client", &[])?.netns);
        wait_until_reached(&client, vip)?;
        // The first pair is the control.
        for (n, (pooled, short)) in (0..).zip([(direct, direct), (direct, vip), (vip, direct)]) {
            let first = 40_000 + n * 1000;
            client.sysctl("net.ipv4.ip_local_port_range", &format!("{first} {}", first + 299))?;
            let open = |to| {
                let mut conversation = Conversation::open(Protocol::Tcp, to, TIMEOUT)?;
                conversation.exchange(b"?").map(|_| conversation)
            };
            let run = || {
                let mut pool = (0..100).map(|_| open(pooled)).collect::<Result<Vec<_>>>()?;
                (0..150).try_for_each(|_| open(short).map(drop)).context("a short connection")?;
                pool.iter_mut().try_for_each(|it| it.exchange(b"?").map(drop)).context("the pool")
            };
            client.run(run).with_context(|| format!("a pool to {pooled}, short connections to {short}"))?;
        }
        Ok(())
    });
}

#[test]
fn a_container_or_a_host_may_reach_a_backend_in_all_ways_from_one_port() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let ports = ["8080:80", "8081:80", "8080:80/udp", "8081:80/udp"].map(|it| ["--publish", it]);
        let (web, [vip, _]) = Web::start(lab, ports.as_flattened())?;
        n1.ctl(&["network", "expose", "blue"])?;
        let container = lab.attach(n1, "blue", "client", &[])?;
        let mut ways = vec![vip, web.direct(false)];
        ways.extend([n1, n2].iter().flat_map(|it| PUBLISHED.map(|port| SocketAddr::new(it.addr(), port))));
        for client in [&container.netns, n1.netns()] {
            ways.iter().try_for_each(|way| wait_until_reached(client, *way))?;
            for protocol in PROTOCOLS {
                for _ in 0..2 {
                    let port = new_port();
                    let open = |way: &SocketAddr| Connection::open(client, protocol, port, *way);
                    ways.iter()
                        .map(open)
                        .collect::<Result<Vec<_>>>()?
                        .iter_mut()
                        .try_for_each(Connection::check)?;
                    ways.reverse();
                }
            }
        }
        Ok(())
    });
}

/// The only backend of the service `web`. It is on the second node.
struct Web {
    endpoint: LabEndpoint,
    _server: EchoServer,
}

impl Web {
    /// Creates the service with these flags, and also returns its virtual addresses.
    fn start(lab: &Lab, flags: &[&str]) -> Result<(Self, [SocketAddr; 2])> {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let vips = create_service(nodes[0], flags)?;
        let endpoint = lab.attach(nodes[1], "blue", "web1", &["--service", "web"])?;
        Ok((Self { _server: EchoServer::start(&endpoint.netns, "web1", PORT)?, endpoint }, vips))
    }

    fn direct(&self, v6: bool) -> SocketAddr {
        SocketAddr::new(if v6 { self.endpoint.ip6() } else { self.endpoint.ip4() }, PORT)
    }

    /// Both ways in both orders, for each address family.
    fn pairs(&self, vips: [SocketAddr; 2]) -> Vec<[SocketAddr; 2]> {
        let orders = |vip: SocketAddr| [[vip, self.direct(vip.is_ipv6())], [self.direct(vip.is_ipv6()), vip]];
        vips.into_iter().flat_map(orders).collect()
    }

    /// Opens each pair of connections from one port, and as a control from two.
    fn check_pairs(&self, client: &Netns, vips: [SocketAddr; 2]) -> Result<()> {
        for [first, second] in self.pairs(vips) {
            wait_until_reached(client, first)?;
            for protocol in PROTOCOLS {
                let mut earlier = Connection::open(client, protocol, new_port(), first)?;
                let control = Connection::open(client, protocol, new_port(), second)?;
                let mut later = Connection::open(client, protocol, earlier.port, second)?;
                earlier.check().and_then(|()| later.check())?;
                let seen = [&earlier, &control, &later]
                    .map(|it| (it.seen.ip() == it.address, it.seen.port() == it.port));
                ensure!(seen == [(true, true), (true, true), (true, false)], "{}: {seen:?}", later.name);
            }
        }
        Ok(())
    }
}

/// A connection from a chosen port, which has had a reply.
struct Connection {
    conversation: Conversation,
    /// The conversation's socket.
    socket: Socket,
    name: String,
    request: &'static [u8],
    address: IpAddr,
    port: u16,
    /// The client's end, as the backend sees it.
    seen: SocketAddr,
}

impl Connection {
    fn open(client: &Netns, protocol: Protocol, port: u16, to: SocketAddr) -> Result<Self> {
        let name = format!("{protocol} from port {port} of {client} to {to}");
        // As a datagram, the long request needs fragments. A host would first have to learn the MTU behind its own published port.
        let request: &[u8] = if PUBLISHED.contains(&to.port()) { b"?" } else { &[0x5a; 4000] };
        let open = || {
            let socket = bound(protocol, port, to)?;
            socket.connect_timeout(&to.into(), TIMEOUT)?;
            let address = socket.local_addr()?.as_socket().context("no IP address")?.ip();
            let mut conversation = Conversation::over(protocol, socket.try_clone()?.into())?;
            let seen = conversation.exchange(request)?.seen;
            Ok(Self { conversation, socket, name: name.clone(), request, address, port, seen })
        };
        client.run(open).with_context(|| format!("opening {name}"))
    }

    fn wait_for_fin(mut self) -> Result<()> {
        ensure!(self.socket.read(&mut [0])? == 0, "{}: the server has sent more", self.name);
        Ok(())
    }

    fn check(&mut self) -> Result<()> {
        let seen = self.conversation.exchange(self.request).with_context(|| self.name.clone())?.seen;
        ensure!(seen == self.seen, "{}: the backend saw {}, and then {seen}", self.name, self.seen);
        Ok(())
    }
}

/// A socket that is not connected sends both questions before it reads an answer.
fn one_socket_asks_both(client: &Netns, mut ways: [SocketAddr; 2]) -> Result<()> {
    let socket = UdpSocket::from(client.run(|| bound(Protocol::Udp, new_port(), ways[0]))?);
    for way in ways {
        socket.send_to(way.to_string().as_bytes(), way)?;
    }
    for way in &mut ways {
        let mut reply = [0; 200];
        let (length, from) = socket.recv_from(&mut reply)?;
        let reply = String::from_utf8_lossy(&reply[..length]);
        ensure!(reply.ends_with(&format!("\n{from}")), "{from} has answered {reply}");
        *way = from;
    }
    ensure!(ways[0] != ways[1], "both replies came from {}", ways[0]);
    Ok(())
}

/// The server closes each TCP connection first, and so remembers it in TIME-WAIT.
fn ports_of_closed_connections_are_free(client: &Netns, web: &Web, vips: [SocketAddr; 2]) -> Result<()> {
    let closing = PORT + 1;
    let server = EchoServer::start(&web.endpoint.netns, "closing", closing)?;
    server.finish();
    for (ways, protocol) in web.pairs(vips).into_iter().flat_map(|ways| PROTOCOLS.map(|it| (ways, it))) {
        let port = new_port();
        for way in ways {
            let connection = Connection::open(client, protocol, port, SocketAddr::new(way.ip(), closing))?;
            if protocol == Protocol::Tcp {
                connection.wait_for_fin()?;
            }
        }
    }
    Ok(())
}

/// A socket whose port others may have, too.
fn bound(protocol: Protocol, port: u16, to: SocketAddr) -> Result<Socket> {
    let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    socket.set_reuse_address(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    socket.bind(&SocketAddr::new(any, port).into())?;
    Ok(socket)
}

/// A port that neither the kernel nor the data path chooses.
fn new_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(61_000);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns its virtual addresses: IPv4 and IPv6.
fn create_service(at: &Node, flags: &[&str]) -> Result<[SocketAddr; 2]> {
    at.ctl(&[&["service", "create", "web", "--network", "blue"], flags].concat())?;
    let vips = inspect_service(at, "web")?.service.vips;
    Ok([0, 1].map(|n| SocketAddr::new(vips[n].address, PORT)))
}

fn wait_until_reached(client: &Netns, to: SocketAddr) -> Result<()> {
    eventually(&format!("{client} reaches {to}"), TIMEOUT, || {
        client.run(|| Conversation::open(Protocol::Tcp, to, TIMEOUT / 10)?.exchange(b"anyone?").map(drop))
    })
}
