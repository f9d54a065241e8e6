//! Open connections survive when an agent starts on new maps, whichever side speaks next.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapInfo;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_abi::flow_table::flows_in;
use overlay_abi::map;
use overlay_api::ServiceRow;
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::socket::{bind_udp, listen, retry_on_eintr};
use overlay_harness::{Lab, Netns, Node, eventually, pinned_maps};

use crate::services::commands::inspect_service;
use crate::services::mesh::{
    Hook, TARGET_PORT, attach_backend, cluster_with_client, create_service, create_service_expecting,
    targets, wait_for_backends,
};
use crate::steps::TIMEOUT;

const PLAIN_PORT: u16 = 8080;
const SNAT_PORT: u16 = 8081;
const STICKY_PORT: u16 = 8082;
const REMOVED_PORT: u16 = 8083;

/// The pause between new connections while an agent restarts, and the most of them.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
const MAX_NEW_CONNECTIONS: usize = 2000;

#[test]
fn connections_survive_a_change_of_max_flows() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        lab.all_nodes().iter().try_for_each(|node| set_max_flows(node, 40_000))?;
        let size = |node: &Node| if node.name() == "n1" { 20_000 } else { 50_000 };
        connections_survive(lab, &[&|node| set_max_flows(node, size(node))])?;
        for node in &lab.all_nodes()[..2] {
            let places = flow_table_size(node)?;
            ensure!(places == size(node), "{} has room for {places} flows", node.name());
        }
        Ok(())
    });
}

pub(crate) fn flow_table_size(node: &Node) -> Result<u32> {
    let entries = pinned_maps(&node.bpf_dir()).join(map::FLOW_ENTRIES);
    Ok(flows_in(MapInfo::from_pin(entries)?.max_entries()))
}

pub(crate) fn set_max_flows(node: &Node, flows: u32) -> Result<()> {
    let config = std::fs::read_to_string(node.config())?;
    let others: Vec<_> = config.lines().filter(|line| !line.starts_with("max_flows")).collect();
    Ok(std::fs::write(node.config(), format!("max_flows = {flows}\n{}\n", others.join("\n")))?)
}

/// What is done to a node while its agent is stopped.
pub(crate) type Change<'a> = &'a dyn Fn(&Node) -> Result<()>;

/// Restarts the clients' node and then the backends' node with each change, while connections of all kinds are open.
pub(crate) fn connections_survive(lab: &Lab, changes: &[Change<'_>]) -> Result<()> {
    connections_survive_events(lab, changes.len(), |number, node| {
        node.stop()?;
        changes[number](node)?;
        node.start()?;
        node.wait_ready(READY_TIMEOUT)
    })
}

/// The same for `count` events of any kind, which get their number.
pub(crate) fn connections_survive_events(
    lab: &Lab,
    count: usize,
    event: impl Fn(usize, &Node) -> Result<()>,
) -> Result<()> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
    let [n1, n2, n3] = lab.nodes();
    let external = cluster_with_client(lab)?;
    let endpoint = lab.attach(n1, "blue", "client", &[])?;
    // This service leaves the first slots empty, so the others get different ones in new maps.
    create_service(n1, "removed", REMOVED_PORT)?;
    let _removed = attach_backend(lab, n3, "removed", "first", "1")?;
    wait_for_backends(&external, &targets(&[n1, n2], REMOVED_PORT)[..2], &["first"])?;
    let plain = Server::start(lab, n2, "plain", PLAIN_PORT, ExpectedSource::Client)?;
    let snat = Server::start(lab, n2, "snat", SNAT_PORT, ExpectedSource::Target)?;

    let publish = format!("{STICKY_PORT}:{TARGET_PORT}");
    n1.ctl(&[
        "service",
        "create",
        "sticky",
        "--network",
        "blue",
        "--affinity",
        "client-ip:600",
        "--publish",
        &publish,
    ])?;
    let _sticky =
        [attach_backend(lab, n2, "sticky", "a", "1")?, attach_backend(lab, n2, "sticky", "b", "1")?];
    eventually("n1 knows five healthy backends", TIMEOUT, || {
        let rows: Vec<ServiceRow> = n1.ctl_json(&["service", "ls"])?;
        ensure!(rows.iter().map(|row| row.backends_active).eq([1, 1, 1, 2]), "{rows:?}");
        Ok(())
    })?;
    n1.ctl(&["service", "rm", "removed"])?;
    let sticky_backend = || {
        let counts = ask_often(external.client(), Protocol::Tcp, SocketAddr::new(n1.addr(), STICKY_PORT), 1)?;
        counts.into_keys().next().context("no backend")
    };
    // Only its affinity keeps the client from the backend that its hash selects.
    let by_hash = format!("sticky.{}", sticky_backend()?);
    n1.ctl(&["service", "drain", &by_hash, "--wait"])?;
    let remembered = sticky_backend()?;
    n1.ctl(&["service", "drain", &by_hash, "--undo", "--wait"])?;

    let mut ways = Vec::new();
    for vip in inspect_service(n1, "plain")?.service.vips {
        let at = |node: &Node, port| SocketAddr::new(node.address(vip.address.is_ipv6()), port);
        ways.extend([
            Way {
                client: &endpoint.netns,
                target: SocketAddr::new(vip.address, TARGET_PORT),
                server: &plain,
            },
            Way { client: external.client(), target: at(n1, PLAIN_PORT), server: &plain },
            Way { client: external.client(), target: at(n2, PLAIN_PORT), server: &plain },
            Way { client: external.client(), target: at(n1, SNAT_PORT), server: &snat },
            Way { client: n1.netns(), target: at(n1, PLAIN_PORT), server: &plain },
        ]);
    }
    let mut lasting: Vec<_> = ways.iter().flat_map(|way| [way.tcp(), way.udp()]).collect::<Result<_>>()?;
    for (number, node) in (0..count).flat_map(|number| [(number, n1), (number, n2)]) {
        lasting.iter_mut().try_for_each(|exchange| exchange())?;
        let mut new =
            connect_during(&ways, || event(number, node).and_then(|()| wait_for_one_flow_table(node)))?;
        let result = lasting.iter_mut().chain(&mut new).try_for_each(|exchange| exchange());
        result.with_context(|| format!("after the event on {}", node.name()))?;
        ensure!(sticky_backend()? == remembered, "{} has lost the client's affinity", node.name());
    }
    Ok(())
}

pub(crate) fn wait_for_one_flow_table(node: &Node) -> Result<()> {
    eventually("the former maps are removed", 6 * TIMEOUT, || {
        let tables: Vec<_> = node.pins().into_iter().filter(|pin| pin.ends_with(map::FLOW_TABLE)).collect();
        ensure!(tables.len() == 1, "{tables:?}");
        Ok(())
    })
}

/// Opens one TCP connection after the other until `event` is over.
fn connect_during<'a>(ways: &[Way<'a>], event: impl FnOnce() -> Result<()>) -> Result<Vec<Exchange<'a>>> {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let connections = scope.spawn(move || {
            let ways = ways.iter().cycle().take(MAX_NEW_CONNECTIONS);
            ways.take_while(|_| ended.recv_timeout(CONNECT_INTERVAL) == Err(RecvTimeoutError::Timeout))
                .map(Way::tcp)
                .collect()
        });
        let result = event();
        drop(running);
        result.and(connections.join().expect("no panic"))
    })
}

/// The only backend of a service.
struct Server {
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Server {
    fn start(lab: &Lab, node: &Node, service: &str, port: u16, source: ExpectedSource) -> Result<Self> {
        create_service_expecting(node, service, port, source)?;
        let backend = lab.namespace(service)?;
        let any = (Ipv6Addr::UNSPECIFIED, TARGET_PORT);
        let server = backend.run(|| Ok(Self { tcp: listen(any)?, udp: bind_udp(any)? }))?;
        socket2::SockRef::from(&server.tcp).set_read_timeout(Some(TIMEOUT))?;
        server.udp.set_read_timeout(Some(TIMEOUT))?;
        node.attach(&backend, "blue", &format!("{service}-1"), &["--service", service])?;
        Ok(server)
    }
}

/// An open connection. A call sends a byte from the server to the client, and then one back.
type Exchange<'a> = Box<dyn FnMut() -> Result<()> + Send + 'a>;

/// A way from a client to a server.
struct Way<'a> {
    client: &'a Netns,
    target: SocketAddr,
    server: &'a Server,
}

impl<'a> Way<'a> {
    fn tcp(&self) -> Result<Exchange<'a>> {
        let (name, listener) = (format!("TCP from {} to {}", self.client, self.target), &self.server.tcp);
        let mut client =
            self.client.run(|| TcpStream::connect_timeout(&self.target, TIMEOUT).context(name.clone()))?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.write_all(b"?")?;
        let server = loop {
            let (mut server, _) = retry_on_eintr(listener, || listener.accept()).context(name.clone())?;
            // Health checks connect as well, but send nothing.
            if server.read_exact(&mut [0]).is_ok() {
                break server;
            }
        };
        Ok(Box::new(move || {
            for (mut from, mut to) in [(&server, &client), (&client, &server)] {
                from.write_all(b"!").and_then(|()| to.read_exact(&mut [0])).context(name.clone())?;
            }
            Ok(())
        }))
    }

    fn udp(&self) -> Result<Exchange<'a>> {
        let (name, server) = (format!("UDP from {} to {}", self.client, self.target), &self.server.udp);
        let client = self.client.run(|| bind_udp((Ipv6Addr::UNSPECIFIED, 0)))?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.connect(self.target)?;
        client.send(b"?")?;
        let receive = move |socket: &UdpSocket| {
            retry_on_eintr(socket, || socket.recv_from(&mut [0])).context(name.clone())
        };
        let (_, seen) = receive(server)?;
        Ok(Box::new(move || {
            server.send_to(b"!", seen)?;
            receive(&client)?;
            client.send(b"?")?;
            ensure!(receive(server)?.1 == seen, "the client {seen} has another address or port now");
            Ok(())
        }))
    }
}
