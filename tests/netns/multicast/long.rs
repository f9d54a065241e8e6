//! Real programs in three containers: on one bridge, and on three hosts. Both must pass the same checks.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{EchoServer, Lab, Netns, Topology, eventually};

use super::shared::{FLAGS, IPS, comes_to_answer};
use super::{GROUPS, comes_to_reach, join, join_all, receive, send, start};
use crate::steps::{Running, TIMEOUT};

/// A container with the interface `eth0`.
struct Container {
    netns: Netns,
    /// The start of the names of its files.
    files: PathBuf,
}

impl Container {
    /// Runs a script with a `/run` of its own. `$0` is a file with `config`.
    fn start(&self, config: &str, script: &str) -> Result<Running> {
        fs::write(self.files.with_extension("conf"), config)?;
        let (log, mut command) = (File::create(self.files.with_extension("log"))?, Command::new("unshare"));
        command.args([
            "--mount",
            "--pid",
            "--kill-child",
            "sh",
            "-ec",
            &format!("mount -t tmpfs none /run; {script}"),
        ]);
        self.netns
            .start(command.arg(self.files.with_extension("conf")).stdout(log.try_clone()?).stderr(log))
            .map(Running)
    }

    fn comes_to_print(&self, what: &str, is_there: impl Fn(&str) -> bool) -> Result<()> {
        eventually(&format!("{} prints {what}", self.netns), 2 * TIMEOUT, || {
            let log = fs::read_to_string(self.files.with_extension("log"))?;
            ensure!(is_there(&log), "{log}");
            Ok(())
        })
    }
}

fn on_a_bridge_and_across_hosts(test: fn(&[Container; 3]) -> Result<()>) {
    let container = |lab: &Lab, netns: Netns| Container { files: lab.folder().join(netns.name()), netns };
    Lab::run(Topology::of(3), |lab| {
        let switch = lab.namespace("bridge")?;
        switch.ip("link add br0 up type bridge")?;
        let bridged = [1, 2, 3].map(|n| {
            let netns = lab.namespace(&format!("bridged{n}")).unwrap();
            switch
                .ip(&format!("link add port{n} master br0 up type veth peer name eth0 netns {netns}"))
                .unwrap();
            let addresses =
                format!("address add 10.77.0.1{n}/24 dev eth0\naddress add fd77::1{n}/64 dev eth0 nodad");
            netns
                .ip_batch(&format!(
                    "link set lo up\nlink set eth0 up\n{addresses}\nroute add default via 10.77.0.1\n"
                ))
                .unwrap();
            container(lab, netns)
        });
        test(&bridged).map_err(|error| error.context("on the bridge"))?;

        let ([], nodes) = (start(lab, &FLAGS, [])?, lab.nodes::<3>());
        nodes[0].ctl(&["service", "create", "lb", "--network", "blue"])?;
        let flags = ["--service", "lb", "--ifname", "eth0"];
        test(&nodes.map(|node| container(lab, lab.attach(node, "blue", node.name(), &flags).unwrap().netns)))
    });
}

#[test]
fn avahi_finds_its_namesakes_in_both_families() {
    on_a_bridge_and_across_hosts(|containers| {
        for (family, other) in [("ipv4", "ipv6"), ("ipv6", "ipv4")] {
            let config =
                format!("[server]\nhost-name=same\nuse-{family}=yes\nuse-{other}=no\nenable-dbus=no\n");
            let mut daemons = Vec::new();
            for (container, name) in containers.iter().zip(["same.local", "same-2.local", "same-3.local"]) {
                daemons.push(container.start(
                    &config,
                    "exec /usr/sbin/avahi-daemon --no-drop-root --no-chroot --no-rlimits -f \"$0\"",
                )?);
                container.comes_to_print(name, |log| log.contains(&format!("Host name is {name}")))?;
            }
        }
        Ok(())
    });
}

#[test]
fn cyclone_dds_discovers_its_subscribers_and_delivers_to_them() {
    on_a_bridge_and_across_hosts(|[publisher, subscribers @ ..]| {
        let _subscribers = subscribers
            .iter()
            .map(|it| it.start("", "exec stdbuf -oL /usr/bin/ddsperf sub"))
            .collect::<Result<Vec<_>>>()?;
        let _publisher = publisher.start("", "exec /usr/bin/ddsperf pub 100Hz size 4000")?;
        let has_samples = |line: &str| line.contains("size 4000 total") && line.contains(" lost 0 delta");
        subscribers.iter().try_for_each(|it| {
            it.comes_to_print("samples", |log| log.lines().filter(|line| has_samples(line)).count() >= 3)
        })
    });
}

#[test]
fn iperf_sends_a_stream_to_two_receivers_in_both_families() {
    on_a_bridge_and_across_hosts(|[client, servers @ ..]| {
        for (group, probe) in [("239.1.2.3", GROUPS[0]), ("ff05::1:3 -V", GROUPS[1])] {
            let script = format!("exec /usr/bin/iperf -s -u -w 1M -B {group}");
            let _servers = servers.iter().map(|it| it.start("", &script)).collect::<Result<Vec<_>>>()?;
            servers.iter().try_for_each(|it| {
                it.comes_to_print("that it listens", |log| log.contains("UDP buffer size"))
            })?;
            comes_to_reach(
                &client.netns,
                probe,
                &servers.iter().map(|it| join(&it.netns, probe)).collect::<Result<Vec<_>>>()?,
            )?;
            let _client =
                client.start("", &format!("exec /usr/bin/iperf -u -T 4 -t 2 -b 5M -l 1200 -c {group}"))?;
            servers.iter().try_for_each(|it| {
                it.comes_to_print("no loss", |log| log.contains("(0%)") && !log.contains("out-of-order"))
            })?;
        }
        Ok(())
    });
}

#[test]
fn keepalived_moves_its_addresses_of_both_families_and_takes_them_back() {
    on_a_bridge_and_across_hosts(|[first, second, client]| {
        let start = |container: &Container, priority: u8| {
            let instance = |(id, ip): (u8, &str)| {
                format!(
                    "vrrp_instance a{id} {{\ninterface eth0\nversion 3\nadvert_int 0.3\nvirtual_router_id {id}\npriority {priority}\nvirtual_ipaddress {{\n{ip}\n}}\n}}\n"
                )
            };
            let config = String::from_iter((1..).zip(IPS).map(instance));
            container.start(
                &config,
                "exec /usr/sbin/keepalived --dont-fork --log-console --vrrp --use-file \"$0\"",
            )
        };
        let is_backup = || {
            eventually("the second is a backup", TIMEOUT, || {
                let addresses = second.netns.ip("address")?;
                ensure!(IPS.iter().all(|ip| !addresses.contains(ip)), "{addresses}");
                Ok(())
            })
        };
        let _servers =
            [EchoServer::start(&first.netns, "first", 80)?, EchoServer::start(&second.netns, "second", 80)?];
        let _second = start(second, 100)?;
        comes_to_answer(&client.netns, "second")?;
        let master = start(first, 200)?;
        comes_to_answer(&client.netns, "first").and_then(|()| is_backup())?;
        drop(master);
        comes_to_answer(&client.netns, "second")?;
        let _first = start(first, 200)?;
        comes_to_answer(&client.netns, "first").and_then(|()| is_backup())
    });
}

/// Prints the time from a join to the first packet from another node.
#[test]
fn the_time_of_a_join() {
    Lab::run(Topology::of(3), |lab| {
        let ([sender, receiver], mut times) = (start(lab, &["--multicast"], [1, 2])?, Vec::new());
        comes_to_reach(&sender.netns, GROUPS[0], &join_all(&[&receiver], GROUPS[0])?)?;
        for number in 0..20 {
            let (target, joined) = (format!("239.2.0.{number}:4000"), Instant::now());
            let socket = join(&receiver.netns, &target)?;
            while send(&sender.netns, &target, [vec![1]])
                .and_then(|()| receive(&socket, &[1], Duration::from_millis(2)))?
                .is_empty()
            {
                ensure!(joined.elapsed() < TIMEOUT, "{target} never arrives");
            }
            times.push(joined.elapsed());
        }
        times.sort();
        println!(
            "one join after the other holds after {:.0?}, and after {:.0?} at worst",
            times[10], times[19]
        );
        Ok(())
    });
}
