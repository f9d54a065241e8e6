//! Nodes whose routes lead to each other through a VPN. The overlay works through it, and nothing passes it by.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, is_closed};
use overlay_harness::server::MAX_REQUEST_SIZE;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::{Cable, Capture, Lab, LabEndpoint, Netns, Node, Topology, eventually};
use tun_tap::Mode;

use crate::services::mesh::{
    Hook, RunningBackend, attach_backend, cluster_with_client, create_service, targets, wait_for_backends,
};
use crate::steps::{TIMEOUT, attach_each, create_network, start_probes, wait_for_ping};

const PORT: u16 = 8080;
const VPN_MTU: u16 = 1420;
/// Enough for packets that the kernel has yet to segment.
const TRANSFER: usize = 300_000;

/// Ways to lead the packets for PEER into the VPN, as arguments of `ip`.
const PLAIN_ROUTE: &[&str] = &["route add PEER dev vpn0 metric 1"];
const WG_QUICK: &[&str] = &[
    "route add default dev vpn0 table 51820",
    "rule add priority 101 not fwmark 51820 table 51820",
    "rule add priority 100 table main suppress_prefixlength 0",
];
const TAILSCALE: &[&str] = &[
    "route add PEER dev vpn0 table 52",
    "rule add priority 5210 fwmark 0x80000/0xff0000 table main",
    "rule add priority 5270 table 52",
];
const DATA_PORT_ONLY: &[&str] =
    &["route add PEER dev vpn0 table 7", "rule add priority 7 iif lo ipproto udp dport 4789 table 7"];

#[test]
fn endpoints_follow_the_routes_into_a_vpn_and_back_over_ipv4() {
    Lab::run(Topology::of(2), endpoints_follow_the_routes);
}

#[test]
fn endpoints_follow_the_routes_into_a_vpn_and_back_over_ipv6() {
    Lab::run(Topology::of(2).over_ipv6(), endpoints_follow_the_routes);
}

fn endpoints_follow_the_routes(lab: &Lab) -> Result<()> {
    let nodes: [&Node; 2] = lab.nodes();
    // The nodes reach each other by their default routes, which the rules of `wg-quick` hide.
    ip_on_both(nodes, &["route flush dev eth0 proto kernel", "route add default via PEER dev eth0 onlink"])?;
    let [a, b] = cluster_with_endpoints(lab)?;
    let vpn = connect(nodes)?;
    for routes in [PLAIN_ROUTE, WG_QUICK, TAILSCALE, DATA_PORT_ONLY] {
        ip_on_both(nodes, routes)?;
        wait_for_mtu(nodes, VPN_MTU)?;
        without_vxlan_on_the_card(lab, nodes, || exchange(&a, &b))?;
        nodes.iter().try_for_each(|node| node.wait_ready(TIMEOUT))?;
        ip_on_both(nodes, &undo(routes))?;
        wait_for_mtu(nodes, 1500)?;
        tcp_transfer(&a.netns, &b.netns, b.ip4(), TRANSFER)?;
    }
    ip_on_both(nodes, &["route add throw PEER table 52", TAILSCALE[2]])?;
    ip_on_both(nodes, PLAIN_ROUTE)?;
    wait_for_mtu(nodes, VPN_MTU)?;
    vpn.stop()?;
    wait_for_mtu(nodes, 1500)?;
    exchange(&a, &b)
}

/// The endpoints keep the MTU of the network card, so their large packets do not fit the VPN.
#[test]
fn nothing_passes_a_vpn_by_that_comes_up_while_no_agent_runs() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [a, b] = cluster_with_endpoints(lab)?;
        nodes.iter().try_for_each(|node| node.stop())?;
        let _vpn = connect_as_tailscale(nodes)?;
        eventually("the next hops have expired", TIMEOUT, || Ping::to(b.ip4()).none_answered(&a.netns))?;
        without_vxlan_on_the_card(lab, nodes, || {
            Ping::to(b.ip4()).packet_size(1450).none_answered(&a.netns)?;
            nodes.iter().try_for_each(|node| node.start())?;
            nodes.iter().try_for_each(|node| node.wait_ready(TIMEOUT))?;
            exchange(&a, &b)
        })
    });
}

#[test]
fn a_node_whose_routes_lead_nowhere_sends_nothing_and_is_not_ready() {
    // Gossip goes on, so the nodes remain peers.
    let by_route: &[&str] = &["route add blackhole PEER table 7", DATA_PORT_ONLY[1]];
    let by_rule: &[&str] =
        &["rule add priority 6 dport 7946 table main", "rule add priority 7 to PEER ipproto udp unreachable"];
    let (ipv4, ipv6) = (Topology::of(2), Topology::of(2).over_ipv6());
    for (topology, routes) in [(ipv4, by_route), (ipv6, by_route), (ipv6, by_rule)] {
        Lab::run(topology, |lab| {
            let nodes: [&Node; 2] = lab.nodes();
            let [a, b] = cluster_with_endpoints(lab)?;
            ip_on_both(nodes, routes)?;
            eventually("the route is in effect", TIMEOUT, || Ping::to(b.ip4()).none_answered(&a.netns))?;
            without_vxlan_on_the_card(lab, nodes, || {
                eventually("n1 is not ready", 2 * TIMEOUT, || {
                    Ping::to(b.ip4()).none_answered(&a.netns)?;
                    let status = nodes[0].status()?;
                    ensure!(!status.ready && status.waiting_for.concat().contains("data port"), "{status:?}");
                    Ok(())
                })
            })
        });
    }
}

#[test]
fn agents_restart_without_loss_and_guard_the_data_port_in_a_vpn() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let _vpn = connect_as_tailscale([n1, n2])?;
        without_vxlan_on_the_card(lab, [n1, n2], || {
            lab.form_cluster()?;
            let probes = start_probes(lab, [n1, n2, n3])?;
            n2.stop()?;
            n2.start()?;
            n2.wait_ready(TIMEOUT)?;
            probes.wait_for_traffic()?;
            probes.stop_without_loss()
        })?;
        n1.netns().run(|| Ok(UdpSocket::bind((n1.addr(), 0))?.send_to(b"no VXLAN", (n2.addr(), 4789))?))?;
        let status = n1.ctl(&["status", "--format", "json"])?;
        ensure!(status.contains("foreign_sender"), "{status}");
        Ok(())
    });
}

#[test]
fn published_ports_work_through_a_vpn_in_tc() {
    published_ports_work_through_a_vpn(Hook::Tc);
}

#[test]
fn published_ports_work_through_a_vpn_in_xdp() {
    published_ports_work_through_a_vpn(Hook::Xdp);
}

fn published_ports_work_through_a_vpn(hook: Hook) {
    Lab::run(hook.three_nodes(), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        let _backend = serve_on(lab, n2)?;
        let targets = targets(&[n1, n3], PORT);
        wait_for_backends(&external, &targets, &["a"])?;
        hook.verify_on(n1)?;
        let vpn = connect_as_tailscale([n1, n2])?;
        wait_for_mtu([n1, n2], VPN_MTU)?;
        without_vxlan_on_the_card(lab, [n1, n2], || {
            wait_for_backends(&external, &targets, &["a"])?;
            n1.ctl(&["service", "update", "web", "--return", "ingress"])?;
            wait_for_backends(&external, &targets, &["a"])
        })?;
        vpn.stop()
    });
}

/// The client asks by the network card, but the node's routes lead back through a VPN.
#[test]
fn replies_to_clients_do_not_pass_a_vpn_by() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let external = cluster_with_client(lab)?;
        let _vpn = connect_ends([node.netns(), external.router()])?;
        for device in ["all", "vpn0"] {
            external.router().sysctl(&format!("net.ipv4.conf.{device}.rp_filter"), "0")?;
        }
        let _backend = serve_on(lab, node)?;
        wait_for_backends(&external, &targets(&[node], PORT), &["a"])?;
        for (ipv6, routes) in [(false, TAILSCALE), (true, TAILSCALE), (false, WG_QUICK), (true, WG_QUICK)] {
            let (client, target) = (external.address(ipv6), SocketAddr::new(node.address(ipv6), PORT));
            ip(node, client, routes)?;
            without_packets_on_the_card(lab, node, &format!("src port {PORT}"), || {
                if ipv6 && routes == WG_QUICK {
                    // Programs cannot follow these rules: see the limits in the manual.
                    return is_closed(external.client(), Protocol::Tcp, target).map(drop);
                }
                let ask =
                    || Conversation::open(Protocol::Tcp, target, TIMEOUT)?.ask(&vec![0; MAX_REQUEST_SIZE]);
                external.client().run(ask).map(drop).with_context(|| format!("{target} with {routes:?}"))
            })?;
            ip(node, client, &undo(routes))?;
        }
        Ok(())
    });
}

/// Makes a cluster of the lab's two nodes, with an endpoint on each.
fn cluster_with_endpoints(lab: &Lab) -> Result<[LabEndpoint; 2]> {
    let nodes: [&Node; 2] = lab.nodes();
    lab.form_cluster()?;
    create_network(nodes[0], "blue", &[], &nodes)?;
    attach_each(lab, "blue", nodes)
}

/// Publishes [`PORT`], with the backend `a` on this node.
fn serve_on(lab: &Lab, node: &Node) -> Result<RunningBackend> {
    create_service(&lab.all_nodes()[0], "web", PORT)?;
    attach_backend(lab, node, "web", "a", "1")
}

fn connect_as_tailscale(nodes: [&Node; 2]) -> Result<Cable> {
    let vpn = connect(nodes)?;
    ip_on_both(nodes, TAILSCALE)?;
    Ok(vpn)
}

fn connect([one, other]: [&Node; 2]) -> Result<Cable> {
    connect_ends([one.netns(), other.netns()])
}

/// Like WireGuard, the VPN also carries packets that are larger than its MTU.
fn connect_ends(ends: [&Netns; 2]) -> Result<Cable> {
    let vpn = Cable::connect(Mode::Tun, (ends[0], "vpn0"), (ends[1], "vpn0"), 1500)?;
    for end in ends {
        end.ip(&format!("link set vpn0 mtu {VPN_MTU} txqueuelen 10000 up"))?;
    }
    Ok(vpn)
}

fn undo(commands: &[&str]) -> Vec<String> {
    commands.iter().map(|add| add.replace(" add ", " del ")).collect()
}

fn ip_on_both([one, other]: [&Node; 2], commands: &[impl AsRef<str>]) -> Result<()> {
    ip(one, other.addr(), commands)?;
    ip(other, one.addr(), commands)
}

fn ip(node: &Node, peer: IpAddr, commands: &[impl AsRef<str>]) -> Result<()> {
    let family = if peer.is_ipv4() { "-4" } else { "-6" };
    for command in commands {
        node.netns().ip(&format!("{family} {}", command.as_ref().replace("PEER", &peer.to_string())))?;
    }
    Ok(())
}

/// Waits until the agents have noticed a changed route, which the MTU of their underlay shows.
fn wait_for_mtu(nodes: [&Node; 2], mtu: u16) -> Result<()> {
    nodes.iter().try_for_each(|node| {
        eventually(&format!("the underlay of {} has the MTU {mtu}", node.name()), TIMEOUT, || {
            let underlay = node.status()?.underlay;
            ensure!(underlay.as_ref().is_some_and(|underlay| underlay.mtu == mtu), "{underlay:?}");
            Ok(())
        })
    })
}

/// Sends small packets and large segments in both directions.
fn exchange(a: &LabEndpoint, b: &LabEndpoint) -> Result<()> {
    wait_for_ping(a, b)?;
    for address in [b.ip4(), b.ip6()] {
        tcp_transfer(&a.netns, &b.netns, address, TRANSFER)?;
    }
    Ok(())
}

fn without_vxlan_on_the_card(
    lab: &Lab,
    [one, other]: [&Node; 2],
    traffic: impl FnOnce() -> Result<()>,
) -> Result<()> {
    without_packets_on_the_card(lab, one, &format!("host {} and udp port 4789", other.addr()), traffic)
}

fn without_packets_on_the_card(
    lab: &Lab,
    node: &Node,
    filter: &str,
    traffic: impl FnOnce() -> Result<()>,
) -> Result<()> {
    // The switch also sees what XDP sends.
    let capture = Capture::start(lab.switch()?, node.name(), filter, &lab.folder().join("card.pcap"))?;
    let result = traffic();
    let packets = capture.stop()?.len();
    ensure!(packets == 0, "{packets} packets passed the network card of {}: {filter}", node.name());
    result
}
