//! A network of the cluster is the way out of Docker's containers, as a bridge would be.

use std::net::{Ipv6Addr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, Netns, System, Topology, eventually};

use super::quick_start::{PAGE, wait_for_network};
use crate::steps::TIMEOUT;

#[test]
fn containers_answer_and_connect_through_the_cluster_network() {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [n1, n2] = &machines;
        n1.run("overlayctl network create mynet --subnet 10.7.0.0/16 --subnet fd07::/64")?;
        wait_for_network(&machines, "mynet")?;
        n2.run("docker network create --subnet 172.30.0.0/16 a_bridge")?;
        for (port, options) in [(9001, ""), (9002, "-p 8002:80 -p 8002:54/udp"), (9003, "--network a_bridge")]
        {
            let name = format!("web{port}");
            n2.run(&format!(
                "docker run -d --name {name} --network mynet {options} --label overlay.publish={port}:80,{port}:53/udp nginx"
            ))?;
            let container = n2.container(lab, &name)?;
            let [published, by_docker] =
                [53, 54].map(|port| container.run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port))?)));
            let published = published?;
            for host in [n1, n2] {
                eventually("the UDP server answers", TIMEOUT, || {
                    ask(external.client(), host, port, &published)
                })?;
            }
            if port == 9002 {
                ask(external.client(), n2, 8002, &by_docker?)?;
                ensure!(n1.run(&format!("curl -sf -m 5 http://{}:8002/", n2.address()))? == PAGE);
                ensure!(n2.run("docker port web9002 80/tcp")?.contains(":8002"));
            }
        }
        for name in ["web9001", "web9002"] {
            let page = n2.run(&format!("docker exec {name} wget -qO- -T 5 http://{}:9001/", n2.address()))?;
            ensure!(page == PAGE, "{page}");
        }
        ensure!(n2.run("docker exec web9001 ls /sys/class/net")? == "lo\novl0\n");
        let stats = n2.run("docker stats --no-stream --format '{{.NetIO}}' web9001")?;
        ensure!(!stats.split_whitespace().any(|amount| amount == "0B"), "{stats}");

        ensure!(
            !n2.run("docker exec web9001 ip rule")?.contains("from 10.7."),
            "one interface needs no rules"
        );
        eventually("the standby knows the container", TIMEOUT, || {
            n2.run("journalctl -u overlayd | grep 'a standby for DNS has the names'")
        })?;
        // Docker gives the default route to the first network that has both address families.
        n2.run("docker network create --ipv6 --subnet 172.31.0.0/16 --subnet fd31::/64 both")?;
        n2.run("systemctl stop overlayd; docker network connect both web9001")?;
        eventually("replies keep their way without the agent", TIMEOUT, || {
            n2.run("docker exec web9001 ip route get 198.51.100.1 | grep 'via 172.31.0.1'")?;
            external.client().run(|| {
                Ok(TcpStream::connect_timeout(&format!("{}:9001", n1.address()).parse()?, TIMEOUT / 5)?)
            })
        })?;

        n2.run("systemctl restart overlayd; docker restart --time 0 web9002")?;
        let route = n2.run("docker exec web9002 ip route get 198.51.100.1")?;
        ensure!(route.contains("dev ovl0"), "after a restart: {route}");
        Ok(())
    });
}

#[test]
fn docker_chooses_the_default_route_as_among_bridges() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [host] = &machines;
        host.run("for n in 1 2; do overlayctl network create net$n --subnet 10.$n.0.0/16; done")?;
        host.run(
            "overlayctl network create net0 --internal; docker network create --subnet 10.3.0.0/16 net3",
        )?;
        ["net0", "net1", "net2"].iter().try_for_each(|name| wait_for_network(&machines, name))?;
        let expect = |line: &str, gateway: &str| {
            let route = host.run(&format!("{line} ip route get 198.51.100.1"))?;
            ensure!(route.contains(&format!("via {gateway} ")), "{line}: {route}");
            Ok(())
        };
        for (options, gateway) in [
            ("--network net0 --network net2 --network net1", "10.1.0.1"),
            ("--network net1 --network name=net2,gw-priority=1", "10.2.0.1"),
            ("--network net1 --network name=net3,gw-priority=1", "10.3.0.1"),
            ("-P --expose 80 --network net0 --network net2 --network net1", "10.1.0.1"),
            ("-p 8080:80 --network net1 --network name=net2,gw-priority=1", "10.2.0.1"),
            ("-p 8080:80 --network net1 --network name=net3,gw-priority=1", "10.3.0.1"),
        ] {
            expect(&format!("docker run --rm {options} busybox"), gateway)?;
        }
        host.run("docker run -d --name app --network net1 nginx; docker network connect net2 app")?;
        host.run("docker network disconnect net1 app; docker stats --no-stream app")?;
        expect("docker exec app", "10.2.0.1")?;
        host.run("docker network connect net1 app")?;
        expect("docker exec app", "10.1.0.1")?;
        ensure!(host.run("docker exec app ls /sys/class/net")? == "lo\novl0\novl1\n");
        host.run("docker rm -f app; overlayctl status --wait")?;
        eventually("no interface is left", TIMEOUT, || host.run("! ip link show type veth | grep ovl"))
            .map(drop)
    });
}

/// Sends a datagram to a port of a host, and lets `server` answer it. The server is bound to no address.
fn ask(client: &Netns, host: &Machine, port: u16, server: &UdpSocket) -> Result<()> {
    let socket = client.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    socket.connect((host.address(), port))?;
    for socket in [&socket, server] {
        socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    }
    socket.send(b"question")?;
    let mut buffer = [0; 16];
    let (_, from) = server.recv_from(&mut buffer)?;
    server.send_to(b"answer", from)?;
    ensure!(socket.recv(&mut buffer)? == b"answer".len());
    Ok(())
}
