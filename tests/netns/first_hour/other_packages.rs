//! The archive and the RPM, on servers whose firewalls are closed.

use anyhow::{bail, ensure};
use overlay_harness::{Lab, Machine, Topology, eventually};

use super::provider::{FIRST_SERVER, INSTALL_DOCKER, Image, Order, Provider, User};
use crate::hints::command_in;
use crate::runtimes::cures::hint_for;
use crate::runtimes::packages::package;
use crate::runtimes::quick_start::{AGREE, wait_for_network};
use crate::steps::TIMEOUT;

#[test]
fn the_archive_and_the_rpm_install_upgrade_and_go() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let provider = Provider::of(lab)?;
        let orders = [
            Order::of(Image::Ubuntu, User::Root)
                .with_file(package("gz")?, "archive.tar.gz")
                .with_script(&format!("{INSTALL_DOCKER}; tar -xf archive.tar.gz; overlayd_*/install")),
            Order::of(Image::RedHat, User::Root)
                .with_file(package("rpm")?, "overlayd.rpm")
                .with_script(&format!("{INSTALL_DOCKER}; rpm --install overlayd.rpm")),
        ];
        let servers = Vec::from_iter(provider.rent(0, &orders)?.into_iter().map(|server| server.machine));
        let [n1, n2] = &servers[..] else { bail!("there are two servers") };

        // The script opens no port unless somebody agrees.
        n1.converse("/root/overlayd_*/install", &[(AGREE.0, "n")])?;
        ensure!(hint_for(n1, "ports_closed")?.contains("ufw allow 7945/udp"));
        n1.converse("/root/overlayd_*/install", &[AGREE])?;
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
        let again = ["/root/overlayd_*/install", "rpm --upgrade --force /root/overlayd.rpm"];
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
