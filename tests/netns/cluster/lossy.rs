//! A host that loses half of its incoming packets.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ask_often};
use overlay_harness::dns::DnsClient;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, eventually};

#[test]
fn a_lossy_host_gives_up_its_new_clients_and_its_floating_ip_and_keeps_its_connections() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "net", "--subnet", "10.77.0.0/16"])?;
        n1.ctl(&["service", "create", "web", "--network", "net", "-p", "8080:80", "--vip", "10.77.200.1"])?;
        n1.ctl(&["address", "create", "front", "198.51.100.50"])?;
        let client = lab.attach(n1, "net", "client", &[])?;
        let published = SocketAddr::new(n1.addr(), 8080);
        let _sick = backend(lab, n3)?;
        let mut open = eventually("a client connects", READY_TIMEOUT, || {
            external.client().run(|| Conversation::open(Protocol::Tcp, published, READY_TIMEOUT))
        })?;
        let _sound = backend(lab, n2)?;
        eventually("n3 takes the address", READY_TIMEOUT, || n1.ctl(&["address", "move", "front", "n3"]))?;
        let dns = DnsClient::new(&client.netns, "10.77.0.1:53".parse()?, READY_TIMEOUT)?;
        let are_chosen = |names: &[&str]| -> Result<()> {
            ensure!(dns.addresses("tasks.web")?.len() == names.len(), "the name has other addresses");
            for (from, target) in [(external.client(), published), (&client.netns, "10.77.200.1:80".parse()?)]
            {
                let answers = ask_often(from, Protocol::Tcp, target, 100)?;
                ensure!(answers.keys().eq(names), "{target}: {answers:?}");
            }
            Ok(())
        };
        eventually("both backends serve", READY_TIMEOUT, || are_chosen(&["n2", "n3"]))?;

        lose_half_at_n3(lab)?;
        eventually("only the sound backend serves", 2 * READY_TIMEOUT, || {
            ensure!(n1.ctl(&["service", "ps", "web"])?.contains("its node loses packets"));
            are_chosen(&["n2"])
        })?;
        eventually("the address has left", 2 * READY_TIMEOUT, || {
            let list = n1.ctl(&["address", "ls"])?;
            let row = list.lines().nth(1).unwrap_or_default();
            ensure!(row.contains(" n1 ") || row.contains(" n2 "), "{list}");
            Ok(())
        })?;
        nft(lab, "delete table bridge loss")?;
        ensure!(open.ask(b"still there?")? == "n3");
        eventually("both serve again", 4 * READY_TIMEOUT, || are_chosen(&["n2", "n3"]))
    });
}

/// `LOSSY_WITH` names the commit of a release as a control.
#[cfg(feature = "long")]
#[test]
fn at_most_one_request_in_200_fails_beside_a_lossy_host() {
    use std::time::{Duration, Instant};

    Lab::run(Topology::of(10).without_capture(), |lab| {
        let (nodes, external) = (lab.all_nodes(), ExternalNetwork::of(lab)?);
        if let Ok(commit) = std::env::var("LOSSY_WITH") {
            let agent = overlay_harness::release(&commit)?.join("overlayd");
            nodes.iter().for_each(|node| node.install(agent.clone()));
        }
        lab.form_cluster()?;
        nodes[0].ctl(&["network", "create", "net"])?;
        nodes[0].ctl(&["service", "create", "web", "--network", "net", "-p", "8080:80"])?;
        let _backends = nodes.iter().map(|node| backend(lab, node)).collect::<Result<Vec<_>>>()?;
        for node in nodes {
            eventually("all backends serve", 2 * READY_TIMEOUT, || {
                ensure!(
                    ask_often(external.client(), Protocol::Tcp, (node.addr(), 8080).into(), 100)?.len() == 10
                );
                Ok(())
            })?;
        }
        lose_half_at_n3(lab)?;
        let (start, mut results) = (Instant::now(), Vec::new());
        for node in nodes.iter().cycle().take_while(|_| start.elapsed() < Duration::from_secs(80)) {
            // Clients keep arriving at the lossy host too, but they do not count.
            let timeout = Duration::from_millis(if node.name() == "n3" { 50 } else { 900 });
            let counts = node.name() != "n3" && start.elapsed() >= Duration::from_secs(20);
            let ask = || Conversation::open(Protocol::Tcp, (node.addr(), 8080).into(), timeout)?.ask(b"?");
            let has_failed = external.client().run(ask).is_err();
            results.extend(counts.then_some(has_failed));
        }
        let failed = results.iter().filter(|has_failed| **has_failed).count();
        println!("{failed} of {} requests have failed", results.len());
        ensure!(failed * 200 <= results.len());
        Ok(())
    });
}

fn backend(lab: &Lab, node: &Node) -> Result<EchoServer> {
    EchoServer::start(&lab.attach(node, "net", node.name(), &["--service", "web"])?.netns, node.name(), 80)
}

/// The switch drops before any program of the node sees a packet.
fn lose_half_at_n3(lab: &Lab) -> Result<()> {
    nft(
        lab,
        "add table bridge loss; add chain bridge loss forward { type filter hook forward priority 0; }",
    )?;
    nft(lab, "add rule bridge loss forward oifname n3 numgen random mod 2 0 drop")
}

fn nft(lab: &Lab, commands: &str) -> Result<()> {
    lab.switch()?.output(Command::new("nft").arg(commands)).map(drop)
}
