//! Attacks with forged packets and by unauthenticated clients. Each kind of forged packet is counted under its own drop
//! reason and never delivered, while a valid packet on the same path arrives.

mod attacker;
pub(crate) mod frames;
mod gossip;
mod limits;
mod managers;
mod services;
mod stolen_address;
mod workers;

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually};

use self::frames::{
    EndpointAddresses, FORGED, Mac, PacketSocket, UNUSED_MAC, VALID, build_frame, device_mac, outer, vxlan,
};
use crate::steps::{TIMEOUT, attach_each, create_network};

/// How often each forged packet is sent. The drop counter must grow by more than an endpoint's own background traffic.
const REPEATS: u64 = 20;

/// The MAC address of the IPv6 all-nodes multicast group (RFC 2464, section 7).
const ALL_NODES: Mac = [0x33, 0x33, 0, 0, 0, 1];
/// An IPv4 address in the network that no endpoint has.
const UNUSED_IP4: [u8; 4] = [10, 77, 0, 77];

/// A forged frame, and the drop reason that it must be counted under.
struct Attack {
    name: &'static str,
    frame: Vec<u8>,
    reason: &'static str,
}

fn attack(name: &'static str, reason: &'static str, frame: Vec<u8>) -> Attack {
    Attack { name, frame, reason }
}

#[test]
fn an_endpoint_cannot_send_with_the_addresses_of_another_endpoint() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [own, remote] = attach_each(lab, "blue", nodes)?;
        let local = lab.attach(nodes[0], "blue", "local", &[])?;
        let from = PacketSocket::open(&own.netns, "eth0")?;
        for victim in [&remote, &local] {
            let victims =
                [PacketSocket::open(&remote.netns, "eth0")?, PacketSocket::open(&local.netns, "eth0")?];
            let other = if victim.row.node == remote.row.node { &local } else { &remote };
            let valid = EndpointAddresses::of(&own)?.to(&EndpointAddresses::of(victim)?).udp(VALID)?;
            for attack in endpoint_attacks(&own, victim, other)? {
                expect_dropped(nodes[0], &from, &attack)?;
            }
            from.send(&valid)?;
            let expecting = usize::from(victim.row.node != remote.row.node);
            victims[expecting].expect_only(VALID)?;
            victims[1 - expecting].expect_nothing()?;
        }
        Ok(())
    });
}

/// The forged frames that an endpoint may send to harm another one.
fn endpoint_attacks(own: &LabEndpoint, victim: &LabEndpoint, other: &LabEndpoint) -> Result<Vec<Attack>> {
    let (me, victim, other) =
        (EndpointAddresses::of(own)?, EndpointAddresses::of(victim)?, EndpointAddresses::of(other)?);
    let valid = me.to(&victim).udp(FORGED)?;
    let tagged = |tag: u16| [&valid[..12], &tag.to_be_bytes(), &[0, 5], &valid[12..]].concat();
    let icmp6 = |from: &EndpointAddresses, kind: u8, body: &[u8]| {
        let message = [body, &[253, 1], FORGED].concat();
        let builder = PacketBuilder::ethernet2(me.mac, ALL_NODES)
            .ipv6(from.ip6, [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], 255)
            .icmpv6_raw(kind, 0, [0; 4]);
        build_frame(|frame| builder.write(frame, &message))
    };
    let arp = |operation: u8, sender: &EndpointAddresses, sender_mac: Mac| {
        let header = [&victim.mac[..], &me.mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, operation]].concat();
        [&header, &sender_mac[..], &sender.ip4, &victim.mac, &victim.ip4, FORGED].concat()
    };
    let advertisement = |claimed: &EndpointAddresses| [&claimed.ip6[..], &[2, 1], &me.mac].concat();
    Ok(vec![
        attack("another endpoint's MAC address", "spoofed_mac", other.to(&victim).udp(FORGED)?),
        attack(
            "another endpoint's IPv4 address",
            "spoofed_address",
            EndpointAddresses { ip4: other.ip4, ..me }.to(&victim).udp(FORGED)?,
        ),
        attack(
            "another endpoint's IPv6 address",
            "spoofed_address",
            EndpointAddresses { ip6: other.ip6, ..me }.to(&victim).udp6(FORGED)?,
        ),
        attack("an ARP request from another endpoint's address", "spoofed_neighbour", arp(1, &other, me.mac)),
        attack("an ARP reply for another endpoint's address", "spoofed_neighbour", arp(2, &other, me.mac)),
        attack(
            "an ARP reply with another endpoint's MAC address",
            "spoofed_neighbour",
            arp(2, &me, other.mac),
        ),
        attack(
            "a neighbour advertisement for another endpoint's address",
            "spoofed_neighbour",
            icmp6(&me, 136, &advertisement(&other))?,
        ),
        attack(
            "a neighbour solicitation from another endpoint's address",
            "spoofed_neighbour",
            icmp6(&other, 135, &victim.ip6)?,
        ),
        attack("a router advertisement", "router_advertisement", icmp6(&me, 134, &[0; 8])?),
        attack("an ICMPv6 redirect", "malformed_neighbour", icmp6(&me, 137, &[0; 32])?),
        attack("an 802.1Q tag", "vlan", tagged(0x8100)),
        attack("an 802.1ad tag", "vlan", tagged(0x88a8)),
        attack(
            "an LLC frame",
            "not_ip",
            [&victim.mac[..], &me.mac, &[0, 40, 0x42, 0x42, 3], FORGED, &[0; 31]].concat(),
        ),
        attack(
            "a broadcast frame",
            "broadcast",
            EndpointAddresses { mac: [0xff; 6], ..victim }.from(&me).udp(FORGED)?,
        ),
        attack(
            "a multicast frame",
            "multicast",
            EndpointAddresses { mac: ALL_NODES, ..victim }.from(&me).udp(FORGED)?,
        ),
        attack(
            "a frame to an unused address",
            "unknown_destination",
            EndpointAddresses { mac: UNUSED_MAC, ip4: UNUSED_IP4, ..victim }.from(&me).udp(FORGED)?,
        ),
    ])
}

#[test]
fn forged_vxlan_from_the_underlay_is_dropped() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, _] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b, c] = attach_each(lab, "blue", nodes)?;
        let local = lab.attach(n2, "blue", "local", &[])?;
        let vni = n1.network("blue")?.network.vni.get();
        let victim = PacketSocket::open(&b.netns, "eth0")?;
        let [a, b, c, local] = [
            EndpointAddresses::of(&a)?,
            EndpointAddresses::of(&b)?,
            EndpointAddresses::of(&c)?,
            EndpointAddresses::of(&local)?,
        ];
        let underlay = PacketSocket::open(lab.switch()?, "br0")?;
        let target = device_mac(n2.netns(), "eth0")?;
        let valid = a.to(&b).udp(FORGED)?;
        // `tc_underlay` handles packets without IP options. Packets with IP options go through the VXLAN device to
        // `tc_overlay`.
        for options in [&[][..], &[1, 1, 1, 1]] {
            let outer = |source: IpAddr, payload: &[u8]| outer(source, n2.addr(), target, options, payload);
            let encapsulated = |inner: &[u8]| outer(n1.addr(), &vxlan(8, vni, inner));
            let mut malformed = valid.clone();
            malformed[14] = 0x44;
            let mut attacks = vec![
                attack("an unknown VNI", "unknown_network", outer(n1.addr(), &vxlan(8, vni + 1, &valid))?),
                attack(
                    "an unknown VTEP",
                    "unknown_vtep",
                    outer([198, 51, 100, 200].into(), &vxlan(8, vni, &valid))?,
                ),
                attack(
                    "an endpoint of a third node as the source",
                    "not_owner",
                    encapsulated(&c.to(&b).udp(FORGED)?)?,
                ),
                attack(
                    "an endpoint of the receiving node as the source",
                    "not_owner",
                    encapsulated(&local.to(&b).udp(FORGED)?)?,
                ),
                attack(
                    "the inner IPv4 address of another endpoint",
                    "spoofed_inner",
                    encapsulated(&EndpointAddresses { ip4: c.ip4, ..a }.to(&b).udp(FORGED)?)?,
                ),
                attack(
                    "the inner IPv6 address of another endpoint",
                    "spoofed_inner",
                    encapsulated(&EndpointAddresses { ip6: c.ip6, ..a }.to(&b).udp6(FORGED)?)?,
                ),
                attack(
                    "an unused inner destination",
                    "unknown_destination",
                    encapsulated(&a.to(&EndpointAddresses { mac: UNUSED_MAC, ..b }).udp(FORGED)?)?,
                ),
                attack(
                    "an inner destination on another node",
                    "not_here",
                    encapsulated(&a.to(&c).udp(FORGED)?)?,
                ),
                attack(
                    "an inner broadcast frame",
                    "multicast",
                    encapsulated(&a.to(&EndpointAddresses { mac: [0xff; 6], ..b }).udp(FORGED)?)?,
                ),
                attack(
                    "an inner VLAN tag",
                    "vlan",
                    encapsulated(&[&valid[..12], &[0x81, 0, 0, 5], &valid[12..]].concat())?,
                ),
                attack(
                    "an inner LLC frame",
                    "not_ip",
                    encapsulated(&[&valid[..12], &[0, 40, 0x42, 0x42, 3], FORGED, &[0; 31]].concat())?,
                ),
                attack(
                    "an inner ARP packet",
                    "not_ip",
                    encapsulated(&[&valid[..12], &[8, 6], FORGED, &[0; 31]].concat())?,
                ),
                attack("an inner IPv4 header with a wrong length", "malformed", encapsulated(&malformed)?),
                attack("a truncated inner packet", "truncated", encapsulated(&valid[..valid.len() - 1])?),
            ];
            if options.is_empty() {
                // The VXLAN device drops these packets itself, so only `tc_underlay` counts them.
                attacks.extend([
                    attack(
                        "a VXLAN header without the I flag",
                        "no_vni",
                        outer(n1.addr(), &vxlan(0, vni, &valid))?,
                    ),
                    attack("a truncated VXLAN header", "truncated", outer(n1.addr(), &[8, 0, 0])?),
                    attack("a truncated inner header", "truncated", encapsulated(&valid[..30])?),
                    attack(
                        "a VXLAN packet without an inner frame",
                        "truncated",
                        outer(n1.addr(), &vxlan(8, vni, &[]))?,
                    ),
                ]);
            }
            for attack in &attacks {
                expect_dropped(n2, &underlay, attack)
                    .with_context(|| format!("with IP options {options:?}"))?;
            }
            underlay.send(&encapsulated(&a.to(&b).udp(VALID)?)?)?;
            victim.expect_only(VALID)?;
        }
        Ok(())
    });
}

#[test]
fn a_container_cannot_forge_vxlan_to_its_own_node() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let vni = n1.network("blue")?.network.vni.get();
        let forged = vxlan(8, vni, &EndpointAddresses::of(&a)?.to(&EndpointAddresses::of(&b)?).udp(FORGED)?);
        let victim = PacketSocket::open(&b.netns, "eth0")?;
        // A container that another runtime connects to the node, and that may send raw packets. The node does not check
        // their source.
        n2.netns().sysctl("net.ipv4.conf.all.rp_filter", "0")?;
        let container = lab.namespace("container")?;
        n2.netns().ip(&format!("link add docker0 type veth peer name eth0 netns {container}"))?;
        n2.netns().ip("link set docker0 up")?;
        container.ip("link set eth0 up")?;
        let from = PacketSocket::open(&container, "eth0")?;
        let target = device_mac(n2.netns(), "docker0")?;
        let packet = |options| outer(n1.addr(), n2.addr(), target, options, &forged);
        for options in [&[][..], &[1, 1, 1, 1]] {
            let attack = attack("a VXLAN packet from a container", "not_from_underlay", packet(options)?);
            expect_dropped(n2, &from, &attack)?;
        }
        victim.expect_nothing()?;
        // The same packet is delivered when it arrives through the underlay.
        let valid = outer(n1.addr(), n2.addr(), device_mac(n2.netns(), "eth0")?, &[1, 1, 1, 1], &forged)?;
        PacketSocket::open(lab.switch()?, "br0")?.send(&valid)?;
        victim.expect_only(FORGED)
    });
}

/// Sends the frame [`REPEATS`] times, and waits until the node has counted as many drops under the expected reason.
fn expect_dropped(node: &Node, from: &PacketSocket, attack: &Attack) -> Result<()> {
    let count =
        || -> Result<u64> { Ok(node.status()?.drops.get(attack.reason).map_or(0, |count| count.packets)) };
    let before = count()?;
    for _ in 0..REPEATS {
        from.send(&attack.frame)?;
    }
    eventually(&format!("{} is counted as {}", attack.name, attack.reason), TIMEOUT, || {
        let after = count()?;
        ensure!(
            after >= before + REPEATS,
            "{before} drops before, {after} after; all: {:?}",
            node.status()?.drops
        );
        Ok(())
    })
}
