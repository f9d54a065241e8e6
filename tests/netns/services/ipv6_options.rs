//! TCP and UDP behind IPv6's options reach services, as they pass a bridge.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::setsockopt;
use nix::{libc, setsockopt_impl, sockopt_impl};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource};
use overlay_harness::{Lab, Netns, Node, eventually};
use socket2::{Domain, Socket, Type};

use super::commands::inspect_service;
use super::mesh::{
    Hook, PROTOCOLS, TARGET_PORT, attach_backend, cluster_with_client, create_service,
    create_service_expecting,
};
use crate::steps::TIMEOUT;

sockopt_impl!(DestinationOptions, SetOnly, libc::IPPROTO_IPV6, libc::IPV6_DSTOPTS, [u8; 8]);
sockopt_impl!(HopOptions, SetOnly, libc::IPPROTO_IPV6, libc::IPV6_HOPOPTS, [u8; 8]);

/// A header with an experimental option, which receivers skip (RFC 4727).
const OPTIONS: [u8; 8] = [0, 0, 0x1e, 4, 1, 2, 3, 4];

fn open(from: &Netns, protocol: Protocol, to: SocketAddr, hop_by_hop: bool) -> Result<Conversation> {
    let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
    let socket = from.run(|| Ok(Socket::new(Domain::IPV6, kind, None)?))?;
    setsockopt(&socket, DestinationOptions, &OPTIONS)?;
    if hop_by_hop {
        setsockopt(&socket, HopOptions, &OPTIONS)?;
    }
    socket.connect_timeout(&to.into(), TIMEOUT / 4)?;
    Conversation::over(protocol, socket.into())?.waiting(TIMEOUT / 4)
}

#[test]
fn packets_with_ipv6_options_are_served_or_refused_like_others() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", 8080)?;
        create_service_expecting(n1, "hidden", 8081, ExpectedSource::Target)?;
        create_service(n1, "empty", 8082)?;
        let _backends = [
            attach_backend(lab, n2, "web", "web1", "1")?,
            attach_backend(lab, n2, "hidden", "hidden1", "1")?,
        ];
        let (near, far) = (lab.attach(n2, "blue", "near", &[])?, lab.attach(n3, "blue", "far", &[])?);
        let vip = |service| {
            let vips = inspect_service(n1, service)?.service.vips;
            vips.iter()
                .map(|it| SocketAddr::new(it.address, TARGET_PORT))
                .find(SocketAddr::is_ipv6)
                .context("no IPv6")
        };
        let published = |node: &Node, port| SocketAddr::new(node.address(true), port);
        let served = [
            (&near.netns, vip("web")?, ExpectedSource::Client),
            (&far.netns, vip("web")?, ExpectedSource::Client),
            (external.client(), published(n1, 8080), ExpectedSource::Client),
            (external.client(), published(n2, 8080), ExpectedSource::Client),
            (external.client(), published(n1, 8081), ExpectedSource::Target),
        ];
        for (protocol, hop_by_hop) in PROTOCOLS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            for (from, to, source) in served {
                eventually(&format!("{protocol} to {to} is served"), 2 * TIMEOUT, || {
                    let mut conversation = open(from, protocol, to, hop_by_hop)?.expecting(source);
                    conversation.ask(b"small")?;
                    // These take several segments, or fragments.
                    conversation.ask(&[b'x'; 20_000])
                })?;
            }
            for (from, to) in [(&far.netns, vip("empty")?), (external.client(), published(n1, 8082))] {
                eventually(&format!("{protocol} to {to} is refused"), TIMEOUT, || {
                    let error = open(from, protocol, to, hop_by_hop)
                        .and_then(|mut it| it.ask(b"?"))
                        .err()
                        .context("it is served")?;
                    ensure!(
                        error.downcast_ref().map(io::Error::kind) == Some(ErrorKind::ConnectionRefused),
                        error
                    );
                    Ok(())
                })?;
            }
        }
        Ok(())
    });
}
