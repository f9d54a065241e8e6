//! The other ways in which connections stall, and networks that are only slow or lose a client.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Netns, Topology, eventually};

use super::programs::{Clients, DOWNLOAD, ENDLESS, Manner, NOTHING, SMALL, Server, Threads, open};
use super::{Site, wait_until_served, waiting_clients};
use crate::diagnosis::doctor::{examine, expect_finding, expect_quiet};
use crate::steps::TIMEOUT;

const OUTSIDE_PORT: u16 = 443;

fn shell(netns: &Netns, script: &str) -> Result<()> {
    netns.output(Command::new("sh").args(["-ec", script])).map(drop)
}

/// Has a firewall follow this rule at a hook, until [`stop_dropping`].
fn start_dropping(netns: &Netns, hook: &str, rule: &str) -> Result<()> {
    let chain = format!("chain it {{ type filter hook {hook} priority 0; {rule}; }}");
    shell(netns, &format!("nft 'table inet fault {{ {chain}; }}'"))
}

fn stop_dropping(netns: &Netns) -> Result<()> {
    shell(netns, "nft delete table inet fault")
}

impl Site<'_> {
    /// With the clients served, there is no finding. With the fault, there is just this one, and it goes after the cure.
    fn trial(
        &self,
        clients: &Clients,
        (fault, cure): (impl FnOnce() -> Result<()>, impl FnOnce() -> Result<()>),
        kind: &str,
        words: &str,
    ) -> Result<()> {
        wait_until_served(clients)?;
        expect_quiet(self.n1)?;
        let ([served, failed], start, mut runs) = (clients.counts(), Instant::now(), 0);
        fault()?;
        let text = eventually(&format!("doctor finds only {kind}: {words}"), TIMEOUT * 4, || {
            runs += 1;
            let findings = examine(self.n1)?.1.findings;
            let [finding] = &findings[..] else { anyhow::bail!("{findings:#?}") };
            let text =
                format!("{:?}: {}: {}", finding.severity, finding.summary, finding.evidence.join(" | "));
            ensure!(finding.kind == kind && text.contains(words), "{finding:#?}");
            Ok(text)
        })?;
        let ([now_served, now_failed], found_after, cured) =
            (clients.counts(), start.elapsed(), Instant::now());
        ensure!(now_failed > failed, "no client has suffered from {text}");
        cure()?;
        expect_quiet(self.n1)?;
        println!(
            "{} served, {} failed; found after {found_after:.0?} in run {runs}, gone after {:.0?}; {text}",
            now_served - served,
            now_failed - failed,
            cured.elapsed()
        );
        Ok(())
    }

    fn outside_server(&self, ipv6: bool) -> SocketAddr {
        SocketAddr::new(self.external.address(ipv6), OUTSIDE_PORT)
    }
}

#[test]
fn each_way_to_neglect_clients_is_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let (server, clients) =
            (&site.webs[1].1, Clients::start(site.external.client(), site.published(), SMALL));
        let behave = |manner| {
            move || {
                server.behave(manner);
                Ok(())
            }
        };
        for (manner, words) in [
            (Manner::ResetsEachTenth, "resets some"),
            (Manner::Frozen, "does not accept"),
            (Manner::ReadsAndHangs, "never answers"),
            (Manner::Resets, "were reset"),
            (Manner::Closes, "were closed"),
            (Manner::NeverReads, "before the program read"),
        ] {
            site.trial(&clients, (behave(manner), behave(Manner::Answers)), "requests_unanswered", words)
                .with_context(|| format!("{manner:?}"))?;
        }
        Ok(())
    });
}

#[test]
fn resets_of_kept_alive_connections_are_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let to = SocketAddr::new(site.web2().ip(), 9000);
        let listener = site.webs[1].0.netns.run(|| Ok(TcpListener::bind(to)?))?;
        let reset_tenth_request = move || -> io::Result<()> {
            let mut client = TcpStream::connect(to)?;
            let (mut server, _) = listener.accept()?;
            for request in 1..=10 {
                sleep(Duration::from_millis(20));
                client.write_all(&[SMALL])?;
                server.read_exact(&mut [0])?;
                if request < 10 {
                    server.write_all(&[SMALL])?;
                    client.read_exact(&mut [0])?;
                }
            }
            socket2::SockRef::from(&server).set_linger(Some(Duration::ZERO))
        };
        let mut threads = Threads::default();
        threads.repeat(&site.app.netns, move || drop(reset_tenth_request()));
        expect_finding(site.n1, "requests_unanswered", &[site.n2], &["web2", "resets some"])?;
        drop(threads);
        expect_quiet(site.n1)
    });
}

#[test]
fn lost_large_packets_and_dropped_connections_are_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let (outside, router, app) = (site.external.client(), site.external.router(), &site.app.netns);
        let _server = Server::start(outside, OUTSIDE_PORT)?;
        let (large, stall, web2) = ("large_packets_lost", "connections_stall", &site.webs[1].0.netns);
        let (too_large, with_data) = ("meta length > 1300 drop", "tcp flags psh drop");
        for (from, to, request, (place, hook, rule), kind, words) in [
            (
                outside,
                site.published(),
                DOWNLOAD,
                (router, "forward", too_large),
                large,
                "pings of 1280 bytes",
            ),
            (
                outside,
                site.published(),
                DOWNLOAD,
                (router, "forward", "meta l4proto tcp meta length > 1300 drop"),
                large,
                "retransmitted",
            ),
            (
                app,
                site.outside_server(false),
                DOWNLOAD,
                (router, "forward", too_large),
                large,
                "192.0.2.2:443",
            ),
            (
                app,
                site.outside_server(true),
                DOWNLOAD,
                (router, "forward", too_large),
                large,
                "pings of 1280 bytes",
            ),
            (app, site.web2(), DOWNLOAD, (app, "input", too_large), large, "web2 with app"),
            (
                app,
                site.outside_server(false),
                SMALL,
                (router, "forward", with_data),
                stall,
                "and the outside stall",
            ),
            (
                app,
                site.outside_server(false),
                SMALL,
                (router, "forward", "tcp flags psh reject with tcp reset"),
                stall,
                "are reset",
            ),
            (app, site.web2(), SMALL, (web2, "output", with_data), stall, "between containers stall"),
        ] {
            let fault = (|| start_dropping(place, hook, rule), || stop_dropping(place));
            site.trial(&Clients::start(from, to, request), fault, kind, words)
                .with_context(|| format!("{rule} on the way to {to}"))?;
        }
        Ok(())
    });
}

#[test]
fn long_polls_a_slow_link_and_a_vanished_client_make_no_finding() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let (outside, router, app) = (site.external.client(), site.external.router(), &site.app.netns);
        let _server = Server::start(outside, OUTSIDE_PORT)?;
        let watch = |what: &str, time: u64| {
            let end = Instant::now() + Duration::from_secs(time);
            while Instant::now() < end {
                site.ensure_no_stall().with_context(|| what.to_owned())?;
                sleep(Duration::from_secs(1));
            }
            anyhow::Ok(())
        };
        // Only web2 has long polls, while web1 answers.
        let web1 = SocketAddr::new(site.webs[0].0.ip4(), site.web2().port());
        let polls = [site.web2(), site.outside_server(false)]
            .repeat(4)
            .into_iter()
            .map(|to| open(app, to, &[NOTHING]));
        let others = (polls.collect::<Result<Vec<_>>>()?, Clients::start(app, web1, SMALL));
        watch("long polls", 15)?;
        let waiting =
            [waiting_clients(outside, site.published())?, waiting_clients(app, site.outside_server(false))?];
        watch("waiting clients", 5)?;
        drop((waiting, others));

        shell(router, "tc qdisc add dev eth1 root tbf rate 200kbit burst 4k limit 10k")?;
        let downloads =
            (0..8).map(|_| open(outside, site.published(), &[ENDLESS])).collect::<Result<Vec<_>>>()?;
        thread::scope(|scope| {
            for mut download in &downloads {
                scope.spawn(move || io::copy(&mut download, &mut io::sink()));
            }
            let verdict = watch("a slow link", 15)
                .and_then(|()| start_dropping(router, "forward", "drop"))
                .and_then(|()| watch("a vanished client", 10));
            downloads.iter().for_each(|download| drop(download.shutdown(std::net::Shutdown::Both)));
            verdict
        })
    });
}

#[test]
fn a_host_that_keeps_stalling_is_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        expect_quiet(n1)?;
        let finding = thread::scope(|scope| {
            let doctor = scope.spawn(|| expect_finding(n1, "host_stalls", &[n2], &["% of the time"]));
            while !doctor.is_finished() {
                for is_frozen in [true, false] {
                    n2.freeze(is_frozen)?;
                    sleep(Duration::from_secs(2));
                }
            }
            doctor.join().expect("doctor does not panic")
        })?;
        println!("{finding:#?}");
        expect_quiet(n1)
    });
}
