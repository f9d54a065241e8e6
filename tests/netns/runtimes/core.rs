//! What people do first: the quick start in README, and containers of all runtimes in one network.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, eventually};

use super::quick_start::{AGREE, QuickStart, expect_page, wait_for_network, write};
use super::readme;
use super::release::page;
use crate::steps::TIMEOUT;

#[test]
fn the_quick_start_works_as_written() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let [servers @ .., laptop] = &Machine::boot_all::<4>(lab, System::Sid)?;
        laptop.let_log_in_on(servers)?;
        let url = page::publish(&servers[0])?;
        for server in servers {
            // The machines share a kernel that may have no WireGuard.
            server.copy(Path::new("/usr/bin/wireguard-go"), "/usr/bin/wireguard-go")?;
        }
        let logins = servers.each_ref().map(|server| ("root", server.address().to_owned()));
        let enter = |command: &str| laptop.converse(&format!("cd; {command}"), &[AGREE]);
        let start = Instant::now();
        enter(&format!("curl -fsSLO {url}/install.sh; {}", readme::install_command()?))?;
        let shown = enter(&format!("OVERLAY_MIRROR={url} {}", readme::create_command(&logins)?))?;
        ensure!(shown.contains("No faults found (3 nodes examined)."), "{shown}");
        readme::connect_containers(laptop, servers.each_ref())?;
        println!("from the release's page to containers that talk: {:.0?}", start.elapsed());
        readme::deploy_shop(laptop, enter)?;
        servers.iter().try_for_each(|server| {
            expect_page(&external, server)?;
            readme::expect_shop(&external, server)
        })
    });
}

/// Containers of Docker, Podman and containerd, and a plain network namespace, find each other by name.
#[test]
fn one_network_connects_the_containers_of_all_runtimes() {
    Lab::run(Topology::of(3), |lab| {
        let machines = Machine::cluster::<3>(lab, System::Sid)?;
        let [n1, n2, n3] = &machines;
        n1.run("overlayctl network create mynet --subnet 10.0.0.0/20")?;
        wait_for_network(&machines, "mynet")?;
        n1.run("docker run -d --name docker1 --network mynet busybox sleep infinity")?;
        n2.run("podman network create --driver overlay mynet")?;
        n2.run("podman run -d --name podman1 --cap-add NET_RAW --network mynet busybox sleep infinity")?;
        let file = QuickStart::read("docs/how-to/runtimes.md", "## CNI")?;
        n3.run("mkdir -p /etc/cni/net.d /opt/cni/bin; ln -s /usr/bin/overlayctl /opt/cni/bin/overlay-cni")?;
        write(n3, "/etc/cni/net.d/10-mynet.conflist", file.blocks("json")[0])?;
        n3.run(
            "docker save busybox >/tmp/busybox.tar
            ctr image import /tmp/busybox.tar
            echo nameserver 10.0.0.1 >/root/resolv.conf
            ctr run --detach --cni --cpu-shares 0 --mount type=bind,src=/root/resolv.conf,dst=/etc/resolv.conf,options=rbind:ro \\
                docker.io/library/busybox:latest pod1 sleep infinity
            ip netns add plain1
            overlayctl endpoint attach --network mynet --name plain1 --netns plain1",
        )?;
        let containers = [
            (n1, "docker exec docker1", "docker1"),
            (n2, "podman exec podman1", "podman1"),
            (n3, "ctr task exec --exec-id ping pod1", "default-pod1"),
            (n3, "ip netns exec plain1", "plain1"),
        ];
        for (machine, enter, from) in containers {
            for (.., to) in containers.into_iter().filter(|(.., to)| *to != from) {
                let ping = || machine.run(&format!("{enter} ping -c 1 -W 2 {to}"));
                eventually(&format!("{from} reaches {to}"), TIMEOUT, ping)?;
            }
        }
        Ok(())
    });
}
