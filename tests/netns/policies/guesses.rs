//! A verdict that rests on a guess is no permission.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_api::NodeStatus;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::{
    ExternalNetwork, Lab, Netns, Node, Topology, World, eventually, is_unanswered, socket,
};

use super::{Container, are_closed, are_open, become_open, create_service, policy, to};
use crate::steps::{TIMEOUT, create_network, wait_for_node_status};

/// UDP streams in which both ends keep sending, from sockets without a fixed peer.
#[derive(Default)]
struct Streams {
    servers: Vec<(UdpSocket, BTreeSet<SocketAddr>)>,
    clients: Vec<(String, UdpSocket, SocketAddr)>,
}

impl Streams {
    fn bind(netns: &Netns, port: u16) -> Result<UdpSocket> {
        let socket = netns.run(|| socket::bind_udp((Ipv6Addr::UNSPECIFIED, port)))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    fn serve(&mut self, netns: &Netns, port: u16) -> Result<()> {
        self.servers.push((Self::bind(netns, port)?, BTreeSet::new()));
        Ok(())
    }

    fn join(
        &mut self,
        name: &str,
        netns: &Netns,
        servers: impl IntoIterator<Item = IpAddr>,
        port: u16,
    ) -> Result<()> {
        for server in servers {
            let server = SocketAddr::new(server, port);
            self.clients.push((format!("{name} to {server}"), Self::bind(netns, 0)?, server));
        }
        Ok(())
    }

    /// Runs all streams for a while, and the servers speak first. Returns the clients that were heard, and those that were answered.
    fn run(&mut self, time: Duration) -> [BTreeSet<String>; 2] {
        let (mut heard, mut answered, mut buffer) = (BTreeSet::new(), BTreeSet::new(), [0; 100]);
        let all = self.servers.iter().map(|it| &it.0).chain(self.clients.iter().map(|it| &it.1));
        all.for_each(|socket| while socket.recv(&mut buffer).is_ok() {});
        let start = Instant::now();
        while start.elapsed() < time {
            for (socket, known) in &self.servers {
                known.iter().for_each(|client| drop(socket.send_to(b"news", client)));
            }
            std::thread::sleep(Duration::from_millis(20));
            for (name, socket, server) in &self.clients {
                drop(socket.send_to(name.as_bytes(), server));
                while socket.recv(&mut buffer).is_ok() {
                    answered.insert(name.clone());
                }
            }
            for (socket, known) in &mut self.servers {
                while let Ok((length, client)) = socket.recv_from(&mut buffer) {
                    heard.insert(String::from_utf8_lossy(&buffer[..length]).into_owned());
                    known.insert(client);
                }
            }
        }
        [heard, answered]
    }

    /// Checks that the streams of these clients flow both ways, and that no datagram of another one arrives.
    fn flow_for(&mut self, time: Duration, names: &[&str]) -> Result<()> {
        let all = self.clients.iter().map(|it| it.0.clone());
        let expected = BTreeSet::from_iter(all.filter(|it| names.iter().any(|name| it.starts_with(name))));
        for passed in self.run(time) {
            ensure!(
                passed == expected,
                "too many: {:#?}, too few: {:#?}",
                &passed - &expected,
                &expected - &passed
            );
        }
        Ok(())
    }
}

const MOMENT: Duration = Duration::from_millis(700);

#[test]
fn a_first_policy_ends_the_udp_streams_that_it_forbids_although_both_ends_keep_sending() {
    Lab::run(Topology::of(2).config("[idle]\nudp = 3\nudp_stream = 3"), |lab| {
        let ([n1, n2], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips =
            create_service(n1, "game", &["--publish", "7777:7777/udp", "--publish", "9999:51820/udp"])?;
        let game = Container::start(lab, n1, "game", &["--service", "game"])?;
        let (player, list) =
            (Container::start(lab, n2, "player", &[])?, Container::start(lab, n2, "list", &[])?);
        let outside = [external.address(false), external.address(true)];
        let mut streams = Streams::default();
        for (port, published) in [(7777, 7777), (51820, 9999)] {
            streams.serve(&game.netns, port)?;
            streams.join("player", &player.netns, game.addresses().into_iter().chain(vips.clone()), port)?;
            streams.join("visitor", external.client(), [n1.address(false), n2.address(true)], published)?;
        }
        streams.serve(&list.netns, 3478)?;
        streams.serve(external.client(), 40_000)?;
        streams.join("own", &game.netns, list.addresses(), 3478)?;
        streams.join("own", &game.netns, outside, 40_000)?;
        streams.join("list", &list.netns, outside, 40_000)?;
        eventually("all streams flow", 2 * TIMEOUT, || streams.flow_for(MOMENT, &[""]))?;

        policy(n1, "create | game | --for | service=game | --in | none")?;
        streams.flow_for(MOMENT, &["own", "list"])?;
        policy(n1, "create | list | --for | tag.role=list | --out | none")?;
        // That is longer than a stream may pause.
        streams.flow_for(Duration::from_secs(5), &["own"])?;

        policy(n1, "update | game | --in-add | tag.role=player | --out-add | tag.role=list")?;
        streams.clients.retain(|(name, _, server)| !name.starts_with("own") || server.port() == 3478);
        streams.flow_for(MOMENT, &["own", "player"])
    });
}

#[test]
fn a_client_that_was_cut_off_during_the_first_policy_is_judged_when_it_returns() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let (db, api) = (Container::start(lab, n1, "db", &[])?, Container::start(lab, n2, "api", &[])?);
        become_open(&to(&api.netns, db.addresses(), 80))?;
        let open = |port| -> Result<Vec<_>> {
            let all =
                db.addresses().into_iter().flat_map(|to| [Protocol::Tcp, Protocol::Udp].map(|it| (it, to)));
            all.map(|(protocol, to)| {
                let mut conversation =
                    api.netns.run(|| Conversation::open(protocol, (to, port).into(), TIMEOUT))?;
                conversation.ask(b"hello").map(|_| conversation)
            })
            .collect()
        };
        let (mut allowed, forbidden) = (open(80)?, open(81)?);

        lab.disconnect(n2)?;
        wait_for_node_status(n1, n2, NodeStatus::Down)?;
        eventually("n1 has forgotten the client", 3 * TIMEOUT, || {
            ensure!(!n1.endpoints()?.iter().any(|name| name.contains("api")));
            Ok(())
        })?;
        let rules = ["--in=tag.role=api port 80,80/udp", "--in=outside port 81,81/udp"];
        n1.ctl(&[&["policy", "create", "db", "--for=tag.role=db"], &rules[..]].concat())?;
        let neighbour = Container::start(lab, n1, "neighbour", &[])?;
        are_closed(&to(&neighbour.netns, db.addresses(), 80))?;
        lab.reconnect(n2)?;
        become_open(&to(&api.netns, db.addresses(), 80))?;

        allowed.iter_mut().try_for_each(|it| it.ask(b"still there?").map(drop))?;
        for conversation in forbidden {
            ensure!(is_unanswered(conversation.waiting(Duration::from_millis(300))?.ask(b"still there?"))?);
        }
        Ok(())
    });
}

/// Whether `policy check` allows a connection.
fn is_allowed(node: &Node, from: &str, to: SocketAddr) -> Result<bool> {
    let output = node.ctl_output(&["policy", "check", from, &to.to_string()])?;
    ensure!(!output.stdout.is_empty(), "{output:?}");
    Ok(output.status.success())
}

#[test]
fn only_the_hosts_own_programs_count_as_host() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], external) = (lab.nodes(), World::Docker.prepare(lab)?);
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        n1.ctl(&["network", "create", "red", "--subnet=10.78.0.0/24", "--subnet=fd78::/64"])?;
        create_service(n1, "admin", &["--publish", "8080:80", "--publish", "8080:80/udp"])?;
        let admin = Container::start(lab, n1, "admin", &["--service", "admin"])?;
        let stranger = lab.attach(n1, "red", "stranger", &[])?;
        // Docker's bridge is another way in, on which the host masquerades endpoints.
        n1.netns().ip(&format!(
            "link add veth3 master docker0 up type veth peer name bridged netns {}",
            admin.netns
        ))?;
        admin.netns.ip_batch("address add 172.17.0.3/16 dev bridged\nlink set bridged up\n")?;
        let bridged: [IpAddr; 1] = ["172.17.0.3".parse()?];
        n1.netns().output(
            std::process::Command::new("iptables").args(["-I", "FORWARD", "-o", "docker0", "-j", "ACCEPT"]),
        )?;

        let own = [n1.address(false), n1.address(true)];
        let of_host = [
            to(n1.netns(), own, 8080),
            to(n1.netns(), ["127.0.0.1".parse()?], 8080),
            to(n1.netns(), bridged, 80),
        ]
        .concat();
        let others = [
            to(&stranger.netns, own.into_iter().chain([n2.addr()]), 8080),
            to(external.client(), own, 8080),
            to(n2.netns(), own, 8080),
        ]
        .concat();
        let others = [others, to(&stranger.netns, bridged, 80)].concat();
        become_open(&[&of_host[..], &others].concat())?;

        policy(n1, "create | admin | --for | service=admin | --in | host")?;
        let port = SocketAddr::new(n1.addr(), 8080);
        for source_ip in ["preserve", "snat"] {
            n1.ctl(&["service", "update", "admin", "--source-ip", source_ip])?;
            // The nodes have that change when they have a later one.
            policy(n1, &format!("create | {source_ip} | --for | name=nobody | --in | none"))?;
            are_open(&of_host)?;
            are_closed(&others)?;
            ensure!(
                is_allowed(n1, "host", port)?
                    && !is_allowed(n1, "stranger", port)?
                    && !is_allowed(n1, "outside", port)?
            );
        }

        // A rule for an address means whoever has it.
        policy(n1, &format!("update | admin | --in-add | {}", n1.addr()))?;
        are_open(
            &[to(&stranger.netns, [n1.addr()], 8080), to(external.client(), [n1.addr()], 8080)].concat(),
        )?;
        ensure!(is_allowed(n1, "stranger", port)? && is_allowed(n1, "outside", port)?);
        Ok(())
    });
}
