//! In the tunnel, TCP is translated into IPv6, on each way that a connection can take. More cases are in `long_translation.rs`.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ask_often, is_closed};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, Tunnel};

use super::form_encrypted;
use super::formats::{Carried, Format, expect_stream, refused_by_host};
use crate::services::commands::inspect_service;
use crate::steps::create_network;

/// The port on which the backends take streams.
const STORE_PORT: u16 = 81;
/// The published ports of the service that sees its clients' addresses, and of the one with SNAT.
const PRESERVED_PORT: u16 = 8081;
const SNAT_PORT: u16 = 8082;

/// An endpoint and a client outside that send through the first node, to backends on the second one.
pub(super) struct Ways<'a> {
    nodes: [&'a Node; 2],
    external: &'a ExternalNetwork,
    pub(super) caller: LabEndpoint,
    pub(super) store: LabEndpoint,
    behind_snat: LabEndpoint,
    /// The addresses of `store`, and its virtual addresses.
    addresses: Vec<IpAddr>,
}

impl<'a> Ways<'a> {
    /// Both nodes must know the network `blue`.
    pub(super) fn deploy(lab: &Lab, external: &'a ExternalNetwork, nodes: [&'a Node; 2]) -> Result<Self> {
        let [n1, n2] = nodes;
        let serve = |name: &str, port: u16, source: &str| {
            let publish = format!("--publish={port}:{STORE_PORT}");
            let flags = ["--network=blue", "--health=none", &publish, "--source-ip", source];
            n2.ctl(&[&["service", "create", name][..], &flags].concat())?;
            lab.attach(n2, "blue", &format!("{name}1"), &["--service", name])
        };
        let store = serve("store", PRESERVED_PORT, "preserve")?;
        let behind_snat = serve("snat", SNAT_PORT, "snat")?;
        let caller = lab.attach(n1, "blue", "caller", &[])?;
        let own = [store.row.endpoint.ip4.map(IpAddr::from), store.row.endpoint.ip6.map(IpAddr::from)];
        let vips = inspect_service(n2, "store")?.service.vips;
        let addresses = own.into_iter().flatten().chain(vips.iter().map(|vip| vip.address)).collect();
        Ok(Self { nodes, external, caller, store, behind_snat, addresses })
    }

    /// Sends a large stream on each way. No host may see any of it.
    pub(super) fn are_translated(&self) -> Result<()> {
        self.are_translated_inside()?;
        let client = self.external.client();
        let entrance = |port| SocketAddr::new(self.nodes[0].address(false), port);
        self.stream(client, entrance(PRESERVED_PORT), &self.store, Format::TranslatedRequests)?;
        self.stream(client, entrance(SNAT_PORT), &self.behind_snat, Format::Translated)?;
        for node in self.nodes {
            ensure!(refused_by_host(node)? == 0, "packets have reached the stack of {}", node.name());
        }
        Ok(())
    }

    fn are_translated_inside(&self) -> Result<()> {
        let mut targets = self.addresses.iter().map(|address| SocketAddr::new(*address, STORE_PORT));
        targets
            .try_for_each(|target| self.stream(&self.caller.netns, target, &self.store, Format::Translated))
    }

    fn stream(
        &self,
        client: &Netns,
        target: SocketAddr,
        backend: &LabEndpoint,
        format: Format,
    ) -> Result<()> {
        let transfer = |bytes| tcp_transfer_via(client, target, (&backend.netns, STORE_PORT), bytes);
        expect_stream(self.nodes[0], format, transfer).with_context(|| format!("from {client} to {target}"))
    }
}

#[test]
fn tcp_is_translated_on_each_way_and_udp_is_not() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let external = ExternalNetwork::of(lab)?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let ways = Ways::deploy(lab, &external, nodes)?;
        ways.are_translated()?;

        let caller = &ways.caller.netns;
        let _server = EchoServer::start(&ways.store.netns, "store", 80)?;
        let other_port = SocketAddr::new(ways.store.ip4(), 80);
        let datagrams = Carried::during(n1, || ask_often(caller, Protocol::Udp, other_port, 1).map(drop))?;
        ensure!(datagrams.udp_in_vxlan > 0, "{datagrams:?}");

        let policy = |words: [&str; 3]| n1.ctl(&[&["policy", "create", "--wait"][..], &words].concat());
        policy(["store", "--for=service=store", "--in=name=caller port 81"])?;
        let denied = Carried::during(n1, || {
            ensure!(is_closed(caller, Protocol::Tcp, other_port)?, "the receiver's policy does not hold");
            Ok(())
        })?;
        denied.expect(Format::TranslatedRequests, 0)?;
        policy(["caller", "--for=name=caller", "--out=service=store port 81"])?;
        ways.are_translated_inside().context("with policies")?;

        // A translated packet has no room for an IPv6 address outside of the network.
        let entrance = SocketAddr::new(n1.address(true), SNAT_PORT);
        ways.stream(external.client(), entrance, &ways.behind_snat, Format::Vxlan)?;

        // The next agent may be of an earlier release, whose programs would drop translated packets.
        n2.stop()?;
        ways.stream(caller, SocketAddr::new(ways.store.ip4(), STORE_PORT), &ways.store, Format::Vxlan)
    });
}
