//! Lists of clients and bans hold for the ports that Docker itself publishes.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{ExternalNetwork, Lab, Machine, Netns, Node, System, Topology, eventually};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

/// The clients of [`ExternalNetwork`].
const CLIENT: &str = "192.0.2.2";
const CLIENT6: &str = "2001:db8:1::2";

struct Stage<'a> {
    manager: &'a Machine,
    worker: &'a Machine,
    /// The worker's node.
    node: &'a Node,
    client: &'a Netns,
}

#[test]
fn the_ports_of_docker_serve_only_allowed_clients() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let mut machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [manager, worker] = &machines;
        manager.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        let stage = Stage { manager, worker, node: &lab.all_nodes()[1], client: external.client() };
        stage.run("open", "-p 8000:80 -l overlay.service=open")?;
        stage.expect(8000, [true, true])?;
        ensure!(!worker.run("nft list tables")?.contains("overlay_docker"));
        stage.lists_of_clients(lab)?;
        stage.other_networks()?;
        stage.bans()?;
        stage.slips()?;
        without_a_list(&mut machines, external.client())
    });
}

/// The worker boots as a new node does: without a list of bans, which only the manager can give it.
fn without_a_list([manager, worker]: &mut [Machine; 2], client: &Netns) -> Result<()> {
    let target = SocketAddr::new(worker.address().parse()?, 8004);
    manager.run(&format!("echo {CLIENT6} | overlayctl ban import one -"))?;
    eventually("the worker has the list", TIMEOUT, || worker.run("ls /var/lib/overlay/ban-list-*-one"))?;
    manager.run("systemctl stop overlayd")?;
    worker.run("systemctl stop overlayd; rm /var/lib/overlay/ban-list-*; sync")?;
    worker.switch_off();
    worker.switch_on()?;
    eventually("the container runs again", TIMEOUT * 6, || worker.run("curl -sSf http://127.0.0.1:8004"))?;
    ensure!(is_closed(client, Protocol::Tcp, target)?);
    manager.run("systemctl start overlayd")?;
    eventually("the port opens with the list", TIMEOUT * 6, || {
        ensure!(!is_closed(client, Protocol::Tcp, target)?);
        Ok(())
    })
}

impl Stage<'_> {
    fn run(&self, name: &str, options: &str) -> Result<String> {
        self.worker
            .run(&format!("docker run -d --restart always --name {name} --network mynet {options} nginx"))
    }

    /// Waits until the client is served or not, by IPv4 and by IPv6. Docker's proxy serves the latter.
    fn expect(&self, port: u16, served: [bool; 2]) -> Result<()> {
        for (ipv6, is_served) in [false, true].into_iter().zip(served) {
            self.expect_of(self.client, self.node.address(ipv6), port, is_served)?;
        }
        Ok(())
    }

    fn expect_of(&self, client: &Netns, host: IpAddr, port: u16, is_served: bool) -> Result<()> {
        let target = SocketAddr::new(host, port);
        eventually(&format!("{client} is served at {target}: {is_served}"), TIMEOUT, || {
            ensure!(is_closed(client, Protocol::Tcp, target)? != is_served);
            Ok(())
        })
    }

    fn lists_of_clients(&self, lab: &Lab) -> Result<()> {
        let (address, neighbour) = (self.node.address(false), self.manager.address());
        let ports = format!("-p 8001:80 -p {address}:8002:80 -p 80 -p 8001:53/udp -p 127.0.0.1:8003:80");
        self.worker.run("systemd-run --unit rules sh -c 'exec stdbuf -oL nft monitor rules >/run/rules'")?;
        self.run("closed", &format!("{ports} -l overlay.allow-from={neighbour}"))?;
        // The rule is there before the port opens.
        ensure!(self.worker.run("nft list table inet overlay_docker")?.contains("8001"));
        let chosen =
            self.worker.run("docker port closed 80 | grep -o '[0-9]\\{5\\}$' | head -1")?.trim().parse()?;
        for port in [8001, 8002, chosen] {
            self.expect_of(self.manager.netns(), address, port, true)?;
            self.expect(port, [false, false])?;
        }
        eventually("all ports that Docker may choose were guarded, and are no longer", TIMEOUT, || {
            self.worker.run("grep 'overlay_docker .* ct state new' /run/rules")?;
            ensure!(!self.worker.run("nft list table inet overlay_docker")?.contains("ct state new"));
            Ok(())
        })?;
        self.worker.run("systemctl stop rules")?;
        let trace = self.worker.run(&format!("! overlayctl trace {CLIENT} :8001 2>&1"))?;
        ensure!(trace.contains("Docker publishes 8001/tcp for closed, and admits"), "{trace}");
        self.expect_of(self.worker.netns(), [127, 0, 0, 1].into(), 8003, true)?;
        self.expect_of(&self.worker.container(lab, "open")?, address, 8001, false)?;
        self.expect(8000, [true, true])?;

        let server = self
            .worker
            .container(lab, "closed")?
            .run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 53))?))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        for (client, text) in [(self.client, "stranger"), (self.manager.netns(), "neighbour")] {
            client.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(text.as_bytes(), (address, 8001))?))?;
        }
        let mut datagram = [0; 20];
        let length = server.recv(&mut datagram)?;
        ensure!(&datagram[..length] == b"neighbour");

        self.worker.run("nft delete table inet overlay_docker")?;
        self.expect(8001, [false, false])?;
        self.worker.run("systemctl restart docker")?;
        self.expect_of(self.manager.netns(), address, 8001, true)?;
        ensure!(is_closed(self.client, Protocol::Tcp, (address, 8001).into())?);

        self.manager.run(&format!("overlayctl service update open --allow-from {CLIENT6}"))?;
        self.expect(8000, [false, true])?;
        self.manager.run("overlayctl service update open --allow-from any")?;
        self.expect(8000, [true, true])
    }

    fn other_networks(&self) -> Result<()> {
        let (address, neighbour) = (self.node.address(false), self.manager.address());
        let list = format!("-l overlay.allow-from={neighbour}");
        self.worker.run(&format!("docker run -d --name outside -p 8010:80 {list} nginx"))?;
        self.worker.run("docker run -d --name slip -p 8011:80 -l overlay.allow-from= nginx")?;
        self.run("left", &format!("-p 8012:80 {list}"))?;
        self.worker.run("docker network connect bridge left; docker network disconnect mynet left")?;
        for (port, has_list) in [(8010, true), (8011, false), (8012, true)] {
            self.expect_of(self.worker.netns(), [127, 0, 0, 1].into(), port, true)?;
            self.expect_of(self.manager.netns(), address, port, has_list)?;
            self.expect(port, [false, false])?;
        }

        // A new agent does not wait for Docker's word.
        self.worker.run("systemctl kill --kill-whom=main -s STOP docker; systemctl stop overlayd")?;
        self.worker.run("nft delete table inet overlay_docker; systemctl start overlayd")?;
        self.expect(8010, [false, false])?;
        self.worker.run("systemctl kill --kill-whom=main -s CONT docker")?;
        self.worker.wait_ready()?;

        self.worker.run("docker rm --force outside slip left; docker run -d -p 8010:80 nginx")?;
        self.expect(8010, [true, true])
    }

    fn bans(&self) -> Result<()> {
        self.run("plain", "-p 8004:80")?;
        self.worker.run(&format!("overlayctl ban add {CLIENT}"))?;
        self.expect(8000, [false, true])?;
        self.expect(8004, [true, true])?;
        self.worker.run(&format!("overlayctl ban rm {CLIENT}"))?;
        self.expect(8000, [true, true])?;

        let many = "for n in $(seq 0 49999); do echo 100.$((64 + n / 30000)).$((n % 30000 / 120)).$((n % 120 * 2)); done";
        self.manager.run(&format!("{{ {many}; echo {CLIENT6}; }} | overlayctl ban import many -"))?;
        self.expect(8004, [true, false])?;
        self.manager.run("overlayctl ban add 192.0.2.0/25")?;
        self.expect(8004, [false, false])?;
        self.manager.run("overlayctl ban rm many; overlayctl ban rm 192.0.2.0/25")?;
        self.expect(8004, [true, true])?;

        self.manager.run(&format!("overlayctl ban add {CLIENT} --for 20s"))?;
        self.expect(8004, [false, true])?;
        self.worker.run("systemctl stop overlayd")?;
        eventually("the ban ends without the agent", TIMEOUT + Duration::from_secs(20), || {
            ensure!(!is_closed(self.client, Protocol::Tcp, (self.node.address(false), 8004).into())?);
            Ok(())
        })?;
        self.expect(8001, [false, false])?;
        self.worker.run("systemctl start overlayd")?;
        self.worker.wait_ready()?;
        self.worker.run("docker rm --force closed")?;
        eventually("the table goes with the last restriction", TIMEOUT, || {
            ensure!(!self.worker.run("nft list tables")?.contains("overlay_docker"));
            Ok(())
        })
    }

    fn slips(&self) -> Result<()> {
        let bind = "-o com.docker.network.bridge.host_binding_ipv4=127.0.0.1";
        for (line, cause) in [
            (
                "docker run --rm --network mynet -p 8005:80 -l overlay.allow-form=192.0.2.9 busybox true",
                "has no label",
            ),
            ("docker run --rm --network mynet -p 8005:80 -l overlay.allow-from= busybox true", "is empty"),
            (&format!("docker network create -d overlayd {bind} bound"), "overlayctl network create"),
            (&format!("overlayctl network create {bind} bound"), "unknown network option"),
        ] {
            let output = self.worker.run(&format!("! {line} 2>&1"))?;
            ensure!(output.contains(cause) && output.contains("hint:"), "{line}: {output}");
        }
        Ok(())
    }
}
