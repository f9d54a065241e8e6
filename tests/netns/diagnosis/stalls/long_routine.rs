//! Faults that the agents find by themselves, and that show only over time.

use std::io::{self, Write as _};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually};

use super::programs::{Clients, DOWNLOAD, Manner, NOTHING, SMALL, Threads, open};
use super::{Site, wait_until_served, waiting_clients};
use crate::diagnosis::doctor::{expect_finding, expect_quiet};

/// Waits until `status`, which starts no examination, has only a finding with these words.
fn expect_unasked(node: &Node, words: &str) -> Result<()> {
    let start = Instant::now();
    eventually(&format!("status has only \"{words}\""), Duration::from_mins(2), || {
        let findings = node.status()?.findings;
        ensure!(matches!(&findings[..], [finding] if finding.summary.contains(words)), "{findings:#?}");
        println!("after {:.0?}: {findings:?}", start.elapsed());
        Ok(())
    })
}

#[test]
fn a_server_that_stops_reading_is_found() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        site.webs[1].1.behave(Manner::ReadsAndHangs);
        let mut writers = Vec::new();
        for _ in 0..3 {
            let mut writer = open(&site.app.netns, site.web2(), &[NOTHING])?;
            writer.set_write_timeout(Some(Duration::from_millis(300)))?;
            let written = writer.write_all(&vec![0; 64 << 20]);
            ensure!(written.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock));
            writers.push(writer);
        }
        expect_unasked(site.n1, "has stopped reading on port 80: web2")?;
        site.webs[1].1.behave(Manner::Answers);
        let _clients = Clients::start(&site.app.netns, site.web2(), SMALL);
        expect_quiet(site.n1)
    });
}

#[test]
fn a_bandwidth_limit_that_stalls_downloads_is_blamed() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let _clients = [(); 3].map(|()| Clients::start(&site.app.netns, site.web2(), DOWNLOAD));
        site.n1.ctl(&["service", "update", "web", "--bandwidth-out", "50kbit"])?;
        expect_unasked(site.n1, "sends more than its bandwidth limit allows: web2")?;
        let finding = expect_finding(site.n1, "bandwidth_exhausted", &[site.n2], &["50kbit"])?;
        ensure!(finding.hint.contains("service update web --bandwidth-out RATE"), "{finding:#?}");
        site.n1.ctl(&["service", "update", "web", "--bandwidth-out", "none"])?;
        expect_quiet(site.n1)
    });
}

#[test]
fn a_link_that_is_down_for_three_seconds_of_fifteen_is_found() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [n1, _, n3] = lab.nodes();
        lab.form_cluster()?;
        let (switch, mut cable) = (lab.switch()?.clone(), Threads::default());
        cable.repeat(lab.switch()?, move || {
            for (state, seconds) in [("down", 3), ("up", 12)] {
                switch.ip(&format!("link set n3 {state}")).expect("the switch has that port");
                sleep(Duration::from_secs(seconds));
            }
        });
        expect_unasked(n1, "A link keeps failing at n3")?;
        // An alert needs a finding that stays.
        for _ in 0..20 {
            let findings = n1.status()?.findings;
            ensure!(
                findings.iter().any(|finding| finding.summary.contains("failing at n3")),
                "{findings:#?}"
            );
            sleep(Duration::from_secs(1));
        }
        expect_finding(n1, "packet_loss", &[n3], &["outages within a minute"])?;
        drop(cable);
        expect_quiet(n1)
    });
}

#[test]
fn busy_and_waiting_clients_give_the_routine_no_finding() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let site = Site::start(lab)?;
        let _waiting = waiting_clients(&site.app.netns, site.web2())?;
        let clients = [SMALL, DOWNLOAD]
            .map(|request| Clients::start(site.external.client(), site.published(), request));
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(75) {
            clients.iter().try_for_each(wait_until_served)?;
            let findings = [site.n1.status()?.findings, site.n2.status()?.findings].concat();
            ensure!(findings.is_empty(), "{findings:#?}");
        }
        Ok(())
    });
}
