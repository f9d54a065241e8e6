//! Forged VXLAN packets of the routing mesh. A node accepts a client's packet only from a peer and only for a backend
//! of the published port, and a reply only from the backend that got the request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, bail};
use etherparse::PacketBuilder;
use overlay_api::model::{MacAddr, Protocol};
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::{Lab, Node};

use super::frames::{
    EndpointAddresses, FORGED, Mac, PacketSocket, VALID, build_frame, device_mac, outer, vxlan,
};
use super::{attack, expect_dropped};
use crate::services::mesh::{
    Hook, attach_backend, cluster_with_client, create_service, create_service_expecting, targets,
    wait_for_backends, wait_for_backends_expecting,
};
use crate::steps::TIMEOUT;

const PUBLISHED: u16 = 8080;
const UNPUBLISHED: u16 = 8081;
/// A client's address (RFC 5737).
const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 77)), 5005);

#[test]
fn client_packets_are_accepted_only_from_peers_and_for_backends_in_tc() {
    client_packets_are_accepted_only_from_peers_and_for_backends(Hook::Tc);
}

#[test]
fn client_packets_are_accepted_only_from_peers_and_for_backends_in_xdp() {
    client_packets_are_accepted_only_from_peers_and_for_backends(Hook::Xdp);
}

fn client_packets_are_accepted_only_from_peers_and_for_backends(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PUBLISHED)?;
        let backend = attach_backend(lab, n2, "web", "b", "1")?;
        let bystander = lab.attach(n2, "blue", "bystander", &[])?;
        wait_for_backends(&external, &targets(&nodes, PUBLISHED), &["b"])?;
        let network = n1.network("blue")?.network;
        let (vni, gateway) = (network.vni.get(), MacAddr::gateway(network.vni).bytes());
        let victims = [
            PacketSocket::open(&backend.endpoint.netns, "eth0")?,
            PacketSocket::open(&bystander.netns, "eth0")?,
        ];
        let (backend, bystander) =
            (EndpointAddresses::of(&backend.endpoint)?.mac, EndpointAddresses::of(&bystander)?.mac);
        let underlay = PacketSocket::open(lab.switch()?, "br0")?;
        let target = device_mac(n2.netns(), "eth0")?;
        let unknown = IpAddr::from([198, 51, 100, 200]);
        // `tc_underlay` handles packets without IP options. Packets with IP options go through the VXLAN device to
        // `tc_overlay`.
        for options in [&[][..], &[1, 1, 1, 1]] {
            let client_packet = |vtep: IpAddr, to: Mac, port: u16, payload: &[u8]| -> Result<Vec<u8>> {
                let inner = datagram((gateway, to), CLIENT, SocketAddr::new(n3.addr(), port), payload)?;
                outer(vtep, n2.addr(), target, options, &vxlan(8, vni, &inner))
            };
            for attack in [
                attack(
                    "a client's packet from an unknown VTEP",
                    "unknown_vtep",
                    client_packet(unknown, backend, PUBLISHED, FORGED)?,
                ),
                attack(
                    "a client's packet to an endpoint without a service",
                    "not_published",
                    client_packet(n3.addr(), bystander, PUBLISHED, FORGED)?,
                ),
                attack(
                    "a client's packet to a port that is not published",
                    "not_published",
                    client_packet(n3.addr(), backend, UNPUBLISHED, FORGED)?,
                ),
            ] {
                expect_dropped(n2, &underlay, &attack)
                    .with_context(|| format!("with IP options {options:?}"))?;
            }
            underlay.send(&client_packet(n3.addr(), backend, PUBLISHED, VALID)?)?;
            victims[0].expect_only(VALID)?;
            victims[1].expect_nothing()?;
        }
        hook.verify_on(n3)
    });
}

#[test]
fn replies_are_accepted_only_from_the_backend_that_got_the_request_in_tc() {
    replies_are_accepted_only_from_the_backend_that_got_the_request(Hook::Tc);
}

#[test]
fn replies_are_accepted_only_from_the_backend_that_got_the_request_in_xdp() {
    replies_are_accepted_only_from_the_backend_that_got_the_request(Hook::Xdp);
}

/// With SNAT, replies return through the ingress node, which must check who sent them.
fn replies_are_accepted_only_from_the_backend_that_got_the_request(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service_expecting(n1, "web", PUBLISHED, ExpectedSource::Target)?;
        let backend = attach_backend(lab, n2, "web", "b", "1")?;
        let bystander = lab.attach(n2, "blue", "bystander", &[])?;
        wait_for_backends_expecting(&external, ExpectedSource::Target, &targets(&nodes, PUBLISHED), &["b"])?;
        let published = SocketAddr::new(n3.addr(), PUBLISHED);
        let (snat_source, _conversation) = external.client().run(|| {
            let mut conversation = Conversation::open(Protocol::Udp, published, TIMEOUT)?;
            Ok((conversation.exchange(VALID)?.seen, conversation))
        })?;
        let victim = PacketSocket::open(external.client(), "eth0")?;
        let network = n1.network("blue")?.network;
        let (vni, gateway) = (network.vni.get(), MacAddr::gateway(network.vni).bytes());
        let (backend, bystander) =
            (EndpointAddresses::of(&backend.endpoint)?.mac, EndpointAddresses::of(&bystander)?.mac);
        let underlay = PacketSocket::open(lab.switch()?, "br0")?;
        let target = device_mac(n3.netns(), "eth0")?;
        let unused = SocketAddr::new(snat_source.ip(), if snat_source.port() == 1024 { 1025 } else { 1024 });
        for options in [&[][..], &[1, 1, 1, 1]] {
            let reply = |vtep: IpAddr, mac: Mac, to: SocketAddr, payload: &[u8]| -> Result<Vec<u8>> {
                let inner = datagram((mac, gateway), published, to, payload)?;
                outer(vtep, n3.addr(), target, options, &vxlan(8, vni, &inner))
            };
            let unknown = IpAddr::from([198, 51, 100, 200]);
            for attack in [
                attack(
                    "a reply from an unknown VTEP",
                    "unknown_vtep",
                    reply(unknown, backend, snat_source, FORGED)?,
                ),
                attack(
                    "a reply from another peer",
                    "not_answer",
                    reply(n1.addr(), backend, snat_source, FORGED)?,
                ),
                attack(
                    "a reply from another endpoint",
                    "not_answer",
                    reply(n2.addr(), bystander, snat_source, FORGED)?,
                ),
                attack("a reply to an unused port", "not_answer", reply(n2.addr(), backend, unused, FORGED)?),
            ] {
                expect_dropped(n3, &underlay, &attack)
                    .with_context(|| format!("with IP options {options:?}"))?;
            }
            underlay.send(&reply(n2.addr(), backend, snat_source, VALID)?)?;
            victim.expect_only(VALID)?;
        }
        hook.verify_on(n3)
    });
}

/// An Ethernet frame with a UDP datagram over IPv4.
fn datagram(
    (from, to): (Mac, Mac),
    source: SocketAddr,
    destination: SocketAddr,
    payload: &[u8],
) -> Result<Vec<u8>> {
    let (IpAddr::V4(first), IpAddr::V4(second)) = (source.ip(), destination.ip()) else {
        bail!("both addresses must be IPv4 addresses")
    };
    let builder = PacketBuilder::ethernet2(from, to)
        .ipv4(first.octets(), second.octets(), 64)
        .udp(source.port(), destination.port());
    build_frame(|frame| builder.write(frame, payload))
}
