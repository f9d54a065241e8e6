//! The source ports with which containers leave. Behind Docker's bridge, a free port stays as it is.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Topology, eventually, socket};

use super::{Hook, TARGET_PORT, cluster_with_client, create_service};
use crate::dual_stack::{bind, connect_from, mapped};
use crate::steps::TIMEOUT;

const WAIT: Duration = TIMEOUT.checked_div(10).unwrap();
const SIP: u16 = 5060;
const FLOATING: [&str; 2] = ["198.51.100.50", "2001:db8::50"];

/// Skips the answers of other partners, which may have come to this backend while an address moved.
fn await_answer(server: &UdpSocket, partner: SocketAddr) -> Result<()> {
    while server.recv_from(&mut [0; 16])?.1 != partner {}
    Ok(())
}

/// Sends to a new port outside, and checks that the answers come back. Returns the source that was seen there, in each family.
fn call(server: &UdpSocket, external: &ExternalNetwork) -> Result<[SocketAddr; 2]> {
    let call = |ipv6| {
        let partner = bind(external.client(), 0, WAIT)?;
        let to = mapped(external.address(ipv6), partner.local_addr()?.port());
        let mut sources = Vec::new();
        for _ in 0..3 {
            server.send_to(b"hello", to)?;
            let (_, source) = partner.recv_from(&mut [0; 16])?;
            partner.send_to(b"welcome", source)?;
            await_answer(server, to)?;
            sources.push(SocketAddr::new(source.ip().to_canonical(), source.port()));
        }
        ensure!(sources.iter().all(|source| *source == sources[0]), "{sources:?}");
        Ok(sources[0])
    };
    Ok([call(false)?, call(true)?])
}

/// Waits until eight calls in a row come from the published port of these addresses.
fn expect_published(server: &UdpSocket, external: &ExternalNetwork, addresses: [IpAddr; 2]) -> Result<()> {
    eventually("calls come from the published port", 2 * TIMEOUT, || {
        (0..8).try_for_each(|_| {
            let sources = call(server, external)?;
            ensure!(sources == addresses.map(|it| SocketAddr::new(it, SIP)), "{sources:?}");
            Ok(())
        })
    })
}

fn expect_other_port(server: &UdpSocket, external: &ExternalNetwork) -> Result<()> {
    eventually("calls come from another port", TIMEOUT, || {
        let sources = call(server, external)?;
        ensure!(sources.iter().all(|source| source.port() != SIP), "{sources:?}");
        Ok(())
    })
}

#[test]
fn a_server_that_speaks_first_leaves_from_its_published_port_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), speaks_first);
}

#[test]
fn a_server_that_speaks_first_leaves_from_its_published_port_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), speaks_first);
}

fn speaks_first(lab: &Lab) -> Result<()> {
    let (external, nodes @ [n1, n2, _]) = (cluster_with_client(lab)?, lab.nodes());
    n1.ctl(&["service", "create", "pbx", "--network=blue", "--publish=5060:5060/udp", "--health=none"])?;
    let attach = |node, name| lab.attach(node, "blue", name, &["--service=pbx"]);
    let backends = [attach(n2, "a")?, attach(n2, "b")?, attach(n1, "c")?];
    let [a, b, _c] = [0, 1, 2].map(|n| bind(&backends[n].netns, SIP, WAIT));
    let (a, b, own) = (a?, b?, [false, true].map(|ipv6| n2.address(ipv6)));
    expect_published(&a, &external, own).and(expect_published(&b, &external, own))?;
    let stranger = lab.attach(n2, "blue", "stranger", &[])?;
    expect_other_port(&bind(&stranger.netns, SIP, WAIT)?, &external)?;

    // The port would not admit the answer.
    n1.ctl(&["service", "update", "pbx", "--allow-from=203.0.113.0/24"])?;
    expect_other_port(&a, &external)?;
    let clients = format!("--allow-from={},{}", external.address(false), external.address(true));
    let host_mode =
        ["--publish-rm=5060/udp", "--publish-add=published=5060,target=5060,protocol=udp,mode=host"];
    n1.ctl(&["service", "update", "pbx", &clients, host_mode[0], host_mode[1]])?;
    expect_published(&a, &external, own)?;

    n1.ctl(&["address", "create", "out", FLOATING[0], FLOATING[1]])?;
    n1.ctl(&[
        "service",
        "update",
        "pbx",
        "--egress=out",
        "--publish-rm=5060/udp",
        "--publish-add=5060:5060/udp",
    ])?;
    let floating = [FLOATING[0].parse()?, FLOATING[1].parse()?];
    for holder in nodes {
        eventually("the address moves", 2 * TIMEOUT, || n1.ctl(&["address", "move", "out", holder.name()]))?;
        expect_published(&a, &external, floating)?;
    }
    let (list, to) = (bind(external.client(), 7000, WAIT)?, mapped(external.address(false), 7000));
    ensure!(heartbeat(&a, &list, to)? == SIP && heartbeat(&b, &list, to)? != SIP);
    expect_published(&b, &external, floating)
}

#[test]
fn a_server_that_speaks_first_learns_the_mtu_of_the_path() {
    Lab::run(Topology::of(1), |lab| {
        let (external, [n1]) = (cluster_with_client(lab)?, lab.nodes());
        n1.ctl(&["service", "create", "pbx", "--network=blue", "--publish=5060:5060/udp", "--health=none"])?;
        let server = bind(&lab.attach(n1, "blue", "a", &["--service=pbx"])?.netns, SIP, WAIT)?;
        expect_published(&server, &external, [false, true].map(|ipv6| n1.address(ipv6)))?;
        let learns = |mtu: u16| {
            external.narrow_path(mtu)?;
            let large = vec![0; mtu.into()];
            [false, true].into_iter().try_for_each(|ipv6| {
                let partner = bind(external.client(), 7000 + mtu + u16::from(ipv6), WAIT)?;
                let to = mapped(external.address(ipv6), partner.local_addr()?.port());
                eventually(&format!("{mtu} bytes reach {to}"), TIMEOUT, || {
                    server.send_to(&large, to)?;
                    let (length, source) = partner.recv_from(&mut [0; 1500])?;
                    ensure!((length, source.port()) == (large.len(), SIP), "{length} bytes from {source}");
                    Ok(())
                })
            })
        };
        learns(1360)?;
        n1.ctl(&["address", "create", "out", FLOATING[0], FLOATING[1]])?;
        n1.ctl(&["service", "update", "pbx", "--egress=out"])?;
        expect_published(&server, &external, [FLOATING[0].parse()?, FLOATING[1].parse()?])?;
        learns(1300)
    });
}

/// Sends one datagram, and returns the port from which it has come. The answer must reach the sender.
fn heartbeat(server: &UdpSocket, list: &UdpSocket, to: SocketAddr) -> Result<u16> {
    server.send_to(b"alive", to)?;
    let source = list.recv_from(&mut [0; 16])?.1;
    list.send_to(b"listed", source)?;
    await_answer(server, to)?;
    Ok(source.port())
}

#[test]
fn one_of_two_backends_has_the_port_towards_a_partner_and_the_other_one_inherits_it() {
    Lab::run(Topology::of(1), |lab| {
        let (external, [n1]) = (cluster_with_client(lab)?, lab.nodes());
        n1.ctl(&["service", "create", "game", "--network=blue", "--health=none"])?;
        let [first, second] = ["a", "b"].map(|name| lab.attach(n1, "blue", name, &["--service=game"]));
        let (a, b) = (bind(&first?.netns, SIP, WAIT)?, bind(&second?.netns, SIP, WAIT)?);
        let lists = [bind(external.client(), 7000, WAIT)?, bind(external.client(), 7001, WAIT)?];
        let beat = |server, number: usize| {
            heartbeat(server, &lists[number], mapped(external.address(number == 1), 7000 + number as u16))
        };
        ensure!([beat(&a, 0)?, beat(&a, 1)?] == [SIP; 2], "a free port is not kept");
        n1.ctl(&["service", "update", "game", "--publish-add=5060:5060/udp"])?;
        let own = [false, true].map(|ipv6| n1.address(ipv6));
        expect_published(&a, &external, own)?;
        ensure!([beat(&a, 0)?, beat(&a, 1)?] == [SIP; 2], "the port is lost by publishing it");
        ensure!(beat(&b, 0)? != SIP && beat(&b, 1)? != SIP, "two backends share the port");
        expect_published(&b, &external, own)?;

        n1.ctl(&["endpoint", "detach", "a"])?;
        eventually("the second backend has the port", TIMEOUT, || {
            ensure!([beat(&b, 0)?, beat(&b, 1)?] == [SIP; 2]);
            Ok(())
        })
    });
}

#[test]
fn a_free_port_stays_as_it_is_and_a_low_one_stays_low() {
    Lab::run(Topology::of(2), |lab| {
        let (external, [n1, n2]) = (cluster_with_client(lab)?, lab.nodes());
        create_service(n1, "web", 8080)?;
        n1.ctl(&["service", "update", "web", "--publish-add=700:80", "--health=none"])?;
        let web = lab.attach(n2, "blue", "web1", &["--service=web"])?;
        let other = lab.attach(n2, "blue", "other", &[])?;
        for port in [500, 4500] {
            let socket = bind(&other.netns, port, WAIT)?;
            let sources = eventually("a datagram leaves", TIMEOUT, || call(&socket, &external))?;
            ensure!(sources.map(|it| it.port()) == [port; 2], "{sources:?}");
        }
        let nfs = external.client().run(|| socket::listen((Ipv6Addr::UNSPECIFIED, 2049)))?;
        let backend = web.netns.run(|| socket::listen((Ipv6Addr::UNSPECIFIED, TARGET_PORT)))?;
        for ipv6 in [false, true] {
            // The second one finds its port taken, and the third one's is published.
            let ports = [(&other, 800), (&web, 800), (&other, 700)].map(|(from, port)| {
                let client = connect_from(&from.netns, port, mapped(external.address(ipv6), 2049), 2 * WAIT)?;
                anyhow::Ok((nfs.accept()?, client))
            });
            let open = ports.into_iter().collect::<Result<Vec<_>>>()?;
            let ports = Vec::from_iter(open.iter().map(|((_, source), _)| source.port()));
            ensure!(ports[0] == 800 && ports.iter().all(|port| *port < 1024 && *port != 700), "{ports:?}");

            let published = mapped(n1.address(ipv6), 8080);
            let _client = eventually("the host connects", TIMEOUT, || {
                connect_from(n1.netns(), 800, published, 2 * WAIT)
            })?;
            let source = backend.accept()?.1;
            ensure!(source.port() == 800, "{source}");
        }
        Ok(())
    });
}
