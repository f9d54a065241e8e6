//! The cache of finished headers has metrics, and a setting that turns it off.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{Lab, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network};

#[test]
fn a_stream_hits_the_cache_until_a_setting_turns_it_off() {
    Lab::run(Topology::of(2).config("dashboard_listen = \"127.0.0.1:7948\"\n"), |lab| {
        let nodes @ [n1, _] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let after_a_stream = || -> Result<[u64; 2]> {
            tcp_transfer(&a.netns, &b.netns, b.ip4(), 4 << 20)?;
            let text =
                n1.netns().output(Command::new("curl").args(["-sS", "http://127.0.0.1:7948/metrics"]))?;
            let count = |result| {
                let is_it =
                    |line: &&str| line.starts_with("overlay_cache_lookups_total") && line.contains(result);
                anyhow::Ok(
                    text.lines()
                        .find(is_it)
                        .and_then(|it| it.rsplit(' ').next())
                        .context("no series")?
                        .parse()?,
                )
            };
            Ok([count("hit")?, count("miss")?])
        };
        eventually("most packets are hits", TIMEOUT, || {
            let [hits, misses] = after_a_stream()?;
            ensure!(hits > misses && misses > 0, "{hits} hits, {misses} misses");
            Ok(())
        })?;
        n1.stop()?;
        fs::write(n1.config(), "packet_cache = false\n".to_owned() + &fs::read_to_string(n1.config())?)?;
        n1.start().and(n1.wait_ready(TIMEOUT))?;
        let before = after_a_stream()?;
        ensure!(after_a_stream()? == before, "the cache is still asked");
        Ok(())
    });
}
