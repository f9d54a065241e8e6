//! The host's own packets pass none of the agent's filters, and the host's stateful rules work as they do without the agent.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::{ExternalNetwork, Lab, Netns, Topology, eventually, is_unanswered};
use serde_json::Value;

use crate::steps::{TIMEOUT, create_network};

/// Only port 80 is open, and NAT leads it to 8080.
const FIREWALL: &str = "table inet mine {
    chain ports { type nat hook prerouting priority dstnat; tcp dport 80 redirect to :8080; }
    chain input {
        type filter hook input priority filter; policy drop
        ct state established,related accept; ct status dnat accept; meta l4proto ipv6-icmp accept
    }
}";

/// Counts what leaves with a node-local address, and exempts port 7 from tracking.
const WATCH: &str = "table inet watch {
    counter leaked {}
    chain raw { type filter hook prerouting priority raw; udp dport 7 notrack; }
    chain last {
        type filter hook postrouting priority 500
        oifname eth0 ip saddr 240.0.0.0/8 counter name leaked
        oifname eth0 ip6 saddr fd6f:7665:726c:6179::/96 counter name leaked
    }
}";

#[test]
fn the_hosts_packets_pass_only_its_own_filters() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, external) = (n1.netns(), ExternalNetwork::of(lab)?);
        lab.form_cluster()?;
        ensure!(nft(host, "list ruleset")?.is_empty(), "a node without endpoints has rules");
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?.netns;

        let chains: Value =
            serde_json::from_str(&host.output(Command::new("nft").args(["--json", "list", "chains"]))?)?;
        let chains = chains["nftables"].as_array().context("no list")?.iter().map(|item| &item["chain"]);
        let filters: Vec<_> =
            chains.filter(|chain| chain["type"] == "filter").map(|chain| &chain["hook"]).collect();
        ensure!(filters == ["forward"], "the agent filters at {filters:?}");

        let _server = host.run(|| Ok(TcpListener::bind(("::", 8080))?))?;
        nft(host, FIREWALL)?;
        for ipv6 in [false, true] {
            let connect = |port, timeout| {
                let server = SocketAddr::new(n1.address(ipv6), port);
                external.client().run(|| Ok(TcpStream::connect_timeout(&server, timeout)?))
            };
            connect(80, TIMEOUT)?;
            ensure!(is_unanswered(connect(8080, Duration::from_millis(200)))?, "a closed port is open");
            for client in [host, &endpoint] {
                tcp_transfer(client, external.client(), external.address(ipv6), 1000)?;
            }
        }
        Ok(())
    });
}

/// The kernel translates neither untracked packets, nor those of a connection that is older than the rules.
#[test]
fn no_packet_leaves_with_a_node_local_address() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let (host, external) = (n1.netns(), ExternalNetwork::of(lab)?);
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        let endpoint = lab.attach(n1, "blue", "a", &[])?;
        nft(host, WATCH)?;
        for &inside in &endpoint.row.local.as_ref().context("a local endpoint")?.host_addresses {
            let there = external.address(inside.is_ipv6());
            let older = format!("-I -p udp -s {inside} -d {there} --sport 5000 --dport 8 --timeout 60");
            host.output(Command::new("conntrack").args(older.split(' ')))?;
            let own: IpAddr = if inside.is_ipv6() { endpoint.ip6() } else { endpoint.ip4() };
            let reaches = || Ping::to(there).all_answered(&endpoint.netns);
            eventually("the outside", TIMEOUT, reaches)?;
            endpoint.netns.run(|| {
                let socket = UdpSocket::bind((own, 5000))?;
                [7, 8]
                    .into_iter()
                    .try_for_each(|port| Ok(socket.send_to(b"hello", (there, port)).map(drop)?))
            })?;
            reaches()?;
        }
        let counter = nft(host, "list counter inet watch leaked")?;
        ensure!(counter.contains("packets 0 "), "{counter}");
        Ok(())
    });
}

fn nft(host: &Netns, command: &str) -> Result<String> {
    host.output(Command::new("nft").arg(command))
}
