//! The archive and the RPM, on servers whose firewalls are closed.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, Topology, eventually};

use super::servers::{FIRST_SERVER, Image, Provider, rent};
use crate::hints::command_in;
use crate::runtimes::cures::hint_for;
use crate::runtimes::packages::package;
use crate::runtimes::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

/// Runs the archive's script on a terminal, and types its standard input there.
const INSTALL_BY_HAND: &str =
    r#"python3 -c 'import pty, sys; sys.exit(pty.spawn(sys.argv[1]) != 0)' /root/overlayd_*/install"#;

#[test]
fn the_archive_and_the_rpm_install_upgrade_and_go() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let ([first, second], _provider) = (lab.nodes(), Provider::of(lab)?);
        let servers = [
            rent(first, Image::Ubuntu, &[], "tar -xf archive.tar.gz; overlayd_*/install", |disk| {
                disk.copy(&package("gz")?, "/root/archive.tar.gz")
            })?,
            // Debian's nftables is unknown to rpm.
            rent(second, Image::RedHat, &[], "rpm --install --nodeps overlayd.rpm", |disk| {
                disk.copy(&package("rpm")?, "/root/overlayd.rpm")
            })?,
        ];
        let [n1, n2] = &servers;

        // The script opens no port unless somebody agrees.
        n1.run(&format!("echo n | {INSTALL_BY_HAND}"))?;
        ensure!(hint_for(n1, "ports_closed")?.contains("ufw allow 7945/udp"));
        n1.run(&format!("echo y | {INSTALL_BY_HAND}"))?;
        n2.run(command_in(&hint_for(n2, "ports_closed")?)?)?;
        for server in &servers {
            let said = server.run("overlayctl doctor || true")?;
            ensure!(said.contains("in no cluster") && !said.contains("firewall"), "{said}");
            server.provide_wireguard()?;
        }

        let token = n1.run("overlayctl cluster init --encrypt -q")?;
        let said =
            n2.run(&format!("! overlayctl cluster join --token {} no.provider.test 2>&1", token.trim()))?;
        ensure!(said.contains("the name has no address") && said.contains("hint:"), "{said}");
        n2.run(&format!("overlayctl cluster join --token {} {FIRST_SERVER}", token.trim()))?;
        n1.run("overlayctl network create mynet")?;
        wait_for_network(&servers, "mynet")?;
        n1.run("docker run -d --name web --network mynet nginx")?;

        n1.run("echo 'log = \"debug\"' >>/etc/overlay/overlayd.toml")?;
        let again = ["/root/overlayd_*/install", "rpm --upgrade --force --nodeps /root/overlayd.rpm"];
        for (server, command) in servers.iter().zip(again) {
            let agent = || server.run("systemctl show --property MainPID overlayd");
            let before = agent()?;
            server.run(command)?;
            ensure!(agent()? != before, "the former agent still runs on {}", server.name());
            server.run("systemctl is-active overlayd-docker overlayd-shutdown")?;
        }
        n1.run("grep ^log /etc/overlay/overlayd.toml")?;
        servers.iter().try_for_each(Machine::wait_ready)?;
        eventually("a container reaches the other server's", TIMEOUT, || {
            n2.run("docker run --rm --network mynet busybox wget -T 2 -qO- http://web")
        })?;
        eventually("doctor is quiet", 4 * TIMEOUT, || n1.run("overlayctl doctor"))?;

        for server in &servers {
            server.run("systemctl disable --now overlayd-wireguard-go@overlay-wg")?;
        }
        n1.run("docker rm --force web; /root/overlayd_*/install --remove")?;
        n2.run("rpm --erase overlayd")?;
        for server in &servers {
            let left = server
                .run("type -P overlayd overlayctl || true; ls /sys/class/net; pgrep -a overlayd || true")?;
            ensure!(!left.contains("overlay"), "{}: {left}", server.name());
        }
        Ok(())
    });
}
