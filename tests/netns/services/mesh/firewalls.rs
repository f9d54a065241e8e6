//! A published port behaves as one on which a process of the host listens: the host's input rules judge each new client.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::TraceVerdict;
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, is_closed};
use overlay_harness::conversations::LongConversations;
use overlay_harness::firewall::{enable_ufw, load_iptables, load_nftables, run_ufw};
use overlay_harness::firewalld::Firewalld;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::world::add_second_card;
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Topology, World, eventually, second_address};

use super::{
    Hook, PROTOCOLS, attach_backend, cluster_with_client, create_service, create_service_expecting, targets,
    wait_for_backends, wait_for_backends_expecting,
};
use crate::diagnosis::tracing::expect;
use crate::steps::{TIMEOUT, carries_large_packets, expect_error};

/// The harness's firewalls do not open it.
const PORT: u16 = 9090;

type Target = (Protocol, SocketAddr);

/// Replaces a node's table by one that admits the agent's ports, and what `rules` accept.
fn deny_by_default(lab: &Lab, node: &Node, rules: &str) -> Result<()> {
    let table = format!(
        "table inet filter
        delete table inet filter
        table inet filter {{ chain input {{
            type filter hook input priority filter; policy drop
            ct state established,related accept; ct state invalid drop; iifname lo accept; meta l4proto ipv6-icmp accept
            th dport {{ 2377, 4789, 7946 }} accept
            {rules}
        }}; }}"
    );
    load_nftables(lab, node, &table)
}

fn are_closed(client: &Netns, targets: &[Target]) -> Result<()> {
    std::thread::scope(|scope| {
        let attempt = |(protocol, to): Target| {
            ensure!(is_closed(client, protocol, to)?, "{protocol} to {to} is open");
            Ok(())
        };
        let attempts = Vec::from_iter(targets.iter().map(|target| scope.spawn(move || attempt(*target))));
        attempts.into_iter().try_for_each(|attempt| attempt.join().expect("an attempt does not panic"))
    })
}

fn wait_until_closed(external: &ExternalNetwork, targets: &[Target]) -> Result<()> {
    eventually("the firewall holds", TIMEOUT, || are_closed(external.client(), targets))
}

/// The command that a message offers for opening a port.
fn command_in(message: &str) -> Result<&str> {
    let command = message.split_once(", run `").and_then(|(_, rest)| rest.split('`').next());
    command.with_context(|| format!("no command in: {message}"))
}

/// Publishes `web` on [`PORT`], and returns what the command has warned of.
fn publish(at: &Node) -> Result<String> {
    let [tcp, udp] = PROTOCOLS.map(|protocol| format!("--publish={PORT}:80/{protocol}"));
    let output = at.ctl_output(&["service", "create", "web", "--network=blue", &tcp, &udp])?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

fn said(at: &Node, arguments: &[&str]) -> Result<String> {
    let output = at.ctl_output(arguments)?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn input_rules_judge_new_clients_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| judge_new_clients(lab, Hook::Xdp));
}

#[test]
fn input_rules_judge_new_clients_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), |lab| judge_new_clients(lab, Hook::Tc));
}

fn judge_new_clients(lab: &Lab, hook: Hook) -> Result<()> {
    let ([n1, n2, n3], external) = (lab.nodes(), cluster_with_client(lab)?);
    create_service(n1, "web", PORT)?;
    create_service_expecting(n1, "masked", PORT + 1, ExpectedSource::Target)?;
    let _backends = [attach_backend(lab, n2, "web", "a", "1")?, attach_backend(lab, n2, "masked", "b", "1")?];
    let [web, masked] = [PORT, PORT + 1].map(|port| targets(&[n1, n2], port));
    wait_for_backends(&external, &web, &["a"])?;
    let lasting = LongConversations::start(external.client(), &web, 1)?;
    lasting.wait_for_answers(2)?;

    [n1, n2].iter().try_for_each(|node| deny_by_default(lab, node, ""))?;
    wait_until_closed(&external, &[web.clone(), masked.clone()].concat())?;
    wait_for_backends(&external, &targets(&[n3], PORT), &["a"])?;
    let of_host = SocketAddr::new(n1.addr(), PORT);
    ensure!(!is_closed(n1.netns(), Protocol::Tcp, of_host)?, "the host's own client is shut out");

    let [v4, v6] = [false, true].map(|ipv6| external.address(ipv6));
    let ports = format!("th dport {PORT}-{} accept", PORT + 1);
    let rules = format!("iifname eth0 ip saddr {v4} {ports}\niifname eth0 ip6 saddr {v6} {ports}");
    [n1, n2].iter().try_for_each(|node| deny_by_default(lab, node, &rules))?;
    wait_for_backends(&external, &web, &["a"])?;
    wait_for_backends_expecting(&external, ExpectedSource::Target, &masked, &["b"])?;
    for (_, target) in web.iter().filter(|(protocol, _)| *protocol == Protocol::Tcp) {
        carries_large_packets(external.client(), *target, ExpectedSource::Client)?;
    }
    are_closed(external.router(), &web)?;
    let tracked = n1.netns().output(Command::new("cat").arg("/proc/net/nf_conntrack"))?;
    ensure!(!tracked.contains(&format!("src={v4} ")), "{tracked}");

    n1.ctl(&["service", "update", "web", "--firewall", "ignore"])?;
    eventually("the option opens the port", TIMEOUT, || {
        ensure!(!is_closed(external.router(), Protocol::Tcp, of_host)?);
        Ok(())
    })?;
    are_closed(external.router(), &masked)?;
    lasting.wait_for_answers(2)?;
    let reports = lasting.stop();
    ensure!(reports.iter().all(|report| report.succeeded()), "{reports:#?}");
    hook.verify_on(n1)
}

#[test]
fn a_reload_never_opens_a_port_and_refuses_nobody() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), cluster_with_client(lab)?);
        let rule = format!("ip saddr {} tcp dport {PORT} accept", external.address(false));
        deny_by_default(lab, node, &rule)?;
        create_service(node, "web", PORT)?;
        let _backend = attach_backend(lab, node, "web", "a", "1")?;
        let target = SocketAddr::new(node.addr(), PORT);
        let open = [(Protocol::Tcp, target)];
        wait_for_backends(&external, &open, &["a"])?;
        let lasting = LongConversations::start(external.client(), &open, 1)?;
        lasting.wait_for_answers(2)?;

        node.stop()?;
        wait_for_backends(&external, &open, &["a"])?;
        are_closed(external.router(), &open)?;
        // What an operator has saved must load on a host without Overlay's devices.
        let saved = node.netns().output(Command::new("nft").args(["list", "ruleset"]))?;
        let file = lab.folder().join("saved.nft");
        std::fs::write(&file, saved)?;
        lab.namespace("booted")?.output(Command::new("nft").arg("-f").arg(file))?;

        load_nftables(lab, node, "flush ruleset")?;
        for client in [external.client(), external.router()] {
            let attempt =
                client.run(|| Ok(TcpStream::connect_timeout(&target, Duration::from_millis(500))))?;
            ensure!(attempt.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut), "{attempt:?}");
        }
        deny_by_default(lab, node, &rule)?;
        node.start()?;
        node.wait_ready(READY_TIMEOUT)?;
        wait_for_backends(&external, &open, &["a"])?;
        are_closed(external.router(), &open)?;

        load_nftables(lab, node, "flush ruleset")?;
        deny_by_default(lab, node, &rule)?;
        are_closed(external.router(), &open)?;
        wait_for_backends(&external, &open, &["a"])?;
        lasting.wait_for_answers(2)?;
        let reports = lasting.stop();
        ensure!(reports.iter().all(|report| report.succeeded()), "{reports:#?}");
        Ok(())
    });
}

#[test]
fn ufw_limits_clients_and_commands_name_it() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        enable_ufw(lab, n1, 4789)?;
        let external = cluster_with_client(lab)?;
        let warnings = publish(n2)?;
        ensure!(
            warnings.contains("on n1, ufw drops all clients of 9090/tcp") && !warnings.contains("n2"),
            "{warnings}"
        );
        let _backend = attach_backend(lab, n2, "web", "a", "1")?;
        wait_for_backends(&external, &targets(&[n2], PORT), &["a"])?;
        wait_until_closed(&external, &targets(&[n1], PORT))?;

        let diagnosis = said(n2, &["doctor"])?;
        ensure!(
            diagnosis.contains("ufw drops all clients of 9090/tcp") && diagnosis.contains("n1"),
            "{diagnosis}"
        );
        let (client, target) = (external.address(false).to_string(), SocketAddr::new(n1.addr(), PORT));
        let trace = ["trace", &client, &target.to_string()];
        let traced = said(n1, &trace)?;
        ensure!(traced.contains("the firewall of n1") && traced.contains("ufw allow 9090/tcp"), "{traced}");

        run_ufw(lab, n1, command_in(&warnings)?)?;
        wait_for_backends(&external, &[(Protocol::Tcp, target)], &["a"])?;
        n1.ctl(&trace)?;

        // It lets five connections in 30 seconds pass, and rejects the others.
        run_ufw(lab, n1, "ufw limit 9090/tcp")?;
        let connect = |_| {
            external.client().run(|| Ok(TcpStream::connect_timeout(&target, TIMEOUT).map_err(|it| it.kind())))
        };
        let attempts = (0..6).map(connect).collect::<Result<Vec<_>>>()?;
        let is_refused = matches!(attempts[5], Err(ErrorKind::ConnectionRefused));
        ensure!(attempts[..5].iter().all(Result::is_ok) && is_refused, "{attempts:?}");
        Ok(())
    });
}

#[test]
fn firewalld_closes_a_port_until_its_command_has_run() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let firewalld = Firewalld::start(node, &lab.folder().join("firewalld"), "nftables", 4789)?;
        let external = cluster_with_client(lab)?;
        let warnings = publish(node)?;
        ensure!(warnings.contains("firewalld drops all clients of 9090/udp"), "{warnings}");
        let _backend = attach_backend(lab, node, "web", "a", "1")?;
        wait_until_closed(&external, &targets(&[node], PORT))?;
        for warning in warnings.lines().filter(|line| line.contains("firewalld drops")) {
            for command in command_in(warning)?.split(" && ") {
                firewalld.run(&Vec::from_iter(command.split(' ').skip(1)))?;
            }
        }
        wait_for_backends(&external, &targets(&[node], PORT), &["a"])
    });
}

#[test]
fn rules_for_a_floating_address_apply_to_it_alone() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        [n1, n2].iter().try_for_each(|node| enable_ufw(lab, node, 4789))?;
        let external = cluster_with_client(lab)?;
        let ips: [IpAddr; 2] = [false, true].map(|ipv6| World::Switch.free_address(ipv6));
        let [v4, v6] = ips.map(|ip| ip.to_string());
        n1.ctl(&["address", "create", "front", &v4, &v6, "--constraint=node.hostname==n1"])?;
        create_service(n1, "web", PORT)?;
        let _backend = attach_backend(lab, n2, "web", "a", "1")?;
        let floating =
            Vec::from_iter(ips.iter().flat_map(|ip| PROTOCOLS.map(|it| (it, SocketAddr::new(*ip, PORT)))));
        run_ufw(lab, n1, &format!("ufw allow to {v4} port {PORT}; ufw allow to {v6} port {PORT}"))?;
        // The other node would drop the clients if it answered for the address.
        wait_for_backends(&external, &floating, &["a"])?;
        are_closed(external.client(), &targets(&[n1], PORT))?;
        for node in [n1, n2] {
            carries_large_packets(node.netns(), floating[0].1, ExpectedSource::Target)?;
        }
        let answers = external.router().output(Command::new("ip").args(["neighbour", "show", &v4]))?;
        let holder = n1.netns().ip("-brief link show eth0")?;
        ensure!(
            holder.split_whitespace().any(|word| word.len() == 17 && answers.contains(word)),
            "{answers}"
        );
        run_ufw(
            lab,
            n1,
            &format!("ufw delete allow to {v4} port {PORT}; ufw delete allow to {v6} port {PORT}"),
        )?;
        are_closed(external.client(), &floating)
    });
}

#[test]
fn docker_user_also_counts_for_ipv6_without_a_default_route() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        cluster_with_client(lab)?;
        node.netns().ip("-6 route del default")?;
        for rule in
            ["-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-A DOCKER-USER -p tcp --dport 9090 -j DROP"]
        {
            node.netns().output(Command::new("ip6tables-nft").args(rule.split(' ')))?;
        }
        let create = ["service", "create", "web", "--network=blue", "--publish=9090:80"];
        expect_error(node, &create, &["DOCKER-USER restricts 9090/tcp"])
    });
}

#[test]
fn commands_tell_which_family_a_firewall_drops() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), cluster_with_client(lab)?);
        let drop_family = |family: &str| {
            let chain =
                format!("type filter hook input priority 0; meta nfproto {family} tcp dport {PORT} drop;");
            load_nftables(
                lab,
                node,
                &format!(
                    "table inet own\ndelete table inet own\ntable inet own {{ chain input {{ {chain} }}; }}"
                ),
            )
        };
        drop_family("ipv4")?;
        let warnings = publish(node)?;
        ensure!(warnings.contains("drops all IPv4 clients of 9090/tcp"), "{warnings}");
        deny_by_default(lab, node, "")?;
        let warnings =
            node.ctl_stderr(&["service", "create", "db", "--network=blue", "--publish=127.0.0.1:5432:80"])?;
        ensure!(warnings.is_empty(), "{warnings}");
        load_nftables(lab, node, "delete table inet filter")?;
        let _backend = attach_backend(lab, node, "web", "a", "1")?;
        let over_ipv6 = [(Protocol::Tcp, SocketAddr::new(node.address(true), PORT))];
        wait_for_backends(&external, &over_ipv6, &["a"])?;
        let diagnosis = said(node, &["doctor"])?;
        ensure!(diagnosis.contains("drops all IPv4 clients of 9090/tcp"), "{diagnosis}");

        drop_family("ipv6")?;
        wait_until_closed(&external, &over_ipv6)?;
        node.netns().ip("-6 route del default")?;
        let traced =
            said(node, &["trace", &external.address(true).to_string(), &over_ipv6[0].1.to_string()])?;
        ensure!(traced.contains("the firewall of n1 does not admit it"), "{traced}");
        Ok(())
    });
}

#[test]
fn trace_shows_the_firewall_a_client_on_its_own_card() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), cluster_with_client(lab)?);
        let _office = add_second_card(lab, node)?;
        create_service(node, "web", PORT)?;
        let _backend = attach_backend(lab, node, "web", "a", "1")?;
        for open in ["eth0", "eth1"] {
            deny_by_default(lab, node, &format!("iifname {open} accept"))?;
            for ipv6 in [false, true] {
                let port = SocketAddr::new(node.address(ipv6), PORT);
                for (card, client) in [("eth0", external.address(ipv6)), ("eth1", second_address(2, ipv6))] {
                    let (verdict, step) = match card == open {
                        true => (TraceVerdict::Ok, "n1 delivers it to a"),
                        false => (TraceVerdict::Failed, "the firewall of n1 does not admit it"),
                    };
                    expect(node, &format!("{client} {port}"), verdict, &[step])?;
                }
            }
        }
        Ok(())
    });
}

#[test]
fn a_port_that_docker_user_restricts_is_refused_until_that_chain_judges_it() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), cluster_with_client(lab)?);
        load_iptables(lab, node, "legacy", ":DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER")?;
        let shell = |line: &str| node.netns().output(Command::new("sh").args(["-c", line]));
        shell(&format!(
            "iptables-legacy -w -A DOCKER-USER -i eth0 ! -s {} -p tcp -j DROP",
            external.address(false)
        ))?;
        let create = ["service", "create", "web", "--network=blue", "--publish=9090:80"];
        expect_error(node, &create, &["DOCKER-USER restricts 9090/tcp"])?;
        node.ctl(&["service", "create", "open", "--network=blue", "--publish=9091:80", "--firewall=ignore"])?;

        shell(command_in(&node.ctl_fails(&create)?)?)?;
        node.ctl(&create)?;
        let _backend = attach_backend(lab, node, "web", "a", "1")?;
        let target = [(Protocol::Tcp, SocketAddr::new(node.addr(), PORT))];
        wait_for_backends(&external, &target, &["a"])?;
        eventually("the chain holds", TIMEOUT, || are_closed(external.router(), &target))
    });
}

#[cfg(feature = "long")]
#[test]
fn long_the_level_rises_only_when_the_operator_has_decided_on_closing_ports() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        node.install(overlay_harness::release(overlay_harness::LAST_RELEASE)?.join("overlayd"));
        let external = cluster_with_client(lab)?;
        deny_by_default(lab, node, &format!("ip saddr 192.0.2.1 th dport {PORT} accept"))?;
        let services = [("web", PORT), ("open", PORT + 1)];
        services.iter().try_for_each(|(name, port)| create_service(node, name, *port))?;
        let _backends =
            [attach_backend(lab, node, "web", "a", "1")?, attach_backend(lab, node, "open", "b", "1")?];
        let [web, open] = services.map(|(_, port)| targets(&[node], port));
        node.stop()?;
        node.install(overlay_harness::binaries::overlayd()?);
        node.start()?;
        node.wait_ready(READY_TIMEOUT)?;
        wait_for_backends(&external, &web, &["a"])?;

        let raise = ["cluster", "update", "--level", "8"];
        expect_error(
            node,
            &raise,
            &["only some clients to 9090/tcp", "all clients of 9091/udp", "--firewall obey"],
        )?;
        ensure!(
            node.ctl_fails(&["doctor", "-o", "json"]).is_ok()
                && said(node, &["doctor"])?.contains("from level 8 on")
        );
        deny_by_default(
            lab,
            node,
            &format!("ip saddr 192.0.2.1 th dport {PORT} accept; th dport {} accept", PORT + 1),
        )?;
        let refusal = node.ctl_fails(&["service", "update", "web", "--firewall", "obey"])?;
        ensure!(refusal.contains("9090/tcp") && !refusal.contains("9091"), "{refusal}");
        node.ctl(&[&raise[..], &["--firewall", "ignore"]].concat())?;
        deny_by_default(lab, node, "")?;
        wait_until_closed(&external, &open)?;
        wait_for_backends(&external, &web, &["a"])
    });
}
