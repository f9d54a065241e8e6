//! Seeds one fault after the other. Harm without a finding fails a test, and so does a finding without a fault.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use etherparse::{PacketBuilder, TcpOptionElement};
use overlay_api::Finding;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ForeignProgram, Lab, Topology, eventually};

use super::faults::{self, Cause, Fault};
use super::site::{CALM, PUBLISHED, Place, Site};
use crate::diagnosis::doctor::examine;
use crate::hostile::frames::{PacketSocket, UNUSED_MAC, build_frame, device_mac};

/// How long harm may last without a finding, and how long a fault is watched that does none.
const TIME_TO_FIND: Duration = Duration::from_secs(30);
const TIME_TO_HARM: Duration = Duration::from_secs(10);
/// What the agent logs with each repair.
const REPAIR: &str = "putting it back";

#[test]
fn harm_from_faults_in_containers_is_found() {
    seed_all(faults::IN_CONTAINERS, false);
}

#[test]
fn harm_from_faults_on_hosts_is_found() {
    seed_all(faults::ON_HOSTS, false);
}

#[test]
fn harm_from_faults_in_the_network_is_found() {
    seed_all(faults::IN_THE_NETWORK, false);
}

#[test]
fn harm_from_faults_that_somebody_else_has_invented_is_found() {
    seed_all(faults::INVENTED, false);
}

#[test]
fn each_repair_leaves_a_trace() {
    seed_all(faults::REPAIRED, true);
}

fn seed_all(faults: &[Fault], is_repaired: bool) {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let (site, mut missed) = (Site::start(lab)?, Vec::new());
        let repairs = || lab.all_nodes().iter().map(|node| node.log().matches(REPAIR).count()).sum::<usize>();
        for fault in faults {
            wait_for_quiet(&site).with_context(|| format!("before \"{}\"", fault.name))?;
            let (before, start) = (repairs(), Instant::now());
            let verdict = with_fault(&site, fault, || match is_repaired {
                true => eventually("the agent repairs it", READY_TIMEOUT, || {
                    (repairs() > before).then_some(()).context("not yet")
                })
                .and_then(|()| site.wait_until_well())
                .map(|()| "repaired".to_owned()),
                false => judge(&site, fault),
            });
            let failed = site.clients.failures_since(start).len();
            println!(
                "{}: {failed} requests failed in {:.0?}; {}",
                fault.name,
                start.elapsed(),
                verdict.as_deref().unwrap_or("MISSED")
            );
            missed.extend(verdict.err().map(|error| format!("{}: {error:#}", fault.name)));
        }
        wait_for_quiet(&site)?;
        ensure!(missed.is_empty(), "{missed:#?}");
        Ok(())
    });
}

/// Runs `watch` while the fault lasts.
fn with_fault<T>(site: &Site<'_>, fault: &Fault, watch: impl FnOnce() -> Result<T>) -> Result<T> {
    let (run, is_over) = (|script: &str| site.run(fault.place, script), AtomicBool::new(false));
    let verdict = match fault.cause {
        Cause::Once(script) => run(script).and_then(|()| watch()),
        Cause::Repeated(script) => thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) && run(script).is_ok() {
                    sleep(Duration::from_millis(500));
                }
            });
            let verdict = watch();
            is_over.store(true, Ordering::Relaxed);
            verdict
        }),
        Cause::Rule(family, hook, rule) => {
            let table = format!("{family} fault");
            run(&format!(
                "nft add table {table}; nft 'add chain {table} it {{ type filter hook {hook} priority -300; }}'; nft add rule {table} it {rule}"
            ))?;
            let verdict = watch();
            run(&format!("nft delete table {table}")).and(verdict)
        }
        Cause::Program(name) => {
            let _program = ForeignProgram::attach(site.netns(fault.place)?, "eth0", name)?;
            watch()
        }
    };
    run(fault.cure).and(verdict)
}

/// Returns what `doctor` says about a fault, once clients suffer or it says anything.
fn judge(site: &Site<'_>, fault: &Fault) -> Result<String> {
    let start = Instant::now();
    loop {
        let findings = findings(site)?;
        let found = findings.iter().find(|finding| fault.kind.is_none_or(|kind| finding.kind == kind));
        let failures = site.clients.failures_since(Instant::now() - CALM);
        match (found, failures.first()) {
            (Some(Finding { summary, evidence, .. }), _) => {
                let kinds = Vec::from_iter(findings.iter().map(|finding| &finding.kind));
                return Ok(format!("{kinds:?} {summary}: {}", evidence.join(" | ")));
            }
            (None, None) if fault.kind.is_none() && start.elapsed() > TIME_TO_HARM => {
                return Ok("no lasting harm".to_owned());
            }
            (None, failure) if start.elapsed() > TIME_TO_FIND => {
                bail!("clients see {failure:?}, and doctor finds {findings:?}")
            }
            (None, _) => sleep(Duration::from_secs(1)),
        }
    }
}

fn findings(site: &Site<'_>) -> Result<Vec<Finding>> {
    Ok(examine(&site.lab.all_nodes()[0])?.1.findings)
}

fn wait_for_quiet(site: &Site<'_>) -> Result<()> {
    site.wait_until_well()?;
    eventually("doctor finds nothing", 4 * READY_TIMEOUT, || {
        let findings = findings(site)?;
        ensure!(findings.is_empty(), "{findings:#?}");
        Ok(())
    })
}

#[test]
fn scanners_floods_and_vanishing_clients_make_no_finding() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let (site, start) = (Site::start(lab)?, Instant::now());
        site.run(Place::Router, "ip route add blackhole 100.64.0.0/10")?;
        let is_over = || start.elapsed() > 2 * TIME_TO_FIND;
        thread::scope(|scope| {
            let noise = [scope.spawn(|| flood(&site, &is_over)), scope.spawn(|| scan(&site, &is_over))];
            let start = Instant::now();
            while !is_over() {
                let (findings, backends) =
                    (findings(&site)?, lab.all_nodes()[0].ctl(&["service", "ps", "web"])?);
                ensure!(findings.is_empty() && !backends.contains("ejected"), "{findings:#?}\n{backends}");
                sleep(Duration::from_secs(2));
            }
            noise.into_iter().try_for_each(|thread| thread.join().expect("the noise does not panic"))?;
            let failures = site.clients.failures_since(start);
            ensure!(failures.is_empty(), "{failures:#?}");
            ensure!(
                lab.all_nodes().iter().all(|node| !node.log().contains(REPAIR)),
                "an agent has repaired something"
            );
            Ok(())
        })
    });
}

/// Sends SYNs from addresses that never answer: bare ones, and such as a client sends before it vanishes.
fn flood(site: &Site<'_>, is_over: &(impl Fn() -> bool + Sync)) -> Result<()> {
    use TcpOptionElement::*;
    let socket = PacketSocket::open(site.external.router(), "eth0")?;
    let targets =
        site.lab.all_nodes().iter().map(|node| Ok((node.addr(), device_mac(node.netns(), "eth0")?)));
    let targets: Vec<_> = targets.collect::<Result<_>>()?;
    for number in (0_u32..).take_while(|_| !is_over()) {
        let (IpAddr::V4(address), mac) = targets[number as usize % targets.len()] else {
            bail!("the lab has no IPv4")
        };
        let options =
            [MaximumSegmentSize(1460), SelectiveAcknowledgementPermitted, Timestamp(1, 0), WindowScale(7)];
        let syn = PacketBuilder::ethernet2(UNUSED_MAC, mac)
            .ipv4((100 << 24 | 64 << 16 | number).to_be_bytes(), address.octets(), 64)
            .tcp(1024, PUBLISHED, number, 64_000)
            .syn()
            .options(&options[..number as usize % 2 * options.len()])?;
        socket.send(&build_frame(|frame| syn.write(frame, &[]))?)?;
        sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Tries the ports of a host from outside, and the addresses and ports of the network from a container.
fn scan(site: &Site<'_>, is_over: &(impl Fn() -> bool + Sync)) -> Result<()> {
    let knock = |target: SocketAddr| {
        drop(TcpStream::connect_timeout(&target, Duration::from_millis(20)));
        Ok(())
    };
    for number in (0_u16..).take_while(|_| !is_over()) {
        site.external.client().run(|| knock((site.lab.all_nodes()[1].addr(), 8000 + number % 100).into()))?;
        site.netns(Place::App)?
            .run(|| knock(([10, 77, 0, 2 + (number % 12) as u8], 70 + number / 12 % 20).into()))?;
        sleep(Duration::from_millis(10));
    }
    Ok(())
}
