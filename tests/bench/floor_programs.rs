//! Loads and attaches the floor's programs, which do the least work that tc programs can do for a tunnel. They know
//! everything about the nodes in advance.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use aya::programs::{SchedClassifier, TcAttachType, Xdp, XdpMode};
use aya::{Ebpf, EbpfLoader};
use nix::net::if_::if_nametoindex;
use overlay_api::model::MacAddr;
use overlay_harness::Netns;
use overlay_packet::{Address, ethernet, ip, vxlan};

use crate::paths::{UNDERLAY, configure, endpoint_mac};

/// The object with the floor's programs and the switch. `build.rs` builds it.
pub(crate) static PROGRAMS: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/overlay-floor"));

/// The host's end of the endpoint's veth pair.
pub(crate) const HOST_END: &str = "fveth0";
pub(crate) const MTU: u32 = 1450;
pub(crate) const VXLAN_DEVICE: &str = "fvx0";

/// The constants that the programs are loaded with.
pub(crate) struct FloorConfig {
    underlay: u32,
    host_end: u32,
    encap_headers: [u16; vxlan::HEADERS4_WORDS],
    delivery_header: [u16; ethernet::LEN / 2],
}

impl FloorConfig {
    /// The constants for node `index` of these, in whose network namespace this thread runs.
    pub(crate) fn for_node(index: usize, nodes: [&Netns; 2], vteps: [Ipv4Addr; 2]) -> Result<Self> {
        let (local_vtep, remote_vtep) = (vteps[index], vteps[1 - index]);
        let header = |from, to| {
            let (source, destination) = (endpoint_mac(from), endpoint_mac(to));
            ethernet::Header::new(destination, source, ethernet::IPV4)
        };
        let outer = vxlan::OuterHeaders {
            source: Address::v4(local_vtep.octets()),
            destination: Address::v4(remote_vtep.octets()),
            source_port: 0,
            destination_port: 4789,
            vni: 7,
            ecn: ip::ecn::NOT_ECT,
            // No length field can hold this length, so they are all 0.
            inner_length: 1 << 16,
        };
        let next_hop = ethernet::Header::new(
            underlay_mac(nodes[1 - index])?,
            underlay_mac(nodes[index])?,
            ethernet::IPV4,
        );
        let mut encap_headers = outer.v4(&header(index, 1 - index));
        encap_headers[..ethernet::LEN / 2].copy_from_slice(&next_hop.words());
        Ok(Self {
            underlay: if_nametoindex(UNDERLAY)?,
            // A node without an endpoint delivers nothing.
            host_end: if_nametoindex(HOST_END).unwrap_or(0),
            encap_headers,
            delivery_header: header(1 - index, index).words(),
        })
    }

    pub(crate) fn loader(&self) -> EbpfLoader<'_> {
        let mut loader = EbpfLoader::new();
        loader
            .override_global("UNDERLAY", &self.underlay, true)
            .override_global("HOST_END", &self.host_end, true)
            .override_global("ENCAP_HEADERS", &self.encap_headers, true)
            .override_global("DELIVERY_HEADER", &self.delivery_header, true);
        loader
    }
}

pub(crate) fn underlay_mac(node: &Netns) -> Result<[u8; 6]> {
    let shown: serde_json::Value = serde_json::from_str(&node.ip(&format!("-json link show {UNDERLAY}"))?)?;
    Ok(shown[0]["address"].as_str().context("the underlay has no MAC address")?.parse::<MacAddr>()?.bytes())
}

/// A kind of device pair between an endpoint and its node.
pub(crate) struct EndpointDevice {
    /// Makes the pair: [`HOST_END`] on the node, and `eth0` in the endpoint.
    pub(crate) add: fn(&Netns, &Netns) -> Result<()>,
    /// Attaches `floor_send`, in the node's namespace.
    pub(crate) attach: fn(&mut Ebpf) -> Result<()>,
}

pub(crate) const VETH: EndpointDevice = EndpointDevice {
    add: |node, endpoint| {
        node.ip(&format!("link add {HOST_END} mtu {MTU} type veth peer name eth0 mtu {MTU} netns {endpoint}"))
            .map(drop)
    },
    attach: |programs| attach(programs, &[("floor_send", HOST_END)]),
};

impl EndpointDevice {
    pub(crate) fn connect(&self, node: &Netns, endpoint: &Netns, index: usize) -> Result<()> {
        (self.add)(node, endpoint)?;
        node.ip(&format!("link set {HOST_END} up"))?;
        configure(endpoint, "eth0", index)
    }
}

/// Creates a VXLAN device that carries no traffic. It tells the kernel's GRO which port is VXLAN's, as on the overlay's
/// nodes.
pub(crate) fn create_vxlan_device(node: &Netns) -> Result<()> {
    node.ip(&format!("link add {VXLAN_DEVICE} type vxlan external dstport 4789 nolearning"))?;
    node.ip(&format!("link set {VXLAN_DEVICE} up")).map(drop)
}

/// Attaches programs to the ingress of devices in this thread's network namespace. They stay until `ebpf` is dropped.
pub(crate) fn attach(ebpf: &mut Ebpf, programs: &[(&str, &str)]) -> Result<()> {
    for (name, device) in programs {
        let program = load_program(ebpf, name)?;
        program.attach(device, TcAttachType::Ingress).with_context(|| format!("attaching {name}"))?;
    }
    Ok(())
}

/// The same for one XDP program.
pub(crate) fn attach_xdp(ebpf: &mut Ebpf, name: &str, devices: &[&str]) -> Result<()> {
    let program: &mut Xdp = ebpf.program_mut(name).context("a program is missing")?.try_into()?;
    program.load().with_context(|| format!("loading {name}"))?;
    for device in devices {
        program.attach(device, XdpMode::Driver).with_context(|| format!("attaching {name} to {device}"))?;
    }
    Ok(())
}

pub(crate) fn load_program<'a>(ebpf: &'a mut Ebpf, name: &str) -> Result<&'a mut SchedClassifier> {
    let program: &mut SchedClassifier = ebpf.program_mut(name).context("a program is missing")?.try_into()?;
    program.load().with_context(|| format!("loading {name}"))?;
    Ok(program)
}
