//! What netkit pairs would win over veth pairs, measured with the floor's programs. On netkit, the program runs while the endpoint
//! sends, and not after the host's end has queued the packet.
//!
//! Netkit can also ask the endpoint's kernel for *headroom*: space for the outer headers, which spares a copy of each UDP packet. A
//! veth pair asks for it only as a port of a bridge, which shows that gain on a kernel without netkit.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};

use anyhow::{Result, ensure};
use aya::Ebpf;
use nix::libc;
use nix::net::if_::if_nametoindex;
use overlay_harness::{Lab, Netns, Topology};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoNetkit, NetkitMode};
use rtnetlink::{LinkMessageBuilder, LinkNetkit, LinkUnspec};

use crate::compare::{self, CONNECTIONS, PACKETS, ROUND_TRIP};
use crate::floor_programs::{EndpointDevice, HOST_END, MTU, VETH, VXLAN_DEVICE, load_program};
use crate::report::progress;
use crate::{Effort, paths};

const HEADROOM: u16 = 80;

const NETKIT: EndpointDevice = EndpointDevice { add: |node, endpoint| add(node, endpoint, 0), attach };
const NETKIT_WITH_HEADROOM: EndpointDevice =
    EndpointDevice { add: |node, endpoint| add(node, endpoint, HEADROOM), attach };
const VETH_WITH_HEADROOM: EndpointDevice = EndpointDevice { add: add_veth_with_headroom, ..VETH };

/// `BPF_LINK_CREATE` and `BPF_NETKIT_PEER` of linux/bpf.h, which aya does not offer together.
const LINK_CREATE: libc::c_int = 28;
const NETKIT_PEER: u32 = 55;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("making the lab");
    let lab = Lab::new(Topology::back_to_back())?;
    let mut devices = vec![("veth", VETH), ("veth-room", VETH_WITH_HEADROOM)];
    if add(&lab.namespace("trial")?, &lab.namespace("trial-far")?, 0).is_ok() {
        devices.extend([("netkit", NETKIT), ("nk-room", NETKIT_WITH_HEADROOM)]);
    } else {
        println!(
            "\nthis kernel makes no netkit pairs; hint: `scripts/kernels 7.3:netkit` counts instructions on one that does"
        );
    }
    let floors = devices.iter().map(|(name, device)| paths::floor(&lab, name, device));
    let (mut paths, _programs): (Vec<_>, Vec<_>) = floors.collect::<Result<_>>()?;
    paths.insert(0, paths::bare(&lab)?);
    compare::heading("the floor, by the endpoints' devices");
    compare::measure_all(&[ROUND_TRIP, CONNECTIONS, PACKETS], "", &paths, effort)
}

/// A bridge asks each port for the most headroom that any port needs. It stays down, and gets no packet.
fn add_veth_with_headroom(node: &Netns, endpoint: &Netns) -> Result<()> {
    (VETH.add)(node, endpoint)?;
    node.ip("link add room0 type bridge")?;
    [VXLAN_DEVICE, HOST_END]
        .iter()
        .try_for_each(|port| node.ip(&format!("link set {port} master room0")).map(drop))
}

fn add(node: &Netns, endpoint: &Netns, headroom: u16) -> Result<()> {
    let target = File::open(endpoint.path())?;
    let peer = LinkUnspec::new_with_name("eth0").mtu(MTU).setns_by_fd(target.as_raw_fd()).build();
    let settings =
        vec![InfoNetkit::Mode(NetkitMode::L2), InfoNetkit::Headroom(headroom), InfoNetkit::Peer(peer)];
    let pair = LinkMessageBuilder::<LinkNetkit>::new_with_info_kind(InfoKind::Netkit)
        .name(HOST_END.to_owned())
        .mtu(MTU)
        .set_info_data(InfoData::Netkit(settings));
    node.netlink(async |netlink| netlink.link().add(pair.build()).execute().await)
}

/// The link lasts as long as the process.
fn attach(programs: &mut Ebpf) -> Result<()> {
    let program = load_program(programs, "floor_send")?;
    let attributes =
        [program.fd()?.as_fd().as_raw_fd().cast_unsigned(), if_nametoindex(HOST_END)?, NETKIT_PEER, 0];
    // SAFETY: these are the command's first four attributes in `union bpf_attr`, and the kernel only reads them.
    let link =
        unsafe { libc::syscall(libc::SYS_bpf, LINK_CREATE, &raw const attributes, size_of_val(&attributes)) };
    ensure!(link >= 0, "attaching to a netkit pair: {}", io::Error::last_os_error());
    Ok(())
}
