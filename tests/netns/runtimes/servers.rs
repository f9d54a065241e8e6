//! `cluster create` and `node upgrade` when things go wrong. The user does only what the hints say.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology, binaries, eventually};

use crate::hints::command_in;
use crate::steps::TIMEOUT;

const CREATE: &str = "overlayctl cluster create --yes root@n1 root@n2 root@n3";

/// Makes two later builds of the package. The agent of `broken.deb` does not start.
const REPACK: &str = r"cd; mkdir later; dpkg-deb --raw-extract overlayd.deb files
    sed -i '/^Version:/s/$/.1/' files/DEBIAN/control
    dpkg-deb -Znone --build files later/good.deb
    sed -i '/^ExecStart=/s,$, --config /missing.toml,' $(find files -name overlayd.service)
    dpkg-deb -Znone --build files later/broken.deb";

/// dpkg runs the old package's `postrm` when it has unpacked half of the new one. This one waits there, once.
const HOLD_DPKG: &str = "sed -i '2i [ -e /root/held ] || { touch /root/held; sleep infinity; }' /var/lib/dpkg/info/overlayd.postrm";

#[test]
fn hints_lead_through_a_firewall_and_a_reinstallation() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let [servers @ .., laptop]: [_; 4] = Machine::boot_all(lab, System::Sid)?;
        laptop.become_laptop_for(&servers)?;
        laptop.copy(&binaries::package()?, "/root/overlayd.deb")?;
        one_run_names_all_ports(&laptop, &servers)?;
        a_colleague_restarts_no_agent(&laptop, &servers)?;

        expect(&laptop, "overlayctl network create kept", &[])?;
        servers[0].run("dpkg --purge overlayd")?;
        let said = eventually("the survivors miss n1", 12 * TIMEOUT, || {
            expect(&laptop, &format!("! {CREATE}"), &["if the former n1 is lost for good"])
        })?;
        expect(&laptop, command_in(&said)?, &[])?;
        expect(&laptop, CREATE, &["join as a manager", "(3 nodes examined)"])?;
        servers[0].run("overlayctl network inspect kept").map(drop)
    });
}

#[test]
fn an_upgrade_of_all_nodes_leaves_a_dead_worker_out() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let [servers @ .., laptop]: [_; 4] = Machine::boot_all(lab, System::Sid)?;
        laptop.become_laptop_for(&servers)?;
        laptop.copy(&binaries::package()?, "/root/overlayd.deb")?;
        laptop.run(REPACK)?;
        expect(&laptop, &format!("{CREATE}; overlayctl node demote n2 n3"), &[])?;
        lab.disconnect(&lab.all_nodes()[2])?;
        eventually("n3 is down", 6 * TIMEOUT, || {
            servers[0]
                .run("(overlayctl doctor || true) | grep 'n3 is down'; overlayctl node ls | grep 'n3 .*Down'")
        })?;
        let upgrade = "overlayctl node upgrade --yes --package later/good.deb";
        expect(&laptop, &format!("! {upgrade} n2 n3"), &["n3 is down"])?;
        let said =
            ["overlayctl node prune", "Upgraded without a new fault: n2 and n1.", "Left out: n3 is down."];
        expect(&laptop, &format!("{upgrade} --all"), &said).map(drop)
    });
}

#[test]
fn a_single_server_recovers_from_failed_upgrades() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [mut server, laptop] = Machine::boot_all(lab, System::Sid)?;
        laptop.become_laptop_for(std::slice::from_ref(&server))?;
        laptop.copy(&binaries::package()?, "/root/overlayd.deb")?;
        laptop.run(REPACK)?;
        expect(&laptop, "overlayctl cluster create --yes root@n1", &[])?;
        let upgrade = |name: &str| format!("overlayctl node upgrade --all --yes --package later/{name}.deb");

        let said = expect(&laptop, &format!("! {}", upgrade("broken")), &["cannot read /missing.toml"])?;
        let back = command_in(&said)?.replace("FORMER", "overlayd.deb");
        expect(&laptop, &format!("{back} --yes"), &["The agent of n1 answers again."])?;

        server.run(HOLD_DPKG)?;
        let good = upgrade("good");
        laptop.run(&format!("systemd-run --unit upgrade --uid root --working-directory /root {good}"))?;
        eventually("dpkg is at work", 12 * TIMEOUT, || server.run("test -e /root/held"))?;
        server.reset()?;
        laptop.run("systemctl stop upgrade || true")?;
        let standby = || server.run("systemctl show --value --property MainPID overlayd-dns");
        let before = standby()?;
        expect(&laptop, &good, &["let dpkg finish", "Upgraded without a new fault: n1."])?;
        ensure!(standby()? != before, "the standby still has the former unit");
        server.run(&format!(
            r#"test -z "$(dpkg --audit)"; test /proc/{}/exe -ef /usr/bin/overlayd"#,
            standby()?.trim()
        ))?;
        expect(&laptop, &good, &["No server needs a change."])?;
        copies_get_labels(&laptop, &server)
    });
}

/// The command does not know these rules, as it does not know those of a cloud. They come before the agent's own.
fn one_run_names_all_ports(laptop: &Machine, servers: &[Machine]) -> Result<()> {
    let on_each = |line: &str| servers.iter().try_for_each(|server| server.run(line).map(drop));
    on_each(
        "nft 'add table inet cloud; add chain inet cloud in { type filter hook prerouting priority -400; }
        add rule inet cloud in iifname eth0 meta l4proto { tcp, udp } th dport 23-9999 drop'",
    )?;
    let said = expect(laptop, &format!("! {CREATE}"), &[])?;
    let (_, hint) =
        said.split_once("hint: a cloud's firewall must allow ").context("no hint names the ports")?;
    let words = Vec::from_iter(hint.split(' '));
    for (protocol, ports) in [(words[0], words[1]), (words[3], words[4])] {
        on_each(&format!(
            "nft 'insert rule inet cloud in {} dport {{ {ports} }} accept'",
            protocol.to_lowercase()
        ))?;
    }
    expect(laptop, CREATE, &["(3 nodes examined)"]).map(drop)
}

/// The machines have no `sudo`, so a copy of `setpriv` makes the colleague root.
fn a_colleague_restarts_no_agent(laptop: &Machine, servers: &[Machine]) -> Result<()> {
    let on_each = |line: &str| servers.iter().map(|server| server.run(line)).collect::<Result<String>>();
    laptop.add_account("ann", servers)?;
    on_each(
        r#"install -m 4750 -g docker /usr/bin/setpriv /usr/local/bin/become
        printf '#!/bin/sh\nshift 2; exec become --reuid 0 --regid 0 --clear-groups "$@"\n' >/usr/local/bin/sudo
        chmod +x /usr/local/bin/sudo; chgrp root /run/overlay/overlayd.sock"#,
    )?;
    let agents = || on_each("systemctl show --property MainPID overlayd");
    let before = agents()?;
    let said = laptop.run_as("ann", &CREATE.replace("root@", "ann@"))?;
    ensure!(said.contains("let the group docker use the agent"), "{said}");
    ensure!(agents()? == before, "an agent has restarted");
    Ok(())
}

/// The kernel stores labels although it enforces none, so Docker only has to claim that it does.
fn copies_get_labels(laptop: &Machine, server: &Machine) -> Result<()> {
    server.run(
        r#"printf '#!/bin/sh\n[ "$1" = info ] || exec /usr/bin/docker "$@"\n/usr/bin/docker "$@" | sed s/=seccomp/=selinux/\n' \
            >/usr/local/bin/docker; chmod +x /usr/local/bin/docker"#,
    )?;
    laptop.run(
        "cd; mkdir -p shop/site; cd shop; echo 1 >motd; echo 2 >token; echo 3 >site/page
        echo '{services: {web: {image: nginx, init: true, volumes: [./motd:/motd:ro, ./site:/site], secrets: [token]}},
            secrets: {token: {file: token}}}' >compose.yaml",
    )?;
    let said =
        expect(laptop, "cd shop; overlayctl compose up; echo 4 >site/new; overlayctl compose up", &[])?;
    ensure!(!said.contains("secret file"), "{said}");
    let labels = server.run("cd /var/lib/overlay-compose/shop; stat -c %C files/* data/site/*")?;
    ensure!(labels == "system_u:object_r:container_file_t:s0\n".repeat(4), "{labels}");
    Ok(())
}

/// Runs a line in /root, whose outputs must have these parts.
fn expect(laptop: &Machine, line: &str, parts: &[&str]) -> Result<String> {
    let said = laptop.run(&format!("exec 2>&1; cd; {line}"))?;
    println!("$ {line}\n{said}");
    ensure!(parts.iter().all(|part| said.contains(part)), "`{line}` has not said {parts:?}:\n{said}");
    Ok(said)
}
