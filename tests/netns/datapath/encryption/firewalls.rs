//! Encrypted clusters behind firewalls that open only Overlay's ports and the published ones. Fragments pass the hosts' chains for input, and
//! so do the packets that the kernel's WireGuard merges.

use std::io::Write as _;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::firewall::{load_iptables, load_nftables};
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology, Tunnel, eventually};

use super::formats::Format;
use super::{Application, form_encrypted, turn};
use crate::steps::TIMEOUT;

/// The rules are for the data port that is configured.
const CONFIG: &str = "data_port = 4790\n";

const NFTABLES: &str =
    "table inet filter { chain input { type filter hook input priority filter; policy drop;
    ct state established,related accept; iifname lo accept; meta l4proto { icmp, ipv6-icmp } accept;
    tcp dport { 2377, 7946, 8080, 8081 } accept; udp dport { 7945, 7946, 8080 } accept; }; }";

const IPTABLES: &str = "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p ipv6-icmp -j ACCEPT
-A INPUT -p tcp -m multiport --dports 2377,7946,8080,8081 -j ACCEPT
-A INPUT -p udp -m multiport --dports 7945,7946,8080 -j ACCEPT
-A INPUT -j DROP";

/// Waits until the node's firewall has so many of the agent's rules for the tunnel, and returns them.
fn wait_for_rules(node: &Node, count: usize) -> Result<Vec<String>> {
    let script =
        "nft list ruleset inet; for it in iptables ip6tables; do $it-nft -w -S; $it-legacy -w -S; done";
    eventually(&format!("{} has {count} rules for the tunnel", node.name()), TIMEOUT, || {
        let all = node.netns().output(Command::new("sh").args(["-ec", script]))?;
        let rules: Vec<_> = all.lines().filter(|line| line.contains("overlayd-tunnel")).collect();
        ensure!(rules.len() == count, "{all}");
        Ok(rules.into_iter().map(|rule| rule.trim().to_owned()).collect())
    })
}

fn wait_for_complaints(node: &Node, count: usize) -> Result<String> {
    eventually(&format!("status names {count} rules"), TIMEOUT, || {
        let status = node.status()?;
        ensure!(
            status.ready && status.firewall.len() == count,
            "{:?} {:?}",
            status.waiting_for,
            status.firewall
        );
        node.ctl(&["status"])
    })
}

/// Downloads from a backend on the second node: to an endpoint of the first one, and through one of its ports.
fn download(lab: &Lab, application: &Application) -> Result<()> {
    let [n1, n2] = lab.nodes();
    application.expect_format(n1, Format::Translated)?;
    let service =
        ["service", "create", "bulk", "--network", "blue", "--publish", "8081:81", "--health", "none"];
    n1.ctl(&service)?;
    let store = lab.attach(n2, "blue", "store", &["--service", "bulk"])?;
    let target = SocketAddr::new(n1.addr(), 8081);
    eventually("the download", TIMEOUT, || {
        tcp_transfer_via(application.external.client(), target, (&store.netns, 81), 2 << 20)
    })
}

#[test]
fn large_packets_pass_each_kind_of_rules_while_the_cluster_encrypts() {
    Lab::run(Topology::of(2).config(CONFIG), pass_each_kind_of_rules);
}

fn pass_each_kind_of_rules(lab: &Lab) -> Result<()> {
    let nodes @ [n1, n2] = lab.nodes();
    let (tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
    nodes.iter().try_for_each(|node| load_nftables(lab, node, NFTABLES))?;
    form_encrypted(&nodes)?;
    // The node has no endpoint yet.
    let rule =
        format!(r#"iifname "{}" udp dport 4790 accept comment "overlayd-tunnel""#, tunnels[0].device());
    let of_n1 = wait_for_rules(n1, 1);
    let application = Application::deploy(lab, external, nodes).context("nftables")?;
    ensure!(of_n1? == [rule], "the rule accepts something else");
    download(lab, &application)?;

    // Each of these is a reload that removes the agent's rule.
    load_nftables(lab, n2, "flush ruleset")?;
    for backend in ["nft", "legacy"] {
        load_iptables(lab, n2, backend, IPTABLES)?;
        application.converse().context(backend)?;
    }
    wait_for_rules(n2, 2)?;
    wait_for_complaints(n2, 0)?;

    turn(&nodes, false)?;
    nodes.iter().try_for_each(|node| wait_for_rules(node, 0).map(drop))?;
    turn(&nodes, true)?;
    wait_for_rules(n2, 2)?;
    n2.stop()?;
    let (succeeded, output) = n2.run_agent(&["cleanup"])?;
    ensure!(succeeded, "{output}");
    wait_for_rules(n2, 0)?;
    wait_for_rules(n1, 1)?;
    n1.ctl(&["node", "rm", "--force", "n2"])?;
    n1.ctl(&["cluster", "leave", "--force"])?;
    wait_for_rules(n1, 0).map(drop)
}

#[test]
fn a_table_that_only_its_owner_can_change_is_named() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, _] = lab.nodes();
        let tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&nodes)?;
        // The program and its table end when its input does.
        let mut owner =
            n1.netns().start(Command::new("nft").arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()))?;
        let mut commands = owner.stdin.take().context("no input")?;
        let chain = "chain input { type filter hook input priority filter; udp dport 4789 drop; }";
        writeln!(commands, "add table inet held {{ flags owner; {chain}; }}")?;

        let cure = format!("iifname \"{}\" udp dport 4789 accept", tunnels[0].device());
        let status = wait_for_complaints(n1, 1)?;
        let doctor = String::from_utf8(n1.ctl_output(&["doctor"])?.stdout)?;
        for said in [status, doctor] {
            let rule = "table inet held, chain input: the rule `udp dport 4789 drop";
            ensure!(
                [rule, "large packets from other nodes", &cure].iter().all(|it| said.contains(it)),
                "{said}"
            );
        }
        writeln!(commands, "insert rule inet held input {cure}")?;
        wait_for_complaints(n1, 0)?;
        drop(commands);
        Ok(owner.wait().map(drop)?)
    });
}

#[cfg(feature = "long")]
mod long {
    use overlay_harness::firewall::enable_ufw;
    use overlay_harness::firewalld::Firewalld;

    use super::*;

    const TUNNEL_PORT: u16 = 7945;

    fn over_ipv6(test: impl FnOnce(&Lab) -> Result<()>) {
        Lab::run(Topology::of(2).over_ipv6().config(CONFIG), |lab| {
            // For the clients.
            for node in lab.all_nodes() {
                node.netns().ip(&format!("address add {}/24 dev eth0", node.address(false)))?;
            }
            test(lab)
        });
    }

    /// Runs firewalld on the second node, which has the backend.
    fn start_firewalld(lab: &Lab, backend: &str) -> Result<Firewalld> {
        let [_, n2] = lab.nodes();
        Firewalld::start(n2, &lab.folder().join("firewalld"), backend, TUNNEL_PORT)
    }

    fn deploy(lab: &Lab) -> Result<Application> {
        let (nodes @ [_, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        form_encrypted(&nodes)?;
        let application = Application::deploy(lab, external, nodes)?;
        wait_for_complaints(n2, 0)?;
        Ok(application)
    }

    #[test]
    fn large_packets_pass_each_kind_of_rules_over_ipv6() {
        over_ipv6(pass_each_kind_of_rules);
    }

    #[test]
    fn large_packets_pass_ufw() {
        Lab::run(Topology::of(2), |lab| {
            let _tunnels = Tunnel::on_all(lab)?;
            lab.all_nodes().iter().try_for_each(|node| enable_ufw(lab, node, TUNNEL_PORT))?;
            download(lab, &deploy(lab)?)
        });
    }

    #[test]
    fn large_packets_pass_firewalld() {
        Lab::run(Topology::of(2), |lab| {
            let (tunnels, firewalld) = (Tunnel::on_all(lab)?, start_firewalld(lab, "nftables")?);
            let application = deploy(lab)?;
            firewalld.run(&["--zone=trusted", &format!("--remove-interface={}", tunnels[1].device())])?;
            firewalld.run(&["--reload"])?;
            application.converse().context("after a reload")?;
            turn(&lab.nodes::<2>(), false)?;
            eventually("the tunnel has left the zone", TIMEOUT, || {
                let devices = firewalld.run(&["--zone=trusted", "--list-interfaces"])?;
                ensure!(devices.trim() == "overlay0", "{devices}");
                Ok(())
            })
        });
    }

    #[test]
    fn large_packets_pass_firewalld_with_iptables_over_ipv6() {
        over_ipv6(|lab| {
            let (_tunnels, firewalld) = (Tunnel::on_all(lab)?, start_firewalld(lab, "iptables")?);
            let application = deploy(lab)?;
            firewalld.run(&["--reload"])?;
            application.converse().context("after a reload")
        });
    }

    #[test]
    fn the_reverse_path_filter_of_firewalld_is_named_and_the_hint_works() {
        over_ipv6(|lab| {
            let (nodes @ [_, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
            let (_tunnels, firewalld) = (Tunnel::on_all(lab)?, start_firewalld(lab, "nftables")?);
            form_encrypted(&nodes)?;
            let status = wait_for_complaints(n2, 1)?;
            ensure!(status.contains("set IPv6_rpfilter=no"), "{status}");
            std::fs::write(lab.folder().join("firewalld/firewalld.conf"), "IPv6_rpfilter=no\n")?;
            firewalld.run(&["--reload"])?;
            wait_for_complaints(n2, 0)?;
            Application::deploy(lab, external, nodes).map(drop)
        });
    }
}
