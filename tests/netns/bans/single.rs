//! Bans of single clients.

use std::io::{ErrorKind, Read as _};
use std::net::{Ipv6Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{EventKind, TraceVerdict};
use overlay_harness::client::Conversation;
use overlay_harness::{Lab, Topology, eventually, fails_with, is_unanswered, socket};

use super::{API, Site, WEB, bans, reboot};
use crate::diagnosis::tracing::{Monitor, expect};
use crate::steps::{TIMEOUT, expect_error};

#[test]
fn a_banned_client_is_dropped_everywhere_and_its_connections_end() {
    Lab::run(Topology::of(2), is_dropped_everywhere);
}

#[test]
fn a_banned_client_is_dropped_in_xdp() {
    Lab::run(Topology::of(2).for_xdp(), is_dropped_everywhere);
}

fn is_dropped_everywhere(lab: &Lab) -> Result<()> {
    let (site, nodes @ [n1, n2]) = (Site::start(lab)?, lab.nodes());
    let (client, [v4, v6]) = (site.external.client(), site.client());
    let floating = ["198.51.100.50".parse()?, "2001:db8::50".parse()?];
    n1.ctl(&["address", "create", "front", "198.51.100.50", "2001:db8::50"])?;
    eventually("the floating IP serves", 2 * TIMEOUT, || site.expect_at(&floating, &[WEB], true))?;
    let mut open = Vec::new();
    for (protocol, ipv6) in
        [(Protocol::Tcp, false), (Protocol::Tcp, true), (Protocol::Udp, false), (Protocol::Udp, true)]
    {
        let mut conversation =
            client.run(|| Conversation::open(protocol, (n1.address(ipv6), WEB).into(), TIMEOUT))?;
        (0..10).try_for_each(|_| conversation.ask(b"hello").map(drop))?;
        open.push(conversation);
    }
    // In these, only the server speaks.
    let listener = site.web.netns.run(|| socket::listen((Ipv6Addr::UNSPECIFIED, 82)))?;
    let _idle = client.run(|| Ok(TcpStream::connect((n1.addr(), WEB + 10))?))?;
    let mut accepted = listener.accept()?.0;
    accepted.set_read_timeout(Some(TIMEOUT))?;

    n1.ctl(&["ban", "add", &v4, &v6, "--service=web"])?;
    site.expect(&[n1], &[WEB], false)?;
    site.wait_for(&[n2], &[WEB], false)?;
    site.expect_at(&floating, &[WEB], false)?;
    site.expect(&nodes, &[API], true)?;
    for conversation in open {
        ensure!(is_unanswered(conversation.waiting(Duration::from_millis(200))?.ask(b"still there?"))?);
    }
    fails_with(ErrorKind::ConnectionReset, accepted.read(&mut [0]))?;

    n1.ctl(&["ban", "add", &v4, &v6])?;
    site.wait_for(&nodes, &[WEB, API], false)?;
    // Another client.
    n2.netns()
        .run(|| Conversation::open(Protocol::Tcp, SocketAddr::new(n1.addr(), WEB), TIMEOUT))?
        .ask(b"hello")?;
    ensure!(bans(n2)?.len() == 4);
    n1.ctl(&["ban", "add", "203.0.113.0/28"])?;
    ensure!(n1.ctl(&["ban", "ls", "-q", "-f", "address=203.0.113.7"])?.trim() == "203.0.113.0/28");
    let many = Vec::from_iter((0..19_000).map(|n| format!("100.64.{}.{}", n / 250, n % 250)));
    let add_many = Vec::from_iter(["ban", "add"].into_iter().chain(many.iter().map(String::as_str)));
    expect_error(n1, &add_many, &["1 MiB, the limit", "ban import"])?;
    expect_error(n1, &["ban", "rm", &format!("{v4},203.0.113.99,{v6}")], &["no ban of \"203.0.113.99\""])?;
    site.wait_for(&nodes, &[WEB, API], true)
}

#[test]
fn a_ban_ends_by_itself_while_no_agent_runs() {
    Lab::run(Topology::of(2), |lab| {
        let (site, nodes @ [n1, _]) = (Site::start(lab)?, lab.nodes());
        let [v4, v6] = site.client();
        // The shorter prefix outlasts the longer one.
        let [wide4, wide6] = site.subnets()?;
        n1.ctl(&["ban", "add", &wide4, &wide6, "--service=api"])?;
        n1.ctl(&["ban", "add", &v4, &v6, "--for=12s"])?;
        site.wait_for(&nodes, &[WEB], false)?;
        nodes.iter().try_for_each(|node| node.kill())?;
        site.wait_for(&nodes, &[WEB], true)?;
        site.expect(&nodes, &[API], false)
    });
}

#[test]
fn a_workers_ban_needs_no_manager_and_outlasts_its_author_and_a_reboot() {
    Lab::run(Topology::of(3), |lab| {
        let (site, [n1, n2, n3]) = (Site::start(lab)?, lab.nodes());
        let [v4, v6] = site.client();
        n1.kill()?;
        expect_error(n2, &["ban", "add", "0.0.0.0/1"], &["covers"])?;
        expect_error(n3, &["ban", "add", &v4], &["only for the services that it serves"])?;
        n2.ctl(&["ban", "add", &v4, &v6, "--for=1h"])?;
        site.wait_for(&[n2, n3], &[WEB], false)?;
        site.expect(&[n2, n3], &[API], true)?;
        n1.start()?;
        // The backend's node drops the replies, so only the counter shows who else has the ban.
        let wait_until_enforced_by = |node: &overlay_harness::Node| {
            eventually("the node drops the client", 3 * TIMEOUT, || {
                site.expect(&[node], &[WEB], false)?;
                ensure!(node.status()?.drops.contains_key("banned"));
                Ok(())
            })
        };
        wait_until_enforced_by(n1).and(wait_until_enforced_by(n3))?;

        n1.kill().and(n2.kill())?;
        reboot(lab, n3)?;
        wait_until_enforced_by(n3)?;
        n1.start()?;
        eventually("a manager ends the bans", 3 * TIMEOUT, || n1.ctl(&["ban", "rm", &v4]))?;
        n1.ctl(&["ban", "rm", &v6])?;
        n2.start()?;
        site.wait_for(&[n1, n2, n3], &[WEB], true)?;
        ensure!(bans(n2)?.is_empty());
        Ok(())
    });
}

#[test]
fn trace_monitor_the_counters_and_a_metric_name_the_ban_and_its_author() {
    Lab::run(Topology::of(2).config("dashboard_listen = \"127.0.0.1:7948\""), |lab| {
        let (site, [n1, n2]) = (Site::start(lab)?, lab.nodes());
        let [v4, _] = site.client();
        let monitor = Monitor::start(lab, n1, &["--service", "web"])?;
        n2.ctl(&["ban", "add", &v4, "--for=10min", "--author=guard"])?;
        let ban = format!("the ban of {v4} by guard@n2");
        expect(n1, &format!("{v4} :{WEB}"), TraceVerdict::Failed, &[&ban])?;
        eventually("n1 has counted a drop", TIMEOUT, || {
            site.expect_at(&[n1.addr()], &[WEB], false)?;
            let stats = n1.ctl(&["service", "stats", "web", "--no-trunc"])?;
            ensure!(stats.contains(&ban), "{stats}");
            let metrics =
                n1.netns().output(Command::new("curl").args(["-sS", "http://127.0.0.1:7948/metrics"]))?;
            let series = format!("service=\"web\",ban=\"{v4}\",author=\"guard@n2\"}}");
            ensure!(
                metrics
                    .lines()
                    .any(|it| it.starts_with("overlay_ban_dropped_packets_total") && it.contains(&series)),
                "{metrics}"
            );
            Ok(())
        })?;
        monitor.wait_for(EventKind::Drop, "n1", &format!("service web: banned: {ban}"))?;
        // The neighbours of the servers are clients in both families, and the servers themselves in neither.
        n1.ctl(&["ban", "add", "198.51.100.9", "2001:db8::9"])?;
        expect_error(n1, &["ban", "add", &n2.address(true).to_string()], &["of a node", "--force"])?;
        expect_error(n1, &["ban", "add", &n2.addr().to_string()], &["covers the node n2", "--force"])
    });
}
