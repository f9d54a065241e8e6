//! Only the data path may send packets to the data port. A process on a node cannot send forged VXLAN packets to other
//! nodes or to its own node.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use overlay_harness::socket::retry_on_eintr;
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network};

const DATA_PORT: u16 = 4789;
/// The UDP port of the inner packets.
const PORT: u16 = 5005;

/// The drop reason of forged packets to other nodes, and the reasons of those to the own node.
const REMOTE_DROP: &str = "foreign_sender";
const LOCAL_DROPS: [&str; 2] = ["not_from_underlay", "not_our_vtep"];

/// The user and group id of `nobody`.
const NOBODY: u32 = 65534;

/// How often the forged packet is sent. The drop counter must grow by at least this number.
const REPEATS: u64 = 20;

#[test]
fn an_unprivileged_process_cannot_forge_vxlan() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let forged = lab.folder().join("forged");
        std::fs::write(&forged, forge(n1.network("blue")?.network.vni.get(), &a, &b)?)?;
        let inbox = b.netns.run(|| Ok(UdpSocket::bind((b.ip4(), PORT))?))?;
        inbox.set_read_timeout(Some(Duration::from_secs(5)))?;

        let before = dropped(n1, REMOTE_DROP)?;
        for _ in 0..REPEATS {
            // Sending may fail at once, or the packet may be dropped later.
            let _ = send_as_nobody(n1.netns(), &forged, n2.addr());
        }
        // This valid packet is sent last. If it is the first to arrive, no forged packet was delivered.
        a.netns.run(|| Ok(UdpSocket::bind((a.ip4(), 0))?.send_to(b"valid", (b.ip4(), PORT))?))?;
        ensure!(receive(&inbox)? == b"valid", "the forged packet was delivered");
        eventually("the forged packets are counted", TIMEOUT, || {
            let after = dropped(n1, REMOTE_DROP)?;
            ensure!(after >= before + REPEATS, "{REMOTE_DROP}: {before} before, {after} after");
            Ok(())
        })?;
        expect_local_forgery_dropped(n2, &forged, &inbox)?;

        // The forged packet itself is well-formed: it is delivered when it comes from the switch, which has no guard,
        // with the same outer source address.
        let switch = lab.switch()?;
        switch.ip(&format!("address add {}/24 dev br0", n1.addr()))?;
        send_as_nobody(switch, &forged, n2.addr())?;
        ensure!(receive(&inbox)? == b"forged");
        Ok(())
    });
}

/// Sends forged packets to the node's own address and to the loopback address. They pass the loopback device, which has
/// no guard, so the receiving side must drop them.
fn expect_local_forgery_dropped(node: &Node, forged: &Path, inbox: &UdpSocket) -> Result<()> {
    for (to, reason) in [(node.addr(), LOCAL_DROPS[0]), (Ipv4Addr::LOCALHOST.into(), LOCAL_DROPS[1])] {
        let before = dropped(node, reason)?;
        for _ in 0..REPEATS {
            send_as_nobody(node.netns(), forged, to)?;
        }
        eventually("the packets to the own node are counted", TIMEOUT, || {
            let after = dropped(node, reason)?;
            ensure!(after >= before + REPEATS, "{reason}: {before} before, {after} after");
            Ok(())
        })?;
    }
    inbox.set_nonblocking(true)?;
    let delivered = inbox.recv(&mut [0; 1500]).is_ok();
    inbox.set_nonblocking(false)?;
    ensure!(!delivered, "a forged packet to the own node was delivered");
    Ok(())
}

/// A VXLAN packet (RFC 7348, section 5) with a UDP datagram from one endpoint to the other.
fn forge(vni: u32, from: &LabEndpoint, to: &LabEndpoint) -> Result<Vec<u8>> {
    let (source, destination) = (&from.row.endpoint, &to.row.endpoint);
    let (source_ip, destination_ip) =
        source.ip4.zip(destination.ip4).context("an endpoint has no IPv4 address")?;
    let builder = PacketBuilder::ethernet2(source.mac.bytes(), destination.mac.bytes())
        .ipv4(source_ip.octets(), destination_ip.octets(), 64)
        .udp(PORT, PORT);
    let [_, high, middle, low] = vni.to_be_bytes();
    let mut packet = vec![0x08, 0, 0, 0, high, middle, low, 0];
    builder.write(&mut packet, b"forged")?;
    Ok(packet)
}

fn send_as_nobody(from: &Netns, payload: &Path, to: IpAddr) -> Result<String> {
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("cat < {} > /dev/udp/{to}/{DATA_PORT}", payload.display())]);
    from.output(shell.uid(NOBODY).gid(NOBODY))
}

fn receive(inbox: &UdpSocket) -> Result<Vec<u8>> {
    let mut buffer = [0; 1500];
    let length = retry_on_eintr(inbox, || inbox.recv(&mut buffer)).context("nothing was delivered")?;
    Ok(buffer[..length].to_vec())
}

fn dropped(node: &Node, reason: &str) -> Result<u64> {
    Ok(node.status()?.drops.get(reason).map_or(0, |count| count.packets))
}
