//! Three servers with a floating IP and a spare, beside ephemeral workers that come and are destroyed.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, Node, System, Topology, eventually};

use crate::steps::TIMEOUT;

type Stage = super::Stage<3>;

const WORKERS: usize = 200;
const AT_A_TIME: u8 = 5;
const IP: &str = "198.51.100.50";

/// Traffic at rest is counted for so long, which takes in several exchanges of gossip.
const REST: Duration = Duration::from_secs(30);

const FILE: &str = r#"
services:
  web:
    image: busybox
    init: true
    restart: always
    command: sh -ec 'mkdir -p /www; echo served >/www/index.html; exec httpd -f -h /www'
    ports: ["8080:80"]
    labels: {overlay.spares: 1}
    deploy: {placement: {constraints: [node.hostname != n3]}}
networks:
  default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}
"#;

#[test]
fn the_site_survives_power_cuts_after_two_hundred_workers_were_destroyed() {
    Lab::run(Topology::of(4 + AT_A_TIME).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        lab.stop_flooding()?;
        let [n1, n2, n3, laptop] = Machine::boot_all(lab, System::Sid)?;
        let mut stage = Stage::set_up(laptop, [n1, n2, n3], external)?;
        stage.write("compose.yaml", FILE)?;
        stage.sh(&format!(
            "overlayctl node promote n2 n3 && compose up && overlayctl address create front {IP}"
        ))?;
        await_site(&stage)?;

        let before = measure_rest(&stage)?;
        churn(lab, &stage)?;
        let after = measure_rest(&stage)?;
        println!("bytes of a backup, and packets at rest: {before:?} before, and {after:?} after");

        // The second server of a pair returns.
        for servers in [&[0][..], &[1], &[2], &[0, 1], &[0, 2], &[1, 0]] {
            cut_power(lab, &mut stage, servers).with_context(|| format!("the power cut of {servers:?}"))?;
        }
        ensure!(10 * after.0 <= 11 * before.0 && 4 * after.1 <= 5 * before.1);
        Ok(())
    });
}

fn churn(lab: &Lab, stage: &Stage) -> Result<()> {
    let token = stage.hosts[0].run("overlayctl cluster join-token -q worker")?;
    let (token, manager) = (token.trim(), stage.hosts[0].address());
    for first in (0..WORKERS).step_by(AT_A_TIME.into()) {
        std::thread::scope(|scope| {
            let hosts = lab.all_nodes()[4..].iter().zip(first..);
            let lives: Vec<_> = hosts
                .map(|(host, number)| scope.spawn(move || live(lab, host, number, token, manager)))
                .collect();
            lives.into_iter().try_for_each(|life| life.join().unwrap())
        })?;
        ask_site(stage, "20")?;
        println!("{} of {WORKERS} workers are destroyed", first + usize::from(AT_A_TIME));
    }
    eventually("only the servers are left", 6 * TIMEOUT, || {
        stage.sh("overlayctl node ls -q | wc -l | grep -x 3")
    })
    .map(drop)
}

/// Every fifth worker gets the address of one that has just been destroyed.
fn live(lab: &Lab, host: &Node, number: usize, token: &str, manager: &str) -> Result<()> {
    let address = format!("198.51.100.{}", 100 + if number.is_multiple_of(5) { 0 } else { number % 100 });
    host.netns().ip_batch(&format!("address flush dev eth0\naddress add {address}/24 dev eth0\n"))?;
    host.start()?;
    lab.reconnect(host)?;
    eventually("the link is up", 3 * TIMEOUT, || {
        host.netns().output(Command::new("ping").args(["-c1", "-W1", manager]))
    })?;
    let ephemeral = ["--ephemeral", "--ephemeral-timeout=10s", "--advertise-addr", &address];
    host.ctl(&[&["cluster", "join", "--token", token, manager][..], &ephemeral].concat())?;
    let jobs = (0..3).map(|job| lab.attach(host, "shop_default", &format!("job{number}-{job}"), &[]));
    let jobs = jobs.collect::<Result<Vec<_>>>()?;
    lab.disconnect(host)?;
    host.kill()?;
    jobs.iter().try_for_each(|job| job.netns.delete())?;
    Ok(fs::remove_dir_all(host.state_dir())?)
}

/// Returns the size of the managers' state in bytes, and how many packets the servers send at rest.
fn measure_rest(stage: &Stage) -> Result<(u64, u64)> {
    let number = |host: &Machine, line| anyhow::Ok(host.run(line)?.trim().parse::<u64>()?);
    let sent = || {
        stage
            .hosts
            .iter()
            .map(|host| number(host, "awk '/ eth0:/ { print $11 }' /proc/net/dev"))
            .sum::<Result<u64>>()
    };
    let start = sent()?;
    std::thread::sleep(REST);
    let packets = sent()? - start;
    Ok((
        number(&stage.hosts[0], "rm -f /tmp/b; overlayctl cluster backup /tmp/b >&2; wc -c </tmp/b")?,
        packets,
    ))
}

/// The first of the `servers` has the floating IP, and stays off until the site is served.
fn cut_power(lab: &Lab, stage: &mut Stage, servers: &[usize]) -> Result<()> {
    let holder = &stage.hosts[servers[0]];
    eventually("the address moves", 6 * TIMEOUT, || holder.run("overlayctl address move front self"))?;
    for &server in servers {
        lab.disconnect(&lab.all_nodes()[server])?;
    }
    servers.iter().for_each(|server| stage.hosts[*server].switch_off());
    let switch_on = |stage: &mut Stage, server: usize| {
        lab.reconnect(&lab.all_nodes()[server])?;
        stage.hosts[server].switch_on()
    };
    if let &[first, second] = servers {
        let last = &stage.hosts[3 - first - second];
        eventually("both count as dead", 6 * TIMEOUT, || {
            last.run("overlayctl status -o json | grep node_cut_off")
        })?;
        switch_on(stage, second)?;
    }
    let start = Instant::now();
    await_site(stage)?;
    println!("without {servers:?}, the site is served after {:.1?}", start.elapsed());
    switch_on(stage, servers[0])?;
    stage.hosts.iter().try_for_each(Machine::wait_ready)?;
    eventually("the spare has stopped", 9 * TIMEOUT, || stage.hosts[1].run("! docker ps | grep spare"))
        .map(drop)
}

fn ask_site(stage: &Stage, seconds: &str) -> Result<()> {
    let page = stage.external.client().output(Command::new("curl").args([
        "-sSf",
        "-m",
        seconds,
        &format!("http://{IP}:8080/"),
    ]))?;
    ensure!(page.trim() == "served", "{page}");
    Ok(())
}

fn await_site(stage: &Stage) -> Result<()> {
    eventually("the site is served", 9 * TIMEOUT, || ask_site(stage, "0.5"))
}
