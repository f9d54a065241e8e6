//! A container has no routing rules while it has one interface. When a second one takes its default route, its replies keep their way.

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::socket::retry_on_eintr;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Netns, Node, Topology, eventually};

use crate::services::mesh::{TARGET_PORT, cluster_with_client};
use crate::steps::TIMEOUT;

const UDP_PORT: u16 = 53;
const PARTNER_PORT: u16 = 443;

/// A container with a published port, and with open connections from and to the outside.
struct Container<'a> {
    netns: Netns,
    external: &'a ExternalNetwork,
    published: [SocketAddr; 2],
    /// It is bound to no address, so only its port tells the way of its replies.
    udp_server: UdpSocket,
    open: Vec<Conversation>,
    _server: EchoServer,
}

impl<'a> Container<'a> {
    fn start(lab: &Lab, node: &Node, external: &'a ExternalNetwork, port: u16) -> Result<Self> {
        let name = format!("web{port}");
        let netns = lab.namespace(&name)?;
        let server = EchoServer::start(&netns, &name, TARGET_PORT)?;
        let udp_server = netns.run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, UDP_PORT))?))?;
        udp_server.set_read_timeout(Some(TIMEOUT / 10))?;
        let publish = format!("--publish={port}:{TARGET_PORT} --publish={port}:{UDP_PORT}/udp");
        let create = format!("service create {name} --network blue --health none {publish}");
        node.ctl(&Vec::from_iter(create.split(' ')))?;
        node.attach(&netns, "blue", &name, &["--service", &name])?;
        let published = [false, true].map(|ipv6| SocketAddr::new(node.address(ipv6), port));
        let mut this = Self { netns, external, published, udp_server, open: Vec::new(), _server: server };
        this.works()?;
        for target in published {
            let partner = SocketAddr::new(external.address(target.is_ipv6()), PARTNER_PORT);
            for (from, to) in [(external.client(), target), (&this.netns, partner)] {
                let open = || from.run(|| Conversation::open(Protocol::Tcp, to, TIMEOUT));
                this.open.push(eventually("a connection opens", TIMEOUT, open)?);
            }
        }
        this.has_no_rules().map(|()| this)
    }

    fn has_no_rules(&self) -> Result<()> {
        let rules = self.netns.ip("-4 rule")? + &self.netns.ip("-6 rule")?;
        ensure!(rules.lines().all(|rule| rule.contains("from all lookup")), "{rules}");
        Ok(())
    }

    /// Does what Docker does when it connects a bridge that is to be the way out. This one leads nowhere.
    fn connect_bridge(&self, node: &Node) -> Result<()> {
        let port = self.published[0].port();
        node.netns()
            .ip(&format!("link add veth{port} up type veth peer name bridged netns {}", self.netns))?;
        self.netns.ip_batch(
            "address add 172.17.0.2/16 dev bridged\naddress add fd17::2/64 dev bridged nodad\nlink set bridged up\n\
             route add default via 172.17.0.1\nroute add default via fd17::1\n",
        )
    }

    fn works(&mut self) -> Result<()> {
        for target in self.published {
            let client = self.external.client();
            eventually(&format!("{target} answers new clients"), TIMEOUT, || {
                client.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT / 10))?.ask(b"new")?;
                let socket = client.run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
                socket.connect(target)?;
                socket.set_read_timeout(Some(TIMEOUT / 10))?;
                socket.send(b"?")?;
                let server = &self.udp_server;
                server.send_to(b"!", retry_on_eintr(server, || server.recv_from(&mut [0]))?.1)?;
                Ok(retry_on_eintr(&socket, || socket.recv(&mut [0]))?)
            })?;
        }
        self.open.iter_mut().try_for_each(|conversation| conversation.exchange(b"open").map(drop))
    }
}

#[test]
fn rules_come_with_the_second_interface_whoever_adds_it_and_also_while_the_agent_is_away() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], external) = (lab.nodes(), cluster_with_client(lab)?);
        node.ctl(&["network", "create", "green", "--subnet=10.78.0.0/24", "--subnet=fd78::/64"])?;
        let _partner = EchoServer::start(external.client(), "partner", PARTNER_PORT)?;
        let start = |port| Container::start(lab, node, &external, port);
        let (mut bridged, mut double) = (start(8001)?, start(8002)?);
        let (mut without_agent, mut without_standby, mut single) = (start(8003)?, start(8004)?, start(8005)?);

        bridged.connect_bridge(node)?;
        bridged.works()?;
        bridged.netns.ip("link delete bridged")?;
        bridged.works()?;

        // A VPN that came first keeps all packets, until it ends.
        double.netns.ip_batch(
            "tuntap add wg0 mode tun\nlink set wg0 up\nroute add default dev wg0 table 51820\n\
             rule add not fwmark 51820 table 51820\nrule add table main suppress_prefixlength 0\n",
        )?;
        node.attach(&double.netns, "green", "double", &["--ifname", "eth1"])?;
        eventually("both interfaces have rules for IPv6, which the VPN does not carry", TIMEOUT, || {
            let rules = double.netns.ip("-6 rule")?;
            ensure!(rules.contains("from fd77:") && rules.contains("from fd78:"), "{rules}");
            Ok(())
        })?;
        let rules = double.netns.ip("-4 rule")?;
        ensure!(rules.lines().all(|rule| rule.contains("from all ")), "they lead past the VPN: {rules}");
        double.netns.ip_batch("route add default via 10.78.0.1\nroute add default via fd78::1\n")?;
        double.netns.ip("rule delete table 51820")?;
        double.works()?;
        node.ctl(&["endpoint", "detach", "green/double"])?;
        double.works()?;

        eventually("the standby knows the containers", READY_TIMEOUT, || {
            ensure!(node.log().contains("a standby for DNS has the names"));
            Ok(())
        })?;
        node.stop()?;
        without_agent.connect_bridge(node)?;
        without_agent.works()?;

        node.kill_standby()?;
        without_standby.connect_bridge(node)?;
        node.start().and_then(|()| node.wait_ready(READY_TIMEOUT))?;
        without_standby.works()?;

        single.works().and_then(|()| single.has_no_rules())
    });
}
