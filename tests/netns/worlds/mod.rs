//! What everybody expects of the overlay, on the hosts that people have. `make worlds` prints the results as a table.

#[cfg(feature = "long")]
mod outside;

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_api::{EndpointRow, NodeRow};
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::traffic::{Ping, Responder, tcp_transfer, tcp_transfer_via, who_answers};
use overlay_harness::world::add_docker_container;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Netns, Node, Topology, Tunnel, World, eventually};

use crate::services::mesh::{PROTOCOLS, attach_backend, create_service};
use crate::steps::{TIMEOUT, create_network, pairs};

/// The published port.
const PORT: u16 = 8080;

/// Bytes to transfer: more than several GSO packets hold, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 1_000_003;

/// The number of conversations with each target.
const CONVERSATIONS: usize = 16;

#[test]
fn one_card_and_one_switch() {
    check_all(World::Switch);
}

#[test]
fn a_cloud() {
    check_all(World::Cloud);
}

#[test]
fn two_cards() {
    check_all(World::TwoCards);
}

#[test]
fn the_address_on_a_bridge() {
    check_all(World::Bridge);
}

#[test]
fn docker_and_kube_proxy_with_their_firewall_rules() {
    check_all(World::Docker);
}

#[test]
fn firewalld() {
    check_all(World::Firewalld);
}

#[cfg(feature = "long")]
#[test]
fn routers_with_a_smaller_mtu() {
    check_all(World::SmallMtu);
}

#[test]
fn routers_with_a_smaller_mtu_that_filter_icmp() {
    check_all(World::SmallMtuInSilence);
}

#[test]
fn a_switch_with_a_smaller_mtu_than_the_cards() {
    check_all(World::NarrowSwitch);
}

#[test]
fn two_uplinks_and_the_address_on_loopback() {
    check_all(World::TwoUplinks);
}

#[test]
fn public_addresses_translated_to_private_ones() {
    check_all(World::Translated);
}

#[test]
fn a_switch_that_adds_priority_tags() {
    check_all(World::PriorityTags);
}

#[test]
fn a_vpn_to_everything_outside() {
    check_all(World::Vpn);
}

#[cfg(feature = "long")]
#[test]
fn an_exit_node_of_a_vpn() {
    check_all(World::ExitNode);
}

#[cfg(feature = "long")]
#[test]
fn hosts_a_long_way_apart() {
    check_all(World::FarApart);
}

/// It needs a kernel with bonds and VLANs.
#[cfg(feature = "kernels")]
#[test]
fn a_vlan_on_two_bonded_cards() {
    check_all(World::BondedVlan);
}

/// It needs a kernel with ESP.
#[cfg(feature = "kernels")]
#[test]
fn ipsec_between_the_nodes() {
    check_all(World::Ipsec);
}

#[cfg(feature = "kernels")]
#[test]
fn network_cards() {
    check_all(World::Cards);
}

/// Together, these would make `make test-labs` too slow.
#[cfg(feature = "long")]
mod long_hosts {
    use overlay_harness::world::VpnSetup;

    use super::{World, check_all};

    #[test]
    fn the_address_on_a_vpn_like_tailscale() {
        check_all(World::WireGuard(VpnSetup::Tailscale));
    }

    #[test]
    fn the_address_on_wireguard() {
        check_all(World::WireGuard(VpnSetup::Subnet));
    }

    #[test]
    fn addresses_routed_through_wireguard() {
        check_all(World::WireGuard(VpnSetup::Routed));
    }

    #[test]
    fn the_address_on_a_bridge_that_calls_iptables() {
        check_all(World::FilteredBridge);
    }

    #[test]
    fn firewalld_with_iptables() {
        check_all(World::FirewalldWithIptables);
    }

    #[test]
    fn iptables_as_puppet_writes_it() {
        check_all(World::Puppet);
    }

    #[test]
    fn iptables_legacy() {
        check_all(World::IptablesLegacy);
    }

    #[test]
    fn nftables_with_a_last_rule_that_rejects() {
        check_all(World::Nftables);
    }

    #[test]
    fn ufw() {
        check_all(World::Ufw);
    }

    #[test]
    fn a_block_list() {
        check_all(World::BlockList);
    }

    #[test]
    fn the_version_number_of_rhel_9() {
        check_all(World::RedHatVersion);
    }
}

#[cfg(feature = "long")]
mod long_encrypted {
    use overlay_harness::world::VpnSetup;

    use super::{World, check};

    #[test]
    fn a_cloud() {
        check(World::Cloud, true);
    }

    #[test]
    fn docker_and_kube_proxy_with_their_firewall_rules() {
        check(World::Docker, true);
    }

    #[test]
    fn public_addresses_translated_to_private_ones() {
        check(World::Translated, true);
    }

    #[test]
    fn routers_with_a_smaller_mtu_that_filter_icmp() {
        check(World::SmallMtuInSilence, true);
    }

    #[test]
    fn a_switch_with_a_smaller_mtu_than_the_cards() {
        check(World::NarrowSwitch, true);
    }

    #[test]
    fn two_uplinks_and_the_address_on_loopback() {
        check(World::TwoUplinks, true);
    }

    #[test]
    fn a_vpn_to_everything_outside() {
        check(World::Vpn, true);
    }

    #[test]
    fn the_address_on_wireguard() {
        check(World::WireGuard(VpnSetup::Subnet), true);
    }
}

/// A cluster of three nodes with an endpoint on each, and a client outside.
struct Cluster<'a> {
    lab: &'a Lab,
    world: World,
    nodes: [&'a Node; 3],
    endpoints: Vec<LabEndpoint>,
    external: ExternalNetwork,
}

/// One column of the table.
type Check = fn(&Cluster<'_>) -> Result<()>;

/// The checks of `make test-labs`.
const CHECKS: [Check; 4] = [
    containers_reach_each_other,
    containers_reach_the_outside,
    containers_reach_their_host,
    clients_reach_services,
];

/// Those that would make it too slow.
#[cfg(feature = "long")]
const LONG_CHECKS: &[Check] = &outside::CHECKS;
#[cfg(not(feature = "long"))]
const LONG_CHECKS: &[Check] = &[];

/// Runs all checks, prints their results as a line of the table, and fails if one of them does.
fn check_all(world: World) {
    check(world, false);
}

fn check(world: World, encrypts: bool) {
    let config = match world {
        // Real cards can do XDP. On others, it would only slow down the lab.
        World::Cards => "mesh_hook = \"xdp\"\n",
        _ if world.has_lan() => "",
        // The test sets the routers' routes itself.
        _ => "address_hook = \"/bin/true\"\n",
    };
    Lab::run(Topology::of(3).config(config), |lab| {
        let external = world.prepare(lab)?;
        lab.stop_flooding()?;
        let _tunnels = encrypts.then(|| Tunnel::on_all(lab)).transpose()?;
        lab.form_cluster()?;
        let nodes: [&Node; 3] = lab.nodes();
        if encrypts {
            crate::datapath::encryption::turn(&nodes, true)?;
        }
        create_network(nodes[0], "blue", &[], &nodes)?;
        let endpoints = nodes.iter().map(|node| lab.attach(node, "blue", node.name(), &[]));
        let cluster = Cluster { lab, world, nodes, endpoints: endpoints.collect::<Result<_>>()?, external };
        let results = Vec::from_iter(CHECKS.iter().chain(LONG_CHECKS).map(|check| check(&cluster)));
        let cells =
            Vec::from_iter(results.iter().map(|result| if result.is_ok() { "works" } else { "**fails**" }));
        println!("| {}{} | {} |", world.name(), if encrypts { "; encrypted" } else { "" }, cells.join(" | "));
        let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
        ensure!(errors.is_empty(), "{errors:#?}");
        Ok(())
    });
}

/// Both ways, with packets of each size up to the one that the node reports.
fn containers_reach_each_other(cluster: &Cluster<'_>) -> Result<()> {
    let ends: Vec<_> = cluster.nodes.into_iter().zip(&cluster.endpoints).collect();
    for ((node, from), (peer, to)) in pairs(&ends) {
        let _responder = Responder::start(&to.netns, peer.name())?;
        for address in [to.ip4(), to.ip6()] {
            eventually(&format!("{} reaches {address}", node.name()), TIMEOUT, || {
                Ping::to(address).all_answered(&from.netns)
            })?;
            eventually("packets of the size that the node reports arrive", TIMEOUT, || {
                let rows: Vec<NodeRow> = node.ctl_json(&["node", "ls"])?;
                let row = rows.iter().find(|row| row.hostname == peer.name()).context("no such peer")?;
                let largest = row.mtu.context("the MTU is not known")? - 50;
                Ping::to(address).packet_size(largest).all_answered(&from.netns)
            })?;
            // No host sends smaller IPv6 packets, whatever the path carries.
            if address.is_ipv6() {
                eventually("packets of IPv6's minimum MTU arrive", TIMEOUT, || {
                    Ping::to(address).packet_size(1280).all_answered(&from.netns)
                })?;
            }
            eventually("a datagram that does not fit one packet arrives", TIMEOUT, || {
                ensure!(who_answers(&from.netns, address, 4000)? == peer.name());
                Ok(())
            })?;
            tcp_transfer(&from.netns, &to.netns, address, TRANSFER)?;
        }
    }
    Ok(())
}

fn containers_reach_the_outside(cluster: &Cluster<'_>) -> Result<()> {
    let client = cluster.external.client();
    for endpoint in &cluster.endpoints {
        for address in [false, true].map(|ipv6| cluster.external.address(ipv6)) {
            eventually(&format!("{} reaches {address}", endpoint.netns), TIMEOUT, || {
                Ping::to(address).all_answered(&endpoint.netns)
            })?;
            tcp_transfer(&endpoint.netns, client, address, TRANSFER)?;
        }
    }
    for node in cluster.nodes {
        eventually("status has no complaint about the firewall", TIMEOUT, || {
            let problems = node.status()?.firewall;
            ensure!(problems.is_empty(), "{problems:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Containers reach services of their host, and the host reaches its containers.
fn containers_reach_their_host(cluster: &Cluster<'_>) -> Result<()> {
    for (node, endpoint) in cluster.nodes.iter().zip(&cluster.endpoints) {
        let rows: Vec<EndpointRow> = node.ctl_json(&["endpoint", "ls"])?;
        let local = rows.into_iter().find_map(|row| row.local).context("no local endpoint")?;
        for address in [false, true].map(|ipv6| cluster.world.own_address(node, ipv6)) {
            tcp_transfer(&endpoint.netns, node.netns(), address, TRANSFER)?;
        }
        for address in local.host_addresses {
            tcp_transfer_via(
                node.netns(),
                SocketAddr::new(address, PORT),
                (&endpoint.netns, PORT),
                TRANSFER,
            )?;
        }
    }
    Ok(())
}

/// A published port answers on every node, to clients outside, on the hosts and in containers.
fn clients_reach_services(cluster: &Cluster<'_>) -> Result<()> {
    let Cluster { lab, world, nodes, endpoints, external } = cluster;
    create_service(nodes[0], "web", PORT)?;
    let _backends =
        [attach_backend(lab, nodes[0], "web", "a", "1")?, attach_backend(lab, nodes[2], "web", "b", "1")?];
    let ask = |client: &Netns, expected_source, protocol, address| {
        let target = SocketAddr::new(address, PORT);
        eventually(&format!("{protocol} from {client} to {target}"), TIMEOUT, || {
            let counts = ask_often_expecting(client, expected_source, protocol, target, CONVERSATIONS)?;
            ensure!(counts.keys().eq(["a", "b"]), "conversations per backend: {counts:?}");
            Ok(())
        })
    };
    let on_bridge = (*world == World::Docker).then(|| add_docker_container(lab, nodes[0])).transpose()?;
    for (protocol, ipv6) in PROTOCOLS.into_iter().flat_map(|protocol| [(protocol, false), (protocol, true)]) {
        for to in nodes {
            let public = world.public_address(to, ipv6);
            ask(external.client(), ExpectedSource::Client, protocol, public)?;
            if let Some(container) = &on_bridge {
                // Docker masquerades what leaves its host.
                let masqueraded = ExpectedSource::Address(nodes[0].address(ipv6));
                let seen = if to.name() == nodes[0].name() { ExpectedSource::Client } else { masqueraded };
                ask(container, seen, protocol, public)?;
            }
            for (from, endpoint) in nodes.iter().zip(endpoints) {
                let own = from.name() == to.name();
                let address = if own { world.own_address(to, ipv6) } else { to.address(ipv6) };
                let seen = if own { address } else { from.address(ipv6) };
                for client in [from.netns(), &endpoint.netns] {
                    ask(client, ExpectedSource::Address(seen), protocol, address)?;
                    if public != to.address(ipv6) {
                        let seen = world.public_address(from, ipv6);
                        ask(client, ExpectedSource::Address(seen), protocol, public)?;
                    }
                }
            }
        }
    }
    Ok(())
}
