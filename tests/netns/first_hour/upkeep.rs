//! The ordinary things that happen to the servers of a cluster.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{ExternalNetwork, eventually};

use super::laptop::Laptop;
use super::provider::{Image, OUTSIDE, Provider, Server};
use crate::runtimes::cures::hint_for;
use crate::steps::TIMEOUT;

const DOWNLOAD: u64 = 50_000_000;
const PORT: u16 = 8081;

/// What systemd and Docker log when they wait in vain.
const TIME_OUTS: &str = "'(scope|service|socket): .*timed out|Unable to connect to plugin'";

/// Gives all servers but the first a container `files` in README's `mynet`, and checks after each event that all is well.
pub(super) fn go_through(provider: &Provider<'_>, laptop: &Laptop, servers: &mut [Server<'_>]) -> Result<()> {
    let check = |step: &str, servers: &[Server<'_>]| {
        expect_all_well(&provider.external, servers).with_context(|| format!("after the step \"{step}\""))?;
        laptop.note(step);
        anyhow::Ok(())
    };
    for server in &servers[1..] {
        server.run(&format!(
            "docker run -d --name files-$HOSTNAME --restart always --network mynet \
                --label overlay.service=files --label overlay.publish={PORT}:80 nginx
            docker exec files-$HOSTNAME sh -c 'head -c {DOWNLOAD} /dev/zero >/www/large'"
        ))?;
    }
    on_each(servers, |_| "overlayctl network expose mynet")?;
    check("publish a port, and expose the network", servers)?;

    on_each(servers, reload_firewall)?;
    check("reload the firewall", servers)?;
    on_each(servers, reload_network)?;
    check("reload the network", servers)?;
    // Docker's own package restarts it, and Debian's leaves that to the user.
    on_each(
        servers,
        |_| "DEBIAN_FRONTEND=noninteractive apt-get --yes reinstall docker.io; systemctl restart docker",
    )?;
    check("upgrade Docker's package", servers)?;

    servers[1].run("systemctl stop docker")?;
    hint_for(&servers[0], "docker_down")?;
    servers[1].run("! systemctl is-active docker && systemctl start docker")?;
    check("stop Docker, which stays stopped, and start it", servers)?;

    for server in &mut *servers {
        server.machine.shut_down_for_reboot()?;
        server.switch_on()?;
        let waits = server.run(&format!("journalctl --no-pager | {{ grep -E {TIME_OUTS} || true; }}"))?;
        ensure!(waits.is_empty(), "{} has waited for a time-out:\n{waits}", server.name());
        server.run("journalctl --no-pager | grep -c 'Reached target.* System Reboot'")?;
    }
    check("reboot", servers)
}

const fn reload_firewall(image: Image) -> &'static str {
    match image {
        Image::RedHat => "firewall-cmd --reload",
        Image::Ubuntu | Image::Google => "ufw reload",
    }
}

/// On RHEL's kin, udev also applies the settings to each new device.
const fn reload_network(image: Image) -> &'static str {
    match image {
        Image::RedHat => {
            "systemctl restart NetworkManager; nm-online --quiet --wait-for-startup; nmcli connection up netplan-eth0
            /usr/lib/systemd/systemd-sysctl --prefix /net/ipv4/conf"
        }
        Image::Ubuntu | Image::Google => "netplan apply; systemctl restart systemd-networkd systemd-resolved",
    }
}

fn on_each(servers: &[Server<'_>], command: impl Fn(Image) -> &'static str) -> Result<()> {
    servers.iter().try_for_each(|server| server.run(command(server.image)).map(drop))
}

/// The hosts find a service, `doctor` is quiet, a client downloads through each server, and containers reach the outside by
/// its name.
fn expect_all_well(external: &ExternalNetwork, servers: &[Server<'_>]) -> Result<()> {
    for server in servers {
        eventually("the host finds a service", 6 * TIMEOUT, || {
            server.run("curl -sSf -m 2 http://files.mynet.overlay.internal/")
        })?;
        server.wait_ready()?;
    }
    eventually("doctor is quiet", 6 * TIMEOUT, || servers[0].run("overlayctl doctor"))?;
    let curl = |server: &Server<'_>, path: &str, seconds: &str| {
        let url = format!("http://{}:{PORT}/{path}", server.address());
        let options = ["-sSf", "-o", "/dev/null", "-w", "%{size_download}", "-m", seconds, &url];
        external.client().output(Command::new("curl").args(options))
    };
    for server in servers {
        eventually(&format!("{} answers", server.name()), 3 * TIMEOUT, || curl(server, "", "2"))?;
        let bytes = curl(server, "large", "60")?;
        ensure!(bytes == DOWNLOAD.to_string(), "{bytes} bytes through {}", server.name());
    }
    let outside = external.client().run(|| Ok(TcpListener::bind("0.0.0.0:0")?))?;
    let connect =
        format!("docker exec files-$HOSTNAME nc -w 2 {OUTSIDE} {} -e true", outside.local_addr()?.port());
    for server in &servers[1..] {
        eventually("the container reaches the outside", 2 * TIMEOUT, || server.run(&connect))?;
    }
    Ok(())
}
