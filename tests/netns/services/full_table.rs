//! Living connections outlast a flow table that others fill. The direct connections beside them, which need no flow, are the control.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Instant;

use anyhow::{Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_harness::{Lab, Netns, Node, Topology, eventually, socket};

use crate::datapath::handover::set_max_flows;
use crate::services::commands::inspect_service;
use crate::services::mesh::cluster_with_client;
use crate::steps::TIMEOUT;

/// The smallest table.
pub(crate) const FLOWS: u32 = 1024;

/// Both ends of a TCP connection.
pub(crate) struct Pair {
    pub(crate) client: TcpStream,
    pub(crate) server: TcpStream,
}

/// Listens in both address families.
pub(crate) fn listen(netns: &Netns, port: u16) -> Result<TcpListener> {
    netns.run(|| socket::listen((Ipv6Addr::UNSPECIFIED, port)))
}

/// Opens connections, one after the other.
pub(crate) fn connect(from: &Netns, to: SocketAddr, at: &TcpListener, count: u32) -> Result<Vec<Pair>> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
    let open = |_| {
        let mut client = TcpStream::connect_timeout(&to, TIMEOUT)?;
        let own = client.local_addr()?.port().to_be_bytes();
        client.write_all(&own)?;
        // Health checks connect, too.
        loop {
            ensure!(socket::is_readable_by(at, Some(Instant::now() + TIMEOUT))?, "{to} has not accepted");
            let (mut server, mut told) = (at.accept()?.0, [0; 2]);
            server.set_read_timeout(Some(TIMEOUT))?;
            if server.read_exact(&mut told).is_ok() && told == own {
                return Ok(Pair { client, server });
            }
        }
    };
    from.run(|| (0..count).map(open).collect())
}

/// Sends a byte from the first end of each connection, and returns at how many second ends it arrives by the deadline.
pub(crate) fn arrivals<'a>(
    ends: impl Iterator<Item = (&'a TcpStream, &'a TcpStream)>,
    deadline: Instant,
) -> Result<usize> {
    let sent = Vec::from_iter(ends.filter_map(|(mut from, to)| from.write_all(b"!").is_ok().then_some(to)));
    let mut count = 0;
    for mut to in sent {
        let is_readable = socket::is_readable_by(to, Some(deadline))?;
        count += usize::from(is_readable && matches!(to.read(&mut [0]), Ok(1)));
    }
    Ok(count)
}

/// How many clients hear their servers, which speak first.
pub(crate) fn hearing(pairs: &[Pair]) -> Result<usize> {
    arrivals(pairs.iter().map(|it| (&it.server, &it.client)), Instant::now() + TIMEOUT)
}

#[test]
fn half_closed_and_idle_connections_outlast_short_ones_and_exchanges() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        set_max_flows(n1, FLOWS)?;
        set_max_flows(n2, FLOWS)?;
        let external = cluster_with_client(lab)?;
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8081:81"])?;
        let backend = lab.attach(n2, "blue", "web1", &["--service", "web"])?;
        let (listener, responder) =
            (listen(&backend.netns, 81)?, backend.netns.run(|| socket::bind_udp(([0; 4], 81)))?);
        let (own, other) = (lab.attach(n1, "blue", "own", &[])?, lab.attach(n1, "blue", "other", &[])?);
        let vips = inspect_service(n1, "web")?.service.vips;
        let vip = vips.iter().map(|it| SocketAddr::new(it.address, 81)).find(SocketAddr::is_ipv4).unwrap();
        let published = |node: &Node| SocketAddr::new(node.address(false), 8081);
        let ways = [
            ("direct", &own.netns, SocketAddr::new(backend.ip4(), 81)),
            ("virtual address", &own.netns, vip),
            ("another ingress node", external.client(), published(n1)),
            ("the backend's node", external.client(), published(n2)),
            ("loopback", n1.netns(), SocketAddr::from(([127, 0, 0, 1], 8081))),
        ];
        let mut waiting = Vec::new();
        for (name, from, to) in ways {
            eventually(name, 2 * TIMEOUT, || connect(from, to, &listener, 1))?;
            let pairs = connect(from, to, &listener, 20)?;
            pairs.iter().step_by(2).try_for_each(|it| it.client.shutdown(Shutdown::Write))?;
            waiting.push((name, pairs));
        }

        for (from, to) in [(&other.netns, vip), (external.client(), published(n1))] {
            (0..20).try_for_each(|_| connect(from, to, &listener, FLOWS / 16).map(drop))?;
        }
        responder.set_read_timeout(Some(TIMEOUT))?;
        own.netns.run(|| {
            (20_000..20_000 + 2 * FLOWS as u16).try_for_each(|port| {
                let client = socket::bind_udp(([0; 4], port))?;
                client.send_to(b"?", vip)?;
                responder.send_to(b"!", responder.recv_from(&mut [0])?.1)?;
                ensure!(socket::is_readable_by(&client, Some(Instant::now() + TIMEOUT))?, "no answer");
                Ok(())
            })
        })?;

        let heard = waiting.iter().map(|(name, pairs)| Ok((*name, hearing(pairs)?)));
        let heard = heard.collect::<Result<Vec<_>>>()?;
        ensure!(heard.iter().all(|(_, count)| *count == 20), "of 20 clients each: {heard:?}");
        for node in [n1, n2] {
            let evicted = node.status()?.evicted_flows;
            ensure!(evicted.is_empty(), "{}: {evicted:?}", node.name());
        }
        Ok(())
    });
}
