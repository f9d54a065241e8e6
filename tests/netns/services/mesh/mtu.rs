//! Packets that are larger than the MTU on the path to a backend: fragments are forwarded, and clients learn the path
//! MTU.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{getsockopt, sockopt};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, eventually};

use super::{
    Hook, TARGET_PORT, attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::services::commands::inspect_service;
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// The largest IP packet of the underlay and of the overlay network on it, in bytes.
const UNDERLAY_MTU: u16 = 1500;
const OVERLAY_MTU: u16 = 1450;

/// The payload of a datagram that needs many fragments, in bytes.
const FRAGMENTED: usize = 20_000;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[test]
fn large_datagrams_arrive_and_clients_learn_the_path_mtu_in_tc() {
    large_datagrams_arrive_and_clients_learn_the_path_mtu(Hook::Tc);
}

#[test]
fn large_datagrams_arrive_and_clients_learn_the_path_mtu_in_xdp() {
    large_datagrams_arrive_and_clients_learn_the_path_mtu(Hook::Xdp);
}

fn large_datagrams_arrive_and_clients_learn_the_path_mtu(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let backend = attach_backend(lab, n1, "web", "a", "1")?;
        wait_for_backends(&external, &targets(&nodes, PORT), &["a"])?;
        let client = external.client();

        // For a packet that must not be fragmented, the node sends an ICMP error with the path MTU. IPv4 fragments are
        // fragmented again instead, so this client does not learn a smaller MTU.
        exchange(client, SocketAddr::new(n2.address(false), PORT), FRAGMENTED)?;
        expect_path_mtu(&external, n2.address(false), UNDERLAY_MTU)?;
        for ipv6 in [false, true] {
            let headers = if ipv6 { 48 } else { 28 };
            let target = SocketAddr::new(n3.address(ipv6), PORT);
            exchange_eventually(client, target, usize::from(UNDERLAY_MTU) - headers)?;
            expect_path_mtu(&external, target.ip(), OVERLAY_MTU)?;
        }
        for target in targets(&nodes, PORT).into_iter().filter(|(protocol, _)| *protocol == Protocol::Udp) {
            exchange_eventually(client, target.1, FRAGMENTED)?;
        }
        for endpoint in [lab.attach(n3, "blue", "remote", &[])?, lab.attach(n1, "blue", "local", &[])?] {
            for vip in inspect_service(n1, "web")?.service.vips {
                exchange_eventually(&endpoint.netns, SocketAddr::new(vip.address, TARGET_PORT), FRAGMENTED)?;
            }
        }

        // The backend's interface now has a larger MTU than the network. The MSS of its TCP connections must still fit
        // the network.
        backend.endpoint.netns.ip(&format!("link set eth0 mtu {UNDERLAY_MTU}"))?;
        for ipv6 in [false, true] {
            let target = SocketAddr::new(n1.address(ipv6), PORT);
            let stream = client.run(|| Ok(TcpStream::connect_timeout(&target, REQUEST_TIMEOUT)?))?;
            let (segment, headers) = (getsockopt(&stream, sockopt::TcpMaxSeg)?, if ipv6 { 60 } else { 40 });
            ensure!(segment + headers <= OVERLAY_MTU.into(), "segments of {segment} bytes to {target}");
        }
        Ok(())
    });
}

/// Sends a datagram with `length` bytes of payload; the answer must contain the same bytes.
fn exchange(from: &Netns, target: SocketAddr, length: usize) -> Result<()> {
    let question: Vec<u8> = (0..length).map(|n| (n * 31 + n / 251) as u8).collect();
    let mut conversation = from.run(|| Conversation::open(Protocol::Udp, target, REQUEST_TIMEOUT))?;
    conversation.ask(&question).map(drop).with_context(|| format!("{length} bytes to {target}"))
}

/// Repeats [`exchange`] until it succeeds. The first datagrams may be lost: the sender learns the path MTU from them.
fn exchange_eventually(from: &Netns, target: SocketAddr, length: usize) -> Result<()> {
    eventually(&format!("{from} exchanges {length} bytes with {target}"), TIMEOUT, || {
        exchange(from, target, length)
    })
}

/// The client's kernel must know exactly this path MTU to the address.
fn expect_path_mtu(external: &ExternalNetwork, to: IpAddr, expected: u16) -> Result<()> {
    let route = external.client().ip(&format!("route get {to}"))?;
    let mtu = route.split_whitespace().skip_while(|word| *word != "mtu").nth(1);
    let mtu: u16 = mtu.map_or(Ok(UNDERLAY_MTU), str::parse)?;
    ensure!(mtu == expected, "the path MTU is {mtu} instead of {expected} bytes: {route}");
    Ok(())
}
