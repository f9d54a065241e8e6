//! What looks like a fault, and is none.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Result, bail};
use etherparse::{PacketBuilder, TcpOptionElement};
use overlay_harness::lab::READY_TIMEOUT;

use super::cause::Cause::*;
use super::cause::IsOver;
use super::outcome::Outcome::*;
use super::seed;
use super::servers::serve_tcp;
use super::traffic::FILES_PORT;
use super::traffic::Traffic::*;
use crate::diagnosis::outages::site::Place::{self, *};
use crate::diagnosis::outages::site::{PUBLISHED, Site};
use crate::hostile::frames::{PacketSocket, UNUSED_MAC, build_frame, device_mac};
use crate::services::blips::vip_of;
use crate::services::mesh::TARGET_PORT;

#[test]
fn scanners_floods_and_vanishing_clients() {
    let noise = Noise(|site, place, is_over| {
        thread::scope(|scope| {
            let scanner = scope.spawn(|| scan(site, is_over));
            flood(site, place, is_over).and(scanner.join().expect("the scanner does not panic"))
        })
    });
    seed(Requests, Router, noise, Harmless(60));
}

/// No client of this site uses the port, so the repeated SYNs are all that the nodes see there.
#[test]
fn unreachable_sources_repeat_their_syns() {
    let noise = Noise(|site, place, is_over| {
        let sender = SynSender::new(site, place)?;
        for number in (1_u32..).take_while(|_| !is_over()) {
            sender.send(0, number, true)?;
            sender.send(0, number - 1, true)?;
            sleep(Duration::from_secs(1));
        }
        Ok(())
    });
    seed(LookUps, Router, noise, Harmless(25));
}

#[test]
fn an_impatient_client_polls_a_closed_port_of_a_virtual_address() {
    seed(Requests, App, Repeated("! timeout 0.5 nc -z $VIP 81"), Harmless(25));
}

#[test]
fn long_polls_idle_connections_and_slow_readers() {
    seed(Everything, App, Noise(wait_on_connections), Harmless(40));
}

#[test]
fn clients_cancel_their_downloads() {
    let noise = Noise(|site, place, is_over| {
        let server = (site.lab.all_nodes()[0].addr(), FILES_PORT);
        site.netns(place).run(|| {
            while !is_over() {
                let mut stream = TcpStream::connect(server)?;
                stream.write_all(b"?")?;
                stream.read_exact(&mut [0])?;
                sleep(Duration::from_millis(100));
            }
            Ok(())
        })
    });
    seed(Downloads, Outside, noise, Harmless(20));
}

/// systemd does both to new devices, by `MACAddressPolicy` and by its files in `sysctl.d`.
#[test]
fn a_veth_pair_gets_another_mac_address_and_a_strict_rp_filter() {
    let cause =
        Once("ip link set $VETH_DB address 02:00:5e:10:00:01; sysctl -qw net.ipv4.conf.$VETH_DB.rp_filter=1");
    seed(Requests, N3, cause, Harmless(15));
}

/// Keeps connections on which nothing moves.
fn wait_on_connections(site: &Site<'_>, place: Place, is_over: IsOver<'_>) -> Result<()> {
    const POLL_PORT: u16 = 81;
    let [n1, _, _] = site.lab.nodes();
    for backend in [Web1, Web2] {
        site.serve(backend, POLL_PORT, |netns| {
            serve_tcp(netns, POLL_PORT, |mut stream| io::copy(&mut stream, &mut io::sink()).map(drop))
        })?;
    }
    let web = vip_of(n1, "web")?;
    let kinds: [(Place, SocketAddr, &[u8]); 5] = [
        (place, (web, POLL_PORT).into(), b"GET /events HTTP/1.1\r\n\r\n"),
        (place, (web, TARGET_PORT).into(), b""),
        (Outside, (n1.addr(), PUBLISHED).into(), b""),
        // These ask for a file, and do not read it.
        (place, (vip_of(n1, "files")?, TARGET_PORT).into(), b"?"),
        (Outside, (n1.addr(), FILES_PORT).into(), b"?"),
    ];
    let mut connections = Vec::new();
    for (from, server, request) in kinds.repeat(12) {
        let mut stream = site.netns(from).run(|| Ok(TcpStream::connect_timeout(&server, READY_TIMEOUT)?))?;
        stream.write_all(request)?;
        connections.push(stream);
    }
    while !is_over() {
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Sends SYNs from addresses that never answer: bare ones, and such as a client sends before it vanishes.
fn flood(site: &Site<'_>, place: Place, is_over: IsOver<'_>) -> Result<()> {
    let sender = SynSender::new(site, place)?;
    for number in (0_u32..).take_while(|_| !is_over()) {
        sender.send(number as usize % sender.nodes.len(), number, number % 2 == 1)?;
        sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Sends SYNs to the published port of `web`, from addresses to which the router has no way.
struct SynSender {
    socket: PacketSocket,
    nodes: Vec<(IpAddr, [u8; 6])>,
}

impl SynSender {
    fn new(site: &Site<'_>, router: Place) -> Result<Self> {
        site.run(router, "ip route add blackhole 100.64.0.0/10")?;
        let nodes =
            site.lab.all_nodes().iter().map(|node| Ok((node.addr(), device_mac(node.netns(), "eth0")?)));
        Ok(Self {
            socket: PacketSocket::open(site.netns(router), "eth0")?,
            nodes: nodes.collect::<Result<_>>()?,
        })
    }

    /// Sends the SYN of the source with this number to the node with this index.
    fn send(&self, node: usize, source: u32, has_options: bool) -> Result<()> {
        use TcpOptionElement::*;
        let (IpAddr::V4(address), mac) = self.nodes[node] else { bail!("the lab has no IPv4") };
        let options =
            [MaximumSegmentSize(1460), SelectiveAcknowledgementPermitted, Timestamp(1, 0), WindowScale(7)];
        let syn = PacketBuilder::ethernet2(UNUSED_MAC, mac)
            .ipv4((100 << 24 | 64 << 16 | source).to_be_bytes(), address.octets(), 64)
            .tcp(1024, PUBLISHED, source, 64_000)
            .syn()
            .options(if has_options { &options } else { &[] })?;
        self.socket.send(&build_frame(|frame| syn.write(frame, &[]))?)
    }
}

/// Tries the ports of a host from outside, and the addresses and ports of the network from a container.
fn scan(site: &Site<'_>, is_over: IsOver<'_>) -> Result<()> {
    let knock = |target: SocketAddr| {
        drop(TcpStream::connect_timeout(&target, Duration::from_millis(20)));
        Ok(())
    };
    for number in (0_u16..).take_while(|_| !is_over()) {
        site.netns(Outside).run(|| knock((site.lab.all_nodes()[1].addr(), 8000 + number % 100).into()))?;
        site.netns(App)
            .run(|| knock(([10, 77, 0, 2 + (number % 12) as u8], 70 + number / 12 % 20).into()))?;
        sleep(Duration::from_millis(10));
    }
    Ok(())
}
