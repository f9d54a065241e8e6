//! What looks like harm, and is none. Each test also has the fault that it resembles, which `doctor` must name.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etherparse::PacketBuilder;
use etherparse::TcpOptionElement::{
    MaximumSegmentSize, SelectiveAcknowledgementPermitted, Timestamp, WindowScale,
};
use overlay_api::Finding;
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Topology, eventually};
use serde_json::Value;

use super::doctor::{examine, expect_quiet};
use crate::hostile::frames::{PacketSocket, UNUSED_MAC, build_frame, device_mac};
use crate::services::blips::vip_of;
use crate::services::mesh::{
    RunningBackend, TARGET_PORT, attach_backend, cluster_with_client, wait_for_backends,
};
use crate::steps::TIMEOUT;

const OPEN: u16 = 8080;
/// No backend listens on its target.
const CLOSED: u16 = 8081;
/// Three times as long as harm takes to become a finding.
const WATCHED: Duration = Duration::from_secs(20);

/// Two nodes, each with a backend of `web`. Only the second one has had a client.
fn deploy(lab: &Lab) -> Result<(ExternalNetwork, [RunningBackend; 2])> {
    let ([n1, n2], external) = (lab.nodes(), cluster_with_client(lab)?);
    let create = format!("service create web --network blue --publish {OPEN}:80 --health tcp://:80");
    n1.ctl(&Vec::from_iter(create.split(' ')))?;
    let backends = [attach_backend(lab, n1, "web", "a", "1")?, attach_backend(lab, n2, "web", "b", "1")?];
    wait_for_backends(&external, &[(Protocol::Tcp, (n2.addr(), OPEN).into())], &["a", "b"])?;
    expect_quiet(n1)?;
    Ok((external, backends))
}

type Noise<'a> = &'a (dyn Fn(u32) -> Result<()> + Sync);

/// Runs `watch`, while each noise gets one number after the other.
fn with_noise(noises: &[Noise<'_>], watch: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let threads = Vec::from_iter(noises.iter().map(|noise| {
            scope.spawn(move || {
                (0..u32::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)).try_for_each(|number| {
                    sleep(Duration::from_millis(500));
                    noise(number)
                })
            })
        }));
        let verdict = watch();
        is_over.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|it| it.join().expect("no noise panics")).and(verdict)
    })
}

/// Watches `doctor`, which must have no such finding.
fn never_finds(at: &Node, is_wrong: impl Fn(&Finding) -> bool) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < WATCHED {
        sleep(Duration::from_secs(2));
        let (findings, backends) = (examine(at)?.1.findings, at.ctl(&["service", "ps", "web"])?);
        ensure!(
            !findings.iter().any(&is_wrong) && !backends.contains("ejected"),
            "{findings:#?}\n{backends}"
        );
    }
    Ok(())
}

fn stays_quiet(at: &Node) -> Result<()> {
    never_finds(at, |_| true)
}

fn finds(at: &Node, kind: &str) -> Result<()> {
    eventually(&format!("doctor finds {kind}"), 6 * TIMEOUT, || {
        let findings = examine(at)?.1.findings;
        ensure!(findings.iter().any(|finding| finding.kind == kind), "{findings:#?}");
        Ok(())
    })
}

fn drop_in(netns: &Netns, hook: &str, matching: &str) -> Result<()> {
    let chain = format!("chain it {{ type filter hook {hook} priority 0; {matching} drop; }}");
    netns.output(Command::new("nft").arg(format!("table ip fault {{\n{chain}\n}}"))).map(drop)
}

/// A client that connects with this patience in milliseconds, whatever comes of it.
fn knocking(from: &Netns, target: SocketAddr, patience: u64) -> impl Fn(u32) -> Result<()> + Sync {
    move |_| {
        from.run(|| Ok(TcpStream::connect_timeout(&target, Duration::from_millis(patience)).is_ok()))
            .map(drop)
    }
}

#[test]
fn syns_with_forged_sources_make_no_finding_and_eject_nobody() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let ([n1, n2], (external, _backends)) = (lab.nodes(), deploy(lab)?);
        // The answers to the first subnet vanish, those to the second bring an ICMP error, and the nodes have no route to the third.
        external
            .router()
            .ip_batch("route add blackhole 100.64.0.0/24\nroute add unreachable 100.64.1.0/24")?;
        [n1, n2]
            .into_iter()
            .try_for_each(|it| it.netns().ip("route add unreachable 100.64.2.0/24").map(drop))?;
        let (socket, mac) = (PacketSocket::open(external.router(), "eth0")?, device_mac(n1.netns(), "eth0")?);
        let IpAddr::V4(address) = n1.addr() else { anyhow::bail!("the lab has no IPv4") };
        let send = |source: [u8; 4], port: u32, sequence: u32| {
            let syn = PacketBuilder::ethernet2(UNUSED_MAC, mac)
                .ipv4(source, address.octets(), 64)
                .tcp(u16::try_from(port)?, OPEN, sequence << 20, 64_000)
                .syn()
                .options(&[
                    MaximumSegmentSize(1460),
                    SelectiveAcknowledgementPermitted,
                    Timestamp(1, 0),
                    WindowScale(7),
                ])?;
            socket.send(&build_frame(|frame| syn.write(frame, &[]))?)
        };
        let forger = |now: u32| {
            // Each SYN comes again after half a second, after one, and after three.
            for number in [0, 1, 2, 6].into_iter().filter_map(|age| now.checked_sub(age)) {
                let last = 100 + u8::try_from(number % 100)?;
                for [a, b, c] in [[100, 64, 0], [100, 64, 1], [100, 64, 2], [10, 77, 0], [127, 0, 0]] {
                    send([a, b, c, last], 2000 + number, number)?;
                }
            }
            // This one takes no new port for a new SYN.
            send([100, 64, 0, 7], 1024, now)
        };
        let target = SocketAddr::new(n1.addr(), OPEN);
        let client = |_| ask_often(external.client(), Protocol::Tcp, target, 1).map(drop);
        with_noise(&[&forger], || {
            stays_quiet(n1)?;
            with_noise(&[&client], || stays_quiet(n1))?;
            let [stats]: [Value; 1] = n1.ctl_json(&["service", "stats", "web"])?;
            let unanswered = stats["connections"]["ingress"]["n1"]["unanswered"].as_u64();
            ensure!(unanswered > Some(50), "the forged SYNs have not arrived: {stats:#}");

            drop_in(external.router(), "forward", &format!("tcp sport {OPEN}"))?;
            with_noise(&[&knocking(external.client(), target, 1500)], || finds(n1, "published_port_fails"))
        })
    });
}

#[test]
fn clients_that_poll_a_closed_port_make_no_finding() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let ([n1, n2], (external, backends)) = (lab.nodes(), deploy(lab)?);
        let (app, vip) = (lab.attach(n1, "blue", "app", &[])?, vip_of(n1, "web")?);
        eventually("the virtual address answers", TIMEOUT, || {
            ask_often(&app.netns, Protocol::Tcp, (vip, TARGET_PORT).into(), 8)
        })?;
        let at_vip = knocking(&app.netns, (vip, 9100).into(), 500);
        with_noise(&[&at_vip], || stays_quiet(n1))?;
        n1.status()?.drops.get("reset_held").context("no reset was held")?;
        backends.iter().try_for_each(|it| drop_in(&it.endpoint.netns, "input", "tcp dport 9100"))?;
        with_noise(&[&at_vip], || finds(n1, "connections_fail"))?;

        // That nothing listens on a published port is a finding. But no answer is lost.
        n1.ctl(&["service", "update", "web", "--publish-add", &format!("{CLOSED}:81")])?;
        let published = SocketAddr::new(n2.addr(), CLOSED);
        let (from_container, from_outside) =
            (knocking(&app.netns, published, 500), knocking(external.client(), published, 1500));
        let misses_answers = |finding: &Finding| {
            let text = format!("{finding:?}");
            text.contains("miss the answer") || text.contains("connections to the outside fail")
        };
        with_noise(&[&from_container, &from_outside], || never_finds(n1, misses_answers))
    });
}

/// When a container with two networks stops, Docker removes the interface that has the default route before the other one.
#[test]
fn a_default_route_that_is_gone_for_a_moment_makes_no_finding() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "blue"])?;
        let container = lab.attach(n1, "blue", "web", &[])?;
        expect_quiet(n1)?;
        let route = container.netns.ip("route show default")?;
        let look_during_a_gap = || {
            let start = Instant::now();
            container.netns.ip("route del default")?;
            thread::scope(|scope| {
                let doctor = scope.spawn(|| examine(n1));
                sleep(Duration::from_millis(600));
                container.netns.ip(&format!("route add {route}"))?;
                let gap = start.elapsed();
                Ok::<_, anyhow::Error>((gap, doctor.join().expect("no panic")?.1.findings))
            })
        };
        for _ in 0..5 {
            let findings = eventually("a gap is shorter than a second", 3 * TIMEOUT, || {
                let (gap, findings) = look_during_a_gap()?;
                ensure!(gap < Duration::from_secs(1), "it has lasted {gap:?}");
                Ok(findings)
            })?;
            ensure!(findings.is_empty(), "{findings:#?}");
        }
        container.netns.ip("route del default")?;
        finds(n1, "interface_changed")
    });
}
