//! README word for word, and the ordinary things that happen to the servers afterwards.

use std::net::TcpListener;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Machine, Topology, eventually};

use super::servers::{Image, OUTSIDE, Provider, forget_network, rent};
use crate::hints::ports_in;
use crate::runtimes::cures::hint_for;
use crate::runtimes::packages::package;
use crate::runtimes::quick_start::{PAGE, QuickStart};
use crate::steps::TIMEOUT;

const IMAGES: [Image; 3] = [Image::Ubuntu, Image::Google, Image::RedHat];
const DOWNLOAD: u64 = 50_000_000;

/// What systemd and Docker log when they wait in vain.
const TIME_OUTS: &str = "'(scope|service|socket): .*timed out|Unable to connect to plugin'";

#[test]
fn three_rented_servers_follow_the_readme() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let (start, provider) = (Instant::now(), Provider::of(lab)?);
        let readme = QuickStart::read("README.md", "## Set up three hosts")?;
        let (installing, rest) = readme.split("Create a cluster")?;
        let (ports, script, deb) =
            (ports_in(installing.text()), installing.blocks("sh").concat(), package("deb")?);
        let uploaded = format!("/root/{}", deb.file_name().context("no name")?.display());
        let mut servers = std::thread::scope(|scope| {
            let orders = lab.all_nodes().iter().zip(IMAGES).map(|(node, image)| {
                let (ports, script, deb, uploaded) = (&ports, &script, &deb, &uploaded);
                scope.spawn(move || rent(node, image, ports, script, |disk| disk.copy(deb, uploaded)))
            });
            Vec::from_iter(orders).into_iter().map(|order| order.join().unwrap()).collect::<Result<Vec<_>>>()
        })?;
        for server in &servers {
            let said = server.run("overlayctl doctor || true")?;
            ensure!(said.contains("in no cluster") && !said.contains("firewall"), "README's ports: {said}");
            server.provide_wireguard()?;
        }

        let check = |step: &str, servers: &[Machine]| {
            expect_all_well(&provider, servers).with_context(|| format!("after the step \"{step}\""))?;
            println!("{:>4} s  {step}", start.elapsed().as_secs());
            anyhow::Ok(())
        };
        let printed = rest.run(&servers)?;
        ensure!(printed.contains(PAGE), "{printed}");
        for (server, name) in servers[1..].iter().zip(["web1", "web2"]) {
            server.run(&format!("docker update --restart always {name}"))?;
            server.run(&format!("docker exec {name} sh -c 'head -c {DOWNLOAD} /dev/zero >/www/large'"))?;
        }
        check("install from a boot script, join and publish", &servers)?;

        on_each(&servers, |_| "overlayctl network expose mynet")?;
        let check = |step: &str, servers: &[Machine]| {
            let fetch = |server: &Machine| server.run("curl -sSf -m 2 http://web.mynet.overlay.internal/");
            servers.iter().try_for_each(|it| {
                eventually("the host finds a service", 6 * TIMEOUT, || fetch(it)).map(drop)
            })?;
            check(step, servers)
        };
        check("expose the network", &servers)?;

        on_each(&servers, Image::reload_firewall)?;
        check("reload the firewall", &servers)?;
        on_each(&servers, Image::reload_network)?;
        check("reload the network", &servers)?;
        // Docker's own package restarts it, and Debian's leaves that to the user.
        on_each(&servers, |_| "dpkg --install /root/docker.io_*.deb; systemctl restart docker")?;
        check("upgrade Docker's package", &servers)?;

        servers[1].run("systemctl stop docker")?;
        hint_for(&servers[0], "docker_incomplete")?;
        servers[1].run("! systemctl is-active docker && systemctl start docker")?;
        check("stop Docker, which stays stopped, and start it", &servers)?;

        for (server, node) in servers.iter_mut().zip(lab.all_nodes()) {
            server.shut_down_for_reboot()?;
            forget_network(node)?;
            server.switch_on()?;
            let waits = server.run(&format!("journalctl --no-pager | {{ grep -E {TIME_OUTS} || true; }}"))?;
            ensure!(waits.is_empty(), "{} has waited for a time-out:\n{waits}", server.name());
            server.run("journalctl --no-pager | grep -c 'Reached target.* System Reboot'")?;
        }
        check("reboot", &servers)
    });
}

fn on_each(servers: &[Machine], command: impl Fn(Image) -> &'static str) -> Result<()> {
    servers.iter().zip(IMAGES).try_for_each(|(server, image)| server.run(command(image)).map(drop))
}

/// `doctor` is quiet, a client downloads through each server, and containers reach the outside by its name.
fn expect_all_well(Provider { external, .. }: &Provider, servers: &[Machine]) -> Result<()> {
    servers.iter().try_for_each(Machine::wait_ready)?;
    eventually("doctor is quiet", 6 * TIMEOUT, || servers[0].run("overlayctl doctor"))?;
    let curl = |server: &Machine, path: &str, seconds: &str| {
        let url = format!("http://{}:8080/{path}", server.address());
        let options = ["-sSf", "-o", "/dev/null", "-w", "%{size_download}", "-m", seconds, &url];
        external.client().output(Command::new("curl").args(options))
    };
    for server in servers {
        eventually(&format!("{} answers", server.name()), 3 * TIMEOUT, || curl(server, "", "2"))?;
        let bytes = curl(server, "large", "60")?;
        ensure!(bytes == DOWNLOAD.to_string(), "{bytes} bytes through {}", server.name());
    }
    let outside = external.client().run(|| Ok(TcpListener::bind("0.0.0.0:0")?))?;
    for (server, name) in servers[1..].iter().zip(["web1", "web2"]) {
        let connect =
            format!("docker exec {name} nc -w 2 {OUTSIDE} {} -e true", outside.local_addr()?.port());
        eventually(&format!("{name} reaches the outside"), 2 * TIMEOUT, || server.run(&connect))?;
    }
    Ok(())
}
