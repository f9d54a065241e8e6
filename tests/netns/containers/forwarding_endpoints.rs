//! Endpoints that forward packets of others: routers, container hosts and virtual machines. The packets arrive
//! correctly with and without offloads.

use std::net::IpAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::traffic::{Ping, Responder, tcp_transfer, who_answers};
use overlay_harness::{Cable, Lab, LabEndpoint, Netns, Node, Topology, eventually};
use tun_tap::Mode;

use crate::steps::{SUBNETS, TIMEOUT, create_network, name};

/// Bytes to transfer: more than several GSO packets hold, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 3_000_017;

/// The subnets of the second network.
const GREEN: [&str; 2] = ["10.78.0.0/24", "fd78::/64"];

/// The `ethtool -K` names of the offloads that segment and merge packets.
const OFFLOADS: [&str; 2] = ["tso", "gro"];

#[test]
fn an_endpoint_routes_between_two_networks_over_ipv4() {
    an_endpoint_routes_between_two_networks(Topology::of(2));
}

#[test]
fn an_endpoint_routes_between_two_networks_over_ipv6() {
    an_endpoint_routes_between_two_networks(Topology::of(2).over_ipv6());
}

fn an_endpoint_routes_between_two_networks(topology: Topology) {
    Lab::run(topology, |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        n1.ctl(&["network", "create", "green", "--subnet", GREEN[0], "--subnet", GREEN[1]])?;
        eventually("n2 knows the network green", TIMEOUT, || n2.network("green"))?;
        // The router runs on n2. The first two endpoints are on n1, the other two on different nodes.
        let ends = [
            (lab.attach(n1, "blue", "a", &[])?, lab.attach(n1, "green", "b", &[])?),
            (lab.attach(n1, "blue", "c", &[])?, lab.attach(n2, "green", "d", &[])?),
        ];
        let router = lab.attach(n2, "blue", "router", &["--forward"])?;
        let second = n2.attach(&router.netns, "green", "router", &["--forward"])?;
        enable_forwarding(&router.netns)?;
        let green = LabEndpoint { netns: router.netns.clone(), row: second };
        for (blue, other) in &ends {
            for (end, beyond, by) in [(blue, GREEN, &router), (other, SUBNETS, &green)] {
                end.netns.ip(&format!("route add {} via {}", beyond[0], by.ip4()))?;
                end.netns.ip(&format!("route add {} via {}", beyond[1], by.ip6()))?;
            }
        }
        with_and_without_offloads(&[&router.netns, n2.netns()], || {
            ends.iter().try_for_each(|(blue, green)| {
                let (blue, green) = (TrafficHost::of(blue), TrafficHost::of(green));
                exchange(&blue, &green).and(exchange(&green, &blue))
            })
        })
    });
}

/// The subnets behind the bridge in a container host, the bridge's addresses, and those of the nested container.
const NESTED_SUBNETS: [&str; 2] = ["172.30.0.0/24", "fd30::/64"];
const BRIDGE: [&str; 2] = ["172.30.0.1", "fd30::1"];
const NESTED: [&str; 2] = ["172.30.0.2", "fd30::2"];

#[test]
fn a_masqueraded_nested_container_reaches_other_endpoints() {
    Lab::run(Topology::of(2), |lab| {
        let (host, nested, peers) = create_nested_container(lab, &[])?;
        let rules = "add table inet nat; \
            add chain inet nat out { type nat hook postrouting priority 100; }; \
            add rule inet nat out oifname eth0 masquerade";
        host.netns.output(Command::new("nft").arg(rules))?;
        with_and_without_offloads(&[&host.netns, &nested.netns, lab.nodes::<2>()[1].netns()], || {
            peers.iter().try_for_each(|peer| exchange(&nested, peer))
        })
    });
}

#[test]
fn a_routed_nested_container_and_other_endpoints_reach_each_other() {
    Lab::run(Topology::of(2), |lab| {
        let (host, nested, peers) = create_nested_container(lab, &["--forward"])?;
        for peer in &peers {
            peer.netns.ip(&format!("route add {} via {}", NESTED_SUBNETS[0], host.ip4()))?;
            peer.netns.ip(&format!("route add {} via {}", NESTED_SUBNETS[1], host.ip6()))?;
        }
        with_and_without_offloads(&[&host.netns, &nested.netns, lab.nodes::<2>()[1].netns()], || {
            peers.iter().try_for_each(|peer| exchange(&nested, peer).and(exchange(peer, &nested)))
        })
    });
}

/// Attaches an endpoint on the second node that is itself a container host, and creates a container in it. Also
/// attaches a peer on each node.
fn create_nested_container(
    lab: &Lab,
    flags: &[&str],
) -> Result<(LabEndpoint, TrafficHost, [TrafficHost; 2])> {
    let [n1, n2] = lab.nodes();
    let peers = cluster_with_peers(lab)?;
    let host = lab.attach(n2, "blue", "host", flags)?;
    enable_forwarding(&host.netns)?;
    let nested = lab.namespace("nested")?;
    host.netns.ip("link add br0 type bridge")?;
    host.netns.ip(&format!("link add in0 type veth peer name eth0 netns {nested}"))?;
    host.netns.ip("link set in0 master br0 up")?;
    host.netns.ip(&format!("address add {}/24 dev br0", BRIDGE[0]))?;
    host.netns.ip(&format!("address add {}/64 dev br0 nodad", BRIDGE[1]))?;
    host.netns.ip("link set br0 up")?;
    // The nested interface gets the MTU of the network, as container engines configure it.
    nested.ip(&format!("link set eth0 mtu {} up", n1.network("blue")?.effective_mtu))?;
    nested.ip(&format!("address add {}/24 dev eth0", NESTED[0]))?;
    nested.ip(&format!("address add {}/64 dev eth0 nodad", NESTED[1]))?;
    nested.ip(&format!("route add default via {}", BRIDGE[0]))?;
    nested.ip(&format!("-6 route add default via {}", BRIDGE[1]))?;
    let addresses = [NESTED[0].parse()?, NESTED[1].parse()?];
    Ok((host, TrafficHost { name: "nested".to_owned(), netns: nested, addresses }, peers))
}

#[test]
fn a_virtual_machine_behind_a_tap_device_exchanges_valid_frames() {
    Lab::run(Topology::of(2), |lab| {
        let (endpoint, machine, peers) = virtual_machine(lab)?;
        let mtu = lab.nodes::<2>()[0].network("blue")?.effective_mtu;
        let cable = Cable::connect(Mode::Tap, (&endpoint.netns, "tap0"), (&machine.netns, "eth0"), mtu)?;
        endpoint.netns.ip("link set tap0 master br0 up")?;
        configure_machine(&endpoint, &machine, mtu)?;
        let outcome = with_and_without_offloads(&[&endpoint.netns, lab.nodes::<2>()[1].netns()], || {
            peers.iter().try_for_each(|peer| exchange(&machine, peer).and(exchange(peer, &machine)))
        });
        // An invalid frame stops the cable, and then the traffic fails, too. The cable's error is the cause.
        cable.stop().and(outcome)
    });
}

#[test]
fn a_virtual_machine_with_offloads_exchanges_traffic() {
    Lab::run(Topology::of(2), |lab| {
        let (endpoint, machine, peers) = virtual_machine(lab)?;
        endpoint.netns.ip(&format!("link add tap0 type veth peer name eth0 netns {}", machine.netns))?;
        endpoint.netns.ip("link set tap0 master br0 up")?;
        configure_machine(&endpoint, &machine, lab.nodes::<2>()[0].network("blue")?.effective_mtu)?;
        with_and_without_offloads(&[&endpoint.netns, &machine.netns, lab.nodes::<2>()[1].netns()], || {
            peers.iter().try_for_each(|peer| exchange(&machine, peer).and(exchange(peer, &machine)))
        })
    });
}

/// Attaches an endpoint on the second node and bridges its interface to a virtual machine that takes over the
/// endpoint's MAC and IP addresses, as KubeVirt does. The interface gets another MAC address, because a bridge does not
/// forward frames to the address of its own port. The caller connects the machine to the bridge.
fn virtual_machine(lab: &Lab) -> Result<(LabEndpoint, TrafficHost, [TrafficHost; 2])> {
    let [_, n2] = lab.nodes();
    let peers = cluster_with_peers(lab)?;
    let endpoint = lab.attach(n2, "blue", "machine", &[])?;
    let machine = TrafficHost { netns: lab.namespace("machine")?, ..TrafficHost::of(&endpoint) };
    endpoint.netns.ip("link add br0 type bridge")?;
    endpoint.netns.ip("address flush dev eth0")?;
    endpoint.netns.ip("link set eth0 address 02:ee:00:00:00:01 master br0")?;
    endpoint.netns.ip("link set br0 up")?;
    Ok((endpoint, machine, peers))
}

/// Gives the virtual machine's interface the endpoint's MAC and IP addresses.
fn configure_machine(endpoint: &LabEndpoint, machine: &TrafficHost, mtu: u16) -> Result<()> {
    let [ip4, ip6] = machine.addresses;
    let mac = endpoint.row.endpoint.mac;
    machine.netns.ip(&format!("link set eth0 address {mac} mtu {mtu}"))?;
    machine.netns.ip(&format!("address add {ip4}/24 dev eth0"))?;
    machine.netns.ip(&format!("address add {ip6}/64 dev eth0 nodad"))?;
    machine.netns.ip("link set eth0 up").map(drop)
}

/// Forms a cluster and attaches one endpoint on each node.
fn cluster_with_peers(lab: &Lab) -> Result<[TrafficHost; 2]> {
    let nodes: [&Node; 2] = lab.nodes();
    lab.form_cluster()?;
    create_network(nodes[0], "blue", &[], &nodes)?;
    Ok([
        TrafficHost::of(&lab.attach(nodes[0], "blue", "away", &[])?),
        TrafficHost::of(&lab.attach(nodes[1], "blue", "here", &[])?),
    ])
}

/// A host that sends and receives: an endpoint, or a container or machine behind an endpoint.
struct TrafficHost {
    name: String,
    netns: Netns,
    addresses: [IpAddr; 2],
}

impl TrafficHost {
    fn of(endpoint: &LabEndpoint) -> Self {
        Self {
            name: name(endpoint),
            netns: endpoint.netns.clone(),
            addresses: [endpoint.ip4(), endpoint.ip6()],
        }
    }
}

/// Enables IPv4 and IPv6 forwarding in a namespace.
fn enable_forwarding(netns: &Netns) -> Result<()> {
    set(netns, "net/ipv4/ip_forward", "1")?;
    set(netns, "net/ipv6/conf/all/forwarding", "1")
}

fn set(netns: &Netns, sysctl: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/{sysctl}");
    netns.run(|| std::fs::write(&path, value).with_context(|| path.clone()))
}

/// Runs the check twice: with the offloads of all interfaces in these namespaces on, and then off.
fn with_and_without_offloads(netns: &[&Netns], mut check: impl FnMut() -> Result<()>) -> Result<()> {
    for state in ["on", "off"] {
        for netns in netns {
            for interface in netns.interfaces()? {
                let mut ethtool = Command::new("ethtool");
                ethtool.args(["-K", &interface]);
                netns.output(ethtool.args(OFFLOADS.iter().flat_map(|offload| [*offload, state])))?;
            }
        }
        check().with_context(|| format!("with {OFFLOADS:?} {state}"))?;
    }
    Ok(())
}

/// Exchanges pings, UDP datagrams with and without fragments, and TCP streams over IPv4 and IPv6.
fn exchange(from: &TrafficHost, to: &TrafficHost) -> Result<()> {
    let _responder = Responder::start(&to.netns, &to.name)?;
    for address in to.addresses {
        eventually(&format!("{} reaches {address}", from.name), TIMEOUT, || {
            Ping::to(address).all_answered(&from.netns)
        })?;
        for bytes in [1, 1200, 8000] {
            let who = who_answers(&from.netns, address, bytes)?;
            ensure!(who == to.name, "{who} answers at {address} instead of {}", to.name);
        }
        tcp_transfer(&from.netns, &to.netns, address, TRANSFER)?;
    }
    Ok(())
}
