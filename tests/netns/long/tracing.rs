//! Traces of all kinds of packets and faults, and monitors under a flood.

use std::net::{SocketAddr, UdpSocket};
use std::process::Command;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_api::EventKind;
use overlay_api::TraceVerdict::{Failed, Ok as Reached, Unknown};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};

use crate::diagnosis::tracing::{Monitor, expect};
use crate::services::mesh::{Hook, attach_backend, cluster_with_client, create_service};
use crate::steps::{TIMEOUT, attach_each, create_network, expect_error, memory};

#[test]
fn trace_follows_every_kind_of_packet_in_tc() {
    Lab::run(Hook::Tc.three_nodes(), every_kind_of_packet);
}

#[test]
fn trace_follows_every_kind_of_packet_in_xdp() {
    Lab::run(Hook::Xdp.three_nodes(), every_kind_of_packet);
}

#[test]
fn trace_follows_packets_over_an_ipv6_underlay() {
    Lab::run(Topology::of(2).over_ipv6(), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_service(n1, "db", 8080)?;
        let _endpoints = (attach_backend(lab, n1, "db", "db1", "1")?, lab.attach(n2, "blue", "web1", &[])?);
        for ends in ["web1 db:80", "web1 db1", "web1 n2:8080", "n2 :8080"] {
            expect(n2, ends, Reached, &["n1 receives it from n2", "n1 delivers it to db1"])?;
        }
        Ok(())
    });
}

fn every_kind_of_packet(lab: &Lab) -> Result<()> {
    let [n1, n2, n3] = lab.nodes();
    let external = cluster_with_client(lab)?;
    create_service(n1, "db", 8080)?;
    let db1 = attach_backend(lab, n3, "db", "db1", "1")?;
    let (web1, _beside) = (lab.attach(n2, "blue", "web1", &[])?, lab.attach(n3, "blue", "beside", &[])?);
    let delivered = ["n3 delivers it to db1"];
    let ip6 = db1.endpoint.ip6();
    for to in [
        "db",
        "db:80",
        "db:80/udp",
        "db1",
        &ip6.to_string(),
        &format!("[{ip6}]:80"),
        "n1:8080",
        "n2:8080/udp",
    ] {
        for from in
            ["web1", "beside", "db1"].into_iter().filter(|from| *from != "db1" || to.starts_with("db:"))
        {
            expect(n1, &format!("{from} {to}"), Reached, &delivered)?;
        }
    }
    expect(n2, "web1 db:80", Reached, &delivered)?;
    expect(n1, "web1 10.77.0.1", Reached, &["n2 answers the ping itself"])?;
    expect(n1, "web1 n2", Reached, &["hands it to the host"])?;
    for ends in ["n2 n2:8080", "n2 n1:8080", "n2 127.0.0.1:8080"] {
        expect(n1, ends, Reached, &delivered)?;
    }
    for options in [["--return", "direct"], ["--return", "ingress"], ["--source-ip", "snat"]] {
        n1.ctl(&[&["service", "update", "db"][..], &options].concat())?;
        for (ipv6, protocol) in [(false, "tcp"), (true, "tcp"), (false, "udp")] {
            let ends =
                format!("{} {}/{protocol}", external.address(ipv6), SocketAddr::new(n1.address(ipv6), 8080));
            let reply = format!("sends the reply to {}", external.address(ipv6));
            let way = if options[1] == "direct" { "" } else { "n3 sends the reply to n1 in VXLAN" };
            let steps = [delivered[0], way, &reply];
            expect(n1, &ends, Reached, &steps[..if protocol == "tcp" { 3 } else { 1 }])?;
        }
    }

    // One container in two networks.
    n1.ctl(&["network", "create", "red", "--subnet", "10.78.0.0/24", "--internal"])?;
    let _far = lab.attach(n1, "red", "far", &[])?;
    expect(n1, "web1 far", Failed, &["far is in the network red"])?;
    expect(n1, "far n1:8080", Failed, &["unreachable"])?;
    eventually("n2 knows the network", TIMEOUT, || n2.network("red"))?;
    n2.attach(&web1.netns, "red", "web1", &[])?;
    expect(n1, "web1 far", Reached, &["n1 delivers it to far"])?;
    expect(n1, "web1 db:80", Reached, &delivered).map(drop)
}

#[test]
fn trace_names_each_fault_and_its_cure_ends_it() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let client = cluster_with_client(lab)?.address(false);
        create_service(n1, "db", 8080)?;
        let web1 = lab.attach(n2, "blue", "web1", &[])?;
        let (inside, outside) = ("web1 db:80", format!("{client} n2:8080"));
        let both = |verdict, words: &str| {
            [inside, &outside].into_iter().try_for_each(|ends| expect(n1, ends, verdict, &[words]).map(drop))
        };
        both(Failed, "the service db has no backend")?;
        let db1 = lab.attach(n3, "blue", "db1", &["--service", "db"])?;
        for (address, words) in
            [("127.0.0.1:80", "db1 listens only on 127.0.0.1:80"), ("0.0.0.0:81", "it listens on port 81")]
        {
            let _server = EchoServer::start_on(&db1.netns, "db1", address.parse()?)?;
            both(Failed, words)?;
            // A worker learns this even about the containers of others.
            expect(n3, inside, Failed, &[words])?;
        }
        let _server = EchoServer::start(&db1.netns, "db1", 80)?;
        both(Reached, "db1 listens on")?;
        expect(n1, "web1 dbb1:80", Failed, &["did you mean db1?"])?;
        expect(n1, "web1 10.77.0.250:80", Failed, &["nothing in the network blue has the address"])?;
        expect(n1, &format!("{client} :8081"), Failed, &["no service publishes 8081/tcp"])?;
        expect_error(n1, &["trace", "db", "web1"], &["db is a service"])?;
        expect_error(n1, &["trace", "web1", "db:99999"], &["1 to 65535"])?;

        let nft =
            |netns: &overlay_harness::Netns, script: &str| netns.output(Command::new("nft").arg(script));
        let drop_in = |hook: &str, rule: &str| {
            format!(
                "add table inet t; add chain inet t c {{ type filter hook {hook} priority 0; }}; add rule inet t c {rule}"
            )
        };
        for (netns, hook, words) in [
            (&db1.netns, "input", "db1 gets the packet, but does not reply"),
            (&web1.netns, "output", "the packet does not leave web1"),
        ] {
            nft(netns, &drop_in(hook, "tcp dport 80 drop"))?;
            expect(n1, "web1 db1:80", Failed, &[words])?;
            nft(netns, "delete table inet t")?;
        }
        for (from, words) in
            [(n2, "the packet leaves n2, but does not arrive at n3"), (n3, "the reply leaves n3, but")]
        {
            let family = if from.addr().is_ipv4() { "ip" } else { "ip6" };
            let rule = format!("{family} saddr {} udp dport 4789 @th,96,24 != 0 drop", from.addr());
            nft(lab.switch()?, &drop_in("forward", &rule).replace("inet", "bridge"))?;
            expect(n1, "web1 db1:80", Failed, &[words])?;
            nft(lab.switch()?, "delete table bridge t")?;
        }
        both(Reached, "db1 listens on")?;

        n3.kill()?;
        expect(n1, inside, Reached, &["what n3 does with it is unknown"])?;
        expect(n1, "db1 web1", Unknown, &["run the command on n3"])?;
        n3.start()?;
        n3.wait_ready(READY_TIMEOUT)?;
        n1.ctl(&["service", "drain", "db.db1"])?;
        both(Failed, "db1 is drained")?;
        db1.netns.ip("link set eth0 down")?;
        expect(n1, "web1 db1:80", Failed, &["the interface of db1 is down"])?;
        expect(n1, "db1 web1", Failed, &["the interface of db1 is down"]).map(drop)
    });
}

#[test]
fn a_flood_and_a_slow_reader_lose_counted_events_and_no_packets() {
    const FLOOD: u64 = 200_000;
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let on_worker = Monitor::start(lab, n2, &["--kind", "drop,flow"])?;
        on_worker.wait_for_notice("watching n2; only a manager")?;
        let slow = Monitor::start(lab, n1, &["--kind", "drop", "--node", "n1"])?;
        let (pid, before) = (Pid::from_raw(slow.process.id().try_into()?), memory(n1)?);
        let dropped = || anyhow::Ok(n1.status()?.drops.values().map(|count| count.packets).sum::<u64>());
        kill(pid, Signal::SIGSTOP)?;
        // The gateway serves no such port.
        let flood = a.netns.spawn(|| {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            (0..FLOOD).try_for_each(|_| Ok(socket.send_to(b"x", "10.77.0.1:9").map(drop)?))
        });
        Ping::to(b.ip4()).all_answered(&a.netns)?;
        expect(n1, &format!("blue/n1 {}", b.ip4()), Reached, &["n1 delivers the reply"])?;
        flood.join().map_err(|_| anyhow::anyhow!("the flood panicked"))??;
        let grown = memory(n1)?.saturating_sub(before);
        ensure!(grown < 32 << 10, "the agent has grown by {grown} kB");
        kill(pid, Signal::SIGCONT)?;
        eventually("each drop is shown or counted", 3 * TIMEOUT, || {
            let events = slow.events()?;
            let lost: u64 = events.iter().filter_map(|event| event.count).sum();
            let all = lost + events.iter().filter(|event| event.kind == EventKind::Drop).count() as u64;
            ensure!(lost > 0 && (FLOOD..=dropped()?).contains(&all), "{lost} lost of {all}");
            Ok(())
        })?;
        on_worker.wait_for(EventKind::Flow, "n2", "icmp n1 -> n2")?;
        let events = on_worker.events()?;
        ensure!(events.iter().all(|event| event.hostname.as_deref() != Some("n1")), "{events:#?}");

        // The programs stop by themselves if the agent cannot tell them.
        ensure!(watched(n1)?, "the programs do not watch");
        n1.freeze(true)?;
        eventually("the programs stop watching", 3 * TIMEOUT, || {
            ensure!(!watched(n1)?, "they still do");
            Ok(())
        })?;
        n1.freeze(false)?;
        drop(on_worker);
        eventually("the programs stop with the last reader", TIMEOUT, || {
            ensure!(!watched(n2)?, "they still do");
            Ok(())
        })
    });
}

/// Whether the programs of the node's agent report anything.
fn watched(node: &Node) -> Result<bool> {
    let bpftool = |arguments: &[&str]| {
        let output = Command::new("bpftool").arg("--json").args(arguments).output()?;
        anyhow::Ok(serde_json::from_slice::<serde_json::Value>(&output.stdout)?)
    };
    for file in std::fs::read_dir(format!("/proc/{}/fdinfo", node.pid()?))? {
        let info = std::fs::read_to_string(file?.path()).unwrap_or_default();
        if let Some(id) = info.lines().find_map(|line| line.strip_prefix("map_id:")).map(str::trim)
            && bpftool(&["map", "show", "id", id])?["name"] == overlay_abi::events::map::WATCH
        {
            return Ok(bpftool(&["map", "dump", "id", id])?[0]["value"][0] != "0x00");
        }
    }
    anyhow::bail!("the agent has no such map")
}
