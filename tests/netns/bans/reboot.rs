//! Debian's fail2ban with its database, on a worker that systemd reboots.

use std::net::SocketAddr;

use anyhow::ensure;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, binaries, eventually};

use super::WEB;
use crate::runtimes::quick_start::{QuickStart, wait_for_network, write};
use crate::steps::TIMEOUT;

/// A backend that does not come back after a reboot.
const BACKEND: &str = "ip netns add web
    overlayctl endpoint attach --netns web --network blue --name web-$(hostname) --service web
    systemd-run ip netns exec web busybox httpd -f -p 80";

#[test]
fn the_bans_of_fail2ban_hold_while_its_host_reboots() {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let mut machines: [_; 2] = Machine::boot_all(lab, System::Bookworm)?;
        let programs = binaries::overlayd()?.with_file_name("");
        machines.iter().try_for_each(|machine| machine.install_programs(&programs, ""))?;
        Machine::form_cluster(&machines.each_ref())?;
        machines[0].run(&format!(
            "overlayctl network create blue --subnet 10.72.0.0/16 --subnet fd72::/64; overlayctl service create web --network blue --publish {WEB}:80 --health none"
        ))?;
        wait_for_network(&machines, "blue")?;
        let [n1, n2] = &mut machines;
        n1.run(BACKEND).and(n2.run(BACKEND))?;
        // Whether the manager drops the client's IPv4 and IPv6 address.
        let expect = |expected: [bool; 2]| {
            eventually(&format!("the bans are {expected:?}"), 6 * TIMEOUT, || {
                for (ipv6, is_banned) in [false, true].into_iter().zip(expected) {
                    let port = SocketAddr::new(lab.all_nodes()[0].address(ipv6), WEB);
                    let is_listed =
                        n1.run("overlayctl ban ls -q")?.contains(&external.address(ipv6).to_string());
                    ensure!(
                        is_listed == is_banned
                            && is_closed(external.client(), Protocol::Tcp, port)? == is_banned
                    );
                }
                Ok(())
            })
        };
        expect([false; 2])?;

        n2.run("mkdir -p /usr/share/overlay/fail2ban; systemctl unmask fail2ban; touch /var/log/named.log /var/log/all.log")?;
        n2.copy(
            &binaries::workspace().join("packaging/fail2ban/overlay.conf"),
            "/usr/share/overlay/fail2ban/overlay.conf",
        )?;
        n2.run(QuickStart::read("docs/how-to/ban.md", "## Use fail2ban")?.blocks("sh")[0])?;
        let jail = |name, action| {
            format!(
                "[{name}]\nenabled = true\nfilter =\nfailregex = <HOST> fails\nlogpath = /var/log/{name}.log\nbackend = polling\n\
                 usedns = no\nmaxretry = 1\nbantime = 1h\naction = {action}\n"
            )
        };
        write(
            n2,
            "/etc/fail2ban/jail.d/web.conf",
            &(jail("named", "overlay[service=web]") + &jail("all", "overlay")),
        )?;
        n2.run("systemctl enable --now fail2ban")?;
        let offend = |n2: &Machine, jail: &str, ipv6| {
            n2.run(&format!(
                "echo \"$(date '+%F %T') {} fails\" >>/var/log/{jail}.log",
                external.address(ipv6)
            ))
        };
        offend(n2, "named", false).and(offend(n2, "all", true))?;
        expect([true; 2])?;

        n2.shut_down_for_reboot()?;
        expect([true; 2])?;
        n2.switch_on()?;
        eventually("fail2ban has restored both bans", 6 * TIMEOUT, || {
            n2.run("[ $(grep -c 'Restore Ban' /var/log/fail2ban.log) = 2 ]")
        })?;
        expect([true; 2])?;
        eventually("fail2ban ends the ban that it could not renew", 6 * TIMEOUT, || {
            n2.run("fail2ban-client set all unbanip 2001:db8:1::2")
        })?;
        expect([true, false])?;

        // This ban comes back from the database alone, before any backend.
        n2.run("systemctl stop fail2ban")?;
        expect([false; 2])?;
        n2.shut_down_for_reboot()?;
        n2.switch_on()?;
        expect([true, false])
    });
}
