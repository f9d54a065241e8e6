//! What becomes of open connections at each kind of move and change.
//!
//! n2 holds the address, n1 takes it over, and n3 cannot. Each has a container that leaves from the address, and a client outside uses
//! published ports there.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use overlay_abi::map;
use overlay_api::FloatingRow;
use overlay_api::model::{EndpointId, Protocol};
use overlay_core::services::lb::BackendSlot;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually};
use overlayd_kernel::bpf::DataPath;

use super::connections::{Connection, Fate, expect, expect_told, kinds};
use super::egress::LABEL;
use super::lan::IPS;
use super::{Site, front};
use crate::steps::TIMEOUT;

const ROUTED_IPS: [&str; 2] = ["203.0.113.7", "2001:db8:7::7"];
/// On a busy machine, the clients stay idle for longer than the usual timeout of UDP flows.
const CONFIG: &str = "restart_hold = 5\n[idle]\nudp = 120\n";
const DRAIN: &str = "node update n2 --availability drain";
const MOVE: &str = "address move front n1";

/// The services of the client outside: the name, the flags, and the index of the node with the first backend.
const SERVICES: [(&str, &str, usize); 4] =
    [("plain", "", 2), ("snat", "--source-ip=snat", 0), ("near", "--prefer=local", 2), ("host", "", 1)];

/// A row of the table.
#[derive(Clone, Copy)]
struct Case {
    announce: &'static str,
    /// The flag of the containers' service. Without one, they have the label.
    egress: Option<&'static str>,
    act: fn(&mut Stage<'_>) -> Result<()>,
    effect: Effect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The clients' packets still come to n2.
    None,
    Moved,
    /// The address has moved, and then n2 has been switched off.
    HolderShutDown,
    /// The address has moved because n2 is out of reach.
    HolderGone,
    /// The address has moved while the agent of the node with this index was away.
    MovedWithout(usize),
    OtherSource,
    AddressGone,
}

fn case(effect: Effect, act: fn(&mut Stage<'_>) -> Result<()>) -> Case {
    Case { announce: "arp", egress: Some("--egress=front"), act, effect }
}

macro_rules! tests {
    ($($name:ident: $case:expr;)*) => {
        $(#[test] fn $name() { run($case) })*
    };
}

tests! {
    nothing_happens: case(Effect::None, |_| Ok(()));
    the_holder_is_drained: case(Effect::Moved, |it| it.move_by(DRAIN));
    a_user_moves_it: case(Effect::Moved, |it| it.move_by(MOVE));
    the_holder_fails_a_constraint: case(Effect::Moved, |it| it.move_by("node update n2 --label-add inner=1"));
    the_router_is_slow: case(Effect::None, |it| it.route_via(it.nodes[1]).and_then(|()| it.move_by(MOVE)));
    it_moves_there_and_back: case(Effect::Moved, |it| {
        it.move_by(MOVE)?;
        it.check_ingress(Effect::Moved, true)?;
        it.transfer()?;
        it.ctl("address move front n2")?;
        it.wait_for("n2")
    });
    the_holder_loses_its_link_for_a_while: case(Effect::Moved, |it| {
        it.lab.disconnect(it.nodes[1])?;
        it.wait_for("n1")?;
        it.lab.reconnect(it.nodes[1])
    });
    the_holder_shuts_down: case(Effect::HolderShutDown, |it| it.shut_down());
    a_hook_moves_it_for_a_shutdown: Case {
        announce: "hook",
        ..case(Effect::HolderShutDown, |it| it.shut_down().and_then(|()| it.route_via(it.nodes[0])))
    };
    the_holder_loses_its_power: case(Effect::HolderGone, |it| it.cut_power());
    the_holders_agent_is_away: case(Effect::MovedWithout(1), |it| it.nodes[1].kill().and_then(|()| it.wait_for("n1")));
    another_agent_is_away: case(Effect::MovedWithout(2), |it| it.nodes[2].kill().and_then(|()| it.move_by(DRAIN)));
    a_hook_moves_it: Case { announce: "hook", ..case(Effect::Moved, |it| it.reroute()) };
    bgp_moves_it: Case { announce: "bgp", ..case(Effect::Moved, |it| it.reroute()) };
    egress_is_set: Case {
        egress: Some("--egress=none"),
        ..case(Effect::OtherSource, |it| it.ctl("service update api --egress front"))
    };
    egress_is_changed: case(Effect::OtherSource, |it| {
        it.ctl("address create back 198.51.100.51 2001:db8::51")?;
        it.ctl("service update api --egress back")
    });
    egress_is_removed: case(Effect::OtherSource, |it| it.ctl("service update api --egress none"));
    the_address_is_changed: case(Effect::AddressGone, |it| {
        let [v4, v6] = IPS;
        it.ctl(&format!("address update front --ip-rm {v4} --ip-rm {v6} --ip-add 198.51.100.51 --ip-add 2001:db8::51"))
    });
    the_address_is_removed: Case { egress: None, ..case(Effect::AddressGone, |it| it.ctl("address rm front")) };
}

fn run(case: Case) {
    Lab::run(Topology::of(3).config(CONFIG), |lab| {
        let mut stage = Stage::prepare(lab, case)?;
        stage.open_connections(case)?;
        (case.act)(&mut stage)?;
        stage.check(case)
    });
}

/// Without an egress IP, all nodes announce the address, and none is its holder.
#[test]
fn a_node_that_withdraws_its_route_hands_its_clients_over() {
    Lab::run(Topology::of(3).config(CONFIG), |lab| {
        let mut stage = Stage::new(lab, ROUTED_IPS)?;
        stage.ctl(&format!("address create front {} --announce bgp", ROUTED_IPS.join(" ")))?;
        stage.site.add_backend(lab, stage.nodes[0])?;
        eventually("all nodes announce the address", 4 * TIMEOUT, || {
            ensure!(front(stage.nodes[1])?.nodes.len() == 3);
            Ok(())
        })?;
        stage.route_via(stage.nodes[1])?;
        let mut connections = stage.open_to_service(9000, SERVICES[0])?;
        connections.extend(stage.open_to_service(9010, SERVICES[1])?);
        stage.nodes[1].ctl(&["node", "prepare-shutdown"])?;
        lab.disconnect(stage.nodes[1])?;
        stage.route_via(stage.nodes[2])?;
        expect(&mut connections, Fate::GoesOn)
    });
}

struct Stage<'a> {
    lab: &'a Lab,
    nodes: [&'a Node; 3],
    site: Site,
    ips: [IpAddr; 2],
    containers: Vec<LabEndpoint>,
    /// The connections to the outside and those to the own host, by the index of the container's node.
    egress: Vec<Vec<Connection>>,
    to_hosts: Vec<Connection>,
    /// The client's connections, in the order of [`SERVICES`].
    ingress: Vec<Vec<Connection>>,
}

impl<'a> Stage<'a> {
    fn new(lab: &'a Lab, [v4, v6]: [&str; 2]) -> Result<Self> {
        Ok(Self {
            lab,
            nodes: lab.nodes(),
            site: Site::start(lab)?,
            ips: [v4.parse()?, v6.parse()?],
            containers: Vec::new(),
            egress: Vec::new(),
            to_hosts: Vec::new(),
            ingress: Vec::new(),
        })
    }

    fn prepare(lab: &'a Lab, case: Case) -> Result<Self> {
        lab.all_nodes().iter().try_for_each(|node| install_hook(lab, node))?;
        let [v4, v6] = if case.announce == "arp" { IPS } else { ROUTED_IPS };
        let stage = Self::new(lab, [v4, v6])?;
        stage.ctl("node update n3 --label-add inner=1")?;
        stage.ctl("node update n1 --availability drain")?;
        let flags = format!("--announce {} --constraint node.labels.inner!=1", case.announce);
        stage.ctl(&format!("address create front {v4} {v6} {flags}"))?;
        stage
            .ctl(&format!("service create api --network=blue --health=none {}", case.egress.unwrap_or("")))?;
        stage.wait_for("n2")?;
        stage.ctl("node update n1 --availability active")?;
        if case.announce != "arp" {
            stage.route_via(stage.nodes[1])?;
        }
        Ok(stage)
    }

    fn open_connections(&mut self, case: Case) -> Result<()> {
        for node in self.nodes {
            let flags = if case.egress.is_some() { ["--service", "api"] } else { LABEL };
            let container = self.lab.attach(node, "blue", &format!("api-{}", node.name()), &flags)?;
            self.egress.push(Connection::all_to_partner(&container.netns, &self.site.external)?);
            self.to_hosts.push(Connection::to_server(
                Protocol::Tcp,
                &container.netns,
                node.netns(),
                node.addr(),
            )?);
            self.containers.push(container);
        }
        for (first_port, service) in (9000..).step_by(10).zip(SERVICES) {
            let connections = self.open_to_service(first_port, service)?;
            self.ingress.push(connections);
        }
        for name in ["near", "host"] {
            self.containers.push(self.lab.attach(
                self.nodes[0],
                "blue",
                &format!("{name}2"),
                &["--service", name],
            )?);
        }
        Ok(())
    }

    /// Each connection has a port of its own.
    fn open_to_service(
        &mut self,
        first: u16,
        (name, flags, node): (&str, &str, usize),
    ) -> Result<Vec<Connection>> {
        let mode = if name == "host" { "host" } else { "ingress" };
        let ports = format!("{first}-{}", first + 7);
        let [tcp, udp] = ["tcp", "udp"]
            .map(|it| format!("--publish=published={ports},target={ports},protocol={it},mode={mode}"));
        self.ctl(&format!(
            "service create {name} --network=blue --health=none --return=ingress {tcp} {udp} {flags}"
        ))?;
        let backend = self.lab.attach(self.nodes[node], "blue", &format!("{name}1"), &["--service", name])?;
        let mut connections = Vec::new();
        for (port, (protocol, ipv6, asks)) in (first..).zip(kinds()) {
            let target = SocketAddr::new(self.ips[usize::from(ipv6)], port);
            let mut connection =
                Connection::open(protocol, self.site.external.client(), target, &backend.netns)?;
            connection.asks = asks;
            connections.push(connection);
        }
        self.containers.push(backend);
        Ok(connections)
    }

    fn check(&mut self, Case { effect, announce, .. }: Case) -> Result<()> {
        self.check_egress(effect).context("egress")?;
        expect(&mut self.to_hosts, Fate::GoesOn).context("to the hosts")?;
        self.check_ingress(effect, announce == "arp").context("ingress")
    }

    fn check_egress(&mut self, effect: Effect) -> Result<()> {
        for (index, connections) in self.egress.iter_mut().enumerate() {
            match effect {
                Effect::OtherSource | Effect::AddressGone => {
                    connections.retain(|it| it.protocol == Protocol::Tcp);
                    expect(connections, Fate::IsReset)?;
                }
                Effect::HolderShutDown | Effect::HolderGone if index == 1 => {}
                // Nobody sends keepalives there until the agent is back.
                Effect::MovedWithout(away) if away == index => {
                    expect(&mut Vec::from_iter(connections.extract_if(.., |it| it.asks)), Fate::GoesOn)?;
                    let container = &self.containers[index].netns;
                    expect(&mut Connection::all_to_partner(container, &self.site.external)?, Fate::GoesOn)?;
                    let slots = backend_slots(self.nodes[index])?;
                    self.nodes[index].start()?;
                    self.nodes[index].wait_ready(READY_TIMEOUT)?;
                    expect(connections, Fate::GoesOn)?;
                    // Flows name their backends by slot.
                    let now = backend_slots(self.nodes[index])?;
                    let is_kept = |(id, slot)| now.get(id).is_none_or(|it| it == slot);
                    ensure!(slots.iter().all(is_kept), "the slots {slots:?} have become {now:?}");
                }
                _ => expect(connections, Fate::GoesOn)?,
            }
        }
        Ok(())
    }

    /// A router that is not `prompt` has still sent the answers to the backends' keepalives to n2.
    fn check_ingress(&mut self, effect: Effect, prompt: bool) -> Result<()> {
        let [plain, snat, near, host] = &mut self.ingress[..] else { unreachable!() };
        match effect {
            Effect::AddressGone => return self.ingress.iter_mut().try_for_each(tell_both_ends),
            Effect::None | Effect::OtherSource => {
                return [plain, snat, near, host].into_iter().try_for_each(|it| expect(it, Fate::GoesOn));
            }
            // Only n2 knew these clients.
            Effect::HolderGone => snat.retain(|it| it.asks),
            Effect::Moved | Effect::MovedWithout(_) | Effect::HolderShutDown => {}
        }
        expect(plain, Fate::GoesOn)?;
        expect(snat, Fate::GoesOn)?;
        // n1 has its own backends for these, which do not know the connections.
        for (connections, is_on_n2) in [(near, false), (host, true)] {
            connections.retain(|it| it.protocol == Protocol::Tcp);
            let has_lost_power = is_on_n2 && effect == Effect::HolderGone;
            if prompt && !has_lost_power {
                expect_told(connections)?;
                continue;
            }
            // The lab switches n2 off without stopping its containers, which would close their connections.
            if has_lost_power || is_on_n2 && effect == Effect::HolderShutDown {
                connections.retain(|it| it.asks);
            }
            expect(connections, Fate::IsReset)?;
        }
        Ok(())
    }

    fn ctl(&self, line: &str) -> Result<()> {
        self.nodes[0].ctl(&Vec::from_iter(line.split_whitespace())).map(drop)
    }

    fn wait_for(&self, holder: &str) -> Result<()> {
        eventually(&format!("{holder} holds the address"), 4 * TIMEOUT, || {
            let rows: Vec<FloatingRow> = self.nodes[0].ctl_json(&["address", "ls"])?;
            ensure!(rows[0].nodes == [holder] && rows[0].reason.is_some(), "{rows:?}");
            Ok(())
        })
    }

    fn move_by(&self, command: &str) -> Result<()> {
        eventually("n1 is known to be fit", TIMEOUT, || self.ctl(command))?;
        self.wait_for("n1")
    }

    fn shut_down(&self) -> Result<()> {
        self.nodes[1].ctl(&["node", "prepare-shutdown"])?;
        self.cut_power()
    }

    fn cut_power(&self) -> Result<()> {
        self.lab.disconnect(self.nodes[1])?;
        self.nodes[1].kill()?;
        self.wait_for("n1")
    }

    /// The router stands for the cloud, and for the BGP daemons.
    fn reroute(&self) -> Result<()> {
        self.move_by(DRAIN)?;
        self.route_via(self.nodes[0])
    }

    /// The router then sends to the MAC address of this node, whatever is announced.
    fn route_via(&self, node: &Node) -> Result<()> {
        self.ips.iter().try_for_each(|ip| self.site.external.route_via(*ip, node))
    }

    /// Takes the sequence numbers of a container's connections far beyond what n2 has seen.
    fn transfer(&mut self) -> Result<()> {
        for connection in self.egress[2].iter_mut().filter(|it| it.protocol == Protocol::Tcp) {
            let mut received = 0;
            let mut unsent = &vec![0; 4 << 20][..];
            eventually("4 MiB have arrived", 4 * TIMEOUT, || {
                while let Ok(length @ 1..) = connection.server.write(unsent) {
                    unsent = &unsent[length..];
                }
                let mut bytes = Vec::new();
                let end = connection.client.read_to_end(&mut bytes);
                received += bytes.len();
                ensure!(received == 4 << 20 && end.is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock));
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// The clients of a removed address learn of it, and so do the backends of those with TCP.
fn tell_both_ends(connections: &mut Vec<Connection>) -> Result<()> {
    expect_told(connections)?;
    connections.retain(|it| it.protocol == Protocol::Tcp);
    connections.iter_mut().for_each(|it| std::mem::swap(&mut it.client, &mut it.server));
    expect_told(connections).context("the backends")
}

fn backend_slots(node: &Node) -> Result<BTreeMap<EndpointId, BackendSlot>> {
    let tables = DataPath::open(&node.bpf_dir(), map::MIN_FLOWS)?.observe_services()?;
    Ok(tables.backends.into_iter().map(|(slot, backend)| (backend.endpoint, slot)).collect())
}

/// Gives a node a hook that notes in a file where the address is.
fn install_hook(lab: &Lab, node: &Node) -> Result<()> {
    let hook = lab.folder().join(format!("hook-{}", node.name()));
    let file = format!("{}/at-$2", lab.folder().display());
    let name = node.name();
    fs::write(
        &hook,
        format!("#!/bin/sh\n[ $1 = check ] || echo {name} > {file}\ngrep -qs {name} {file} || exit 1\n"),
    )?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    Ok(fs::write(node.config(), format!("address_hook = {hook:?}\n{}", fs::read_to_string(node.config())?))?)
}
