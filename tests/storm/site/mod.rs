//! The lab of a storm: five hosts on a switch, a sixth with a public address, a router with two machines behind it, and the containers.

pub(crate) mod router;
mod session;
mod traffic;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Tunnel, binaries, command};
use serde_json::Value;
pub(crate) use session::Session;
pub(crate) use traffic::{Arrival, Route, Traffic};

use self::traffic::{Servers, hurry};
use crate::model::{
    BRIDGE_HOST, BRIDGED, Client, ContainerId, Family, Faults, Host, Model, Probe, Server, Visitor,
};

/// The share of its packets that a lossy host loses.
const LOSS_PERCENT: u8 = 30;

/// The address of the sixth host. Labs use 198.18.0.0/15 for the Internet.
pub(crate) const PUBLIC_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 18, 0, 6));

/// The device that connects the container on Docker's bridge.
pub(crate) const BRIDGE_PORT: &str = "bridged";

/// The machines and the programs on them.
pub(crate) struct Site<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) external: ExternalNetwork,
    pub(crate) traffic: Arc<Traffic>,
    /// Whether the nodes have the setting `direct_routing`.
    pub(crate) routes_directly: bool,
    /// Whether the hosts have firewalls.
    pub(crate) has_firewalls: bool,
    tunnels: Vec<Tunnel>,
    /// The namespaces of the containers whose host has power.
    containers: BTreeMap<ContainerId, (Netns, Servers)>,
    /// The container on Docker's bridge.
    bridged: Netns,
    /// The `overlayctl` of each host that has another release.
    older_clients: BTreeMap<Host, PathBuf>,
    _partner: Servers,
}

impl<'a> Site<'a> {
    /// Prepares the hosts. No agent runs yet.
    pub(crate) fn new(lab: &'a Lab) -> Result<Self> {
        for (host, node) in Host::ALL.into_iter().zip(lab.all_nodes()) {
            // Clients use both families, also if the nodes advertise IPv6.
            node.netns().ip(&format!("address replace {}/24 dev eth0", host.addresses().get(Family::V4)))?;
            retransmit_soon(node.netns());
        }
        for node in &lab.all_nodes()[Host::ALL.len()..] {
            node.netns().ip("address replace 198.51.100.6/24 dev eth0")?;
        }
        let (external, traffic) = (ExternalNetwork::of(lab)?, Arc::new(Traffic::new()?));
        let [v4, v6] = Visitor::Stranger.addresses().0;
        external
            .client()
            .ip_batch(&format!("address add {v4}/24 dev eth0\naddress add {v6}/64 dev eth0 nodad"))?;
        retransmit_soon(external.client());
        // The router must not teach the hosts a way into the networks that it leads to one of them. It also drops a forged address,
        // which would look true to the next host.
        let [v4, v6] = Visitor::Partner.addresses().0;
        external.router().output(Command::new("nft").arg(format!(
            "table inet quiet {{ chain output {{ type filter hook output priority 0; icmp type redirect drop; \
             icmpv6 type nd-redirect drop; }}; chain prerouting {{ type filter hook prerouting priority 0; \
             iifname eth0 ip saddr {v4} drop; iifname eth0 ip6 saddr {v6} drop; }}; }}"
        )))?;
        let bridged = lab.namespace("bridged")?;
        retransmit_soon(&bridged);
        bridged.sysctl("net.ipv4.conf.all.arp_announce", "2")?;
        bridged
            .ip_batch(&format!("link set lo up\naddress add {v4} dev lo\naddress add {v6} dev lo nodad"))?;
        // After UDP and VXLAN, a container's frame begins with an endpoint's MAC address, and an echo does not. Direct
        // routing has containers' addresses at both ends. The router's packets do not count: it carries those of exposed networks.
        lab.switch()?.output(Command::new("nft").arg(
            "table bridge wire { counter clear { }; chain forward { type filter hook forward priority 0; \
             udp dport 4789 @th,128,16 0x066f counter name clear; \
             iifname router accept; oifname router accept; \
             ip daddr 10.71.0.0-10.79.255.255 ip saddr 10.71.0.0-10.79.255.255 counter name clear; \
             ip6 daddr fd70::/12 ip6 saddr fd70::/12 counter name clear; }; }",
        ))?;
        lab.stop_flooding()?;
        let partner = traffic.serve(external.client(), Server::Partner, &Visitor::Partner.addresses().0)?;
        let tunnels = with_high_priority(|| Tunnel::on_all(lab))?;
        let (containers, older_clients) = Default::default();
        let site = Self {
            lab,
            external,
            traffic,
            routes_directly: false,
            has_firewalls: false,
            tunnels,
            containers,
            bridged,
            older_clients,
            _partner: partner,
        };
        site.add_bridge()?;
        site.public_node().netns().ip(&format!("address add {PUBLIC_ADDRESS} dev eth0"))?;
        site.external.router().ip(&format!("route add {PUBLIC_ADDRESS} dev eth0"))?;
        for host in Host::ALL {
            let hook = router::write_hook(lab.folder(), site.external.router(), host)?;
            let mut config = OpenOptions::new().append(true).open(site.node(host).config())?;
            writeln!(config, "address_hook = {hook:?}\njoin_token_file = {:?}", site.token_file(host))?;
        }
        Ok(site)
    }

    pub(crate) fn node(&self, host: Host) -> &'a Node {
        &self.lab.all_nodes()[host as usize]
    }

    /// The sixth host, whose agent runs only while it tries to join.
    pub(crate) fn public_node(&self) -> &'a Node {
        &self.lab.all_nodes()[Host::ALL.len()]
    }

    /// Gives a host the programs in the folder of a release, or today's. Its agent must not run.
    pub(crate) fn install(&mut self, host: Host, release: Option<&Path>) -> Result<()> {
        let agent = release.map_or_else(binaries::overlayd, |folder| Ok(folder.join("overlayd")))?;
        self.node(host).install(agent);
        self.older_clients.remove(&host);
        self.older_clients.extend(release.map(|folder| (host, folder.join("overlayctl"))));
        Ok(())
    }

    /// Gives a host the bridge that Docker makes, with a container.
    fn add_bridge(&self) -> Result<()> {
        let (container, [v4, v6]) = (&self.bridged, BRIDGED.0);
        self.node(BRIDGE_HOST).netns().ip_batch(&format!(
            "link add docker0 up type bridge
             address add 172.17.0.1/16 dev docker0
             address add fd17::1/64 dev docker0 nodad
             link add {BRIDGE_PORT} master docker0 up type veth peer name eth0 netns {container}"
        ))?;
        container.ip_batch(&format!(
            "address add {v4}/16 dev eth0
             address add {v6}/64 dev eth0 nodad
             link set eth0 up
             route add default via 172.17.0.1
             route add ::/0 via fd17::1"
        ))
    }

    /// The namespaces of the hosts, in their order.
    pub(crate) fn hosts(&self) -> Vec<Netns> {
        Host::ALL.map(|host| self.node(host).netns().clone()).into()
    }

    pub(crate) fn token_file(&self, host: Host) -> PathBuf {
        self.lab.folder().join(format!("token-{host}"))
    }

    /// Runs `overlayctl` on a host. The line is written as for a shell, with single quotes around an argument that has spaces.
    pub(crate) fn ctl(&self, host: Host, line: &str) -> Result<String> {
        let mut arguments = Vec::new();
        for (index, part) in line.split('\'').enumerate() {
            if index % 2 == 1 { arguments.push(part) } else { arguments.extend(part.split_whitespace()) }
        }
        let node = self.node(host);
        let Some(older) = self.older_clients.get(&host) else { return node.ctl(&arguments) };
        command::output(Command::new(older).arg("--socket").arg(node.socket()).args(arguments))
            .with_context(|| format!("on {host}"))
    }

    /// Runs `overlayctl` on a host, and returns its output as JSON.
    pub(crate) fn json(&self, host: Host, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl(host, &format!("{line} --format json"))?)?)
    }

    /// Creates the namespace of a container, and starts its servers.
    pub(crate) fn start_container(&mut self, id: ContainerId) -> Result<Netns> {
        let netns = self.lab.namespace(&id.to_string())?;
        retransmit_soon(&netns);
        let servers = self.traffic.serve(&netns, Server::Container(id), &[])?;
        self.containers.insert(id, (netns.clone(), servers));
        Ok(netns)
    }

    /// Removes the namespace of a container, if it has one.
    pub(crate) fn stop_container(&mut self, id: ContainerId) {
        if let Some((netns, _)) = self.containers.remove(&id) {
            self.lab.remove_namespace(&netns);
        }
    }

    pub(crate) fn container(&self, id: ContainerId) -> Result<&Netns> {
        Ok(&self.containers.get(&id).with_context(|| format!("{id} does not run"))?.0)
    }

    /// Takes the power from a host.
    pub(crate) fn power_off(&mut self, host: Host) -> Result<()> {
        self.tunnels[host as usize].stop();
        if host == BRIDGE_HOST {
            self.bridged.ip("link delete eth0")?;
        }
        self.lab.power_off(self.node(host))
    }

    /// Boots a host up to the start of its agent.
    pub(crate) fn power_on(&mut self, host: Host) -> Result<()> {
        self.lab.power_on(self.node(host))?;
        self.load_firewall(host)?;
        self.lab.stop_flooding()?;
        ExternalNetwork::add_default_routes(self.node(host))?;
        retransmit_soon(self.node(host).netns());
        if host == BRIDGE_HOST {
            self.add_bridge()?;
        }
        with_high_priority(|| self.tunnels[host as usize].start())
    }

    /// Loads the host's firewall, if it has one. As a reload would, that removes the tables by which the agent learns its verdicts.
    pub(crate) fn load_firewall(&self, host: Host) -> Result<()> {
        if !self.has_firewalls {
            return Ok(());
        }
        let [v4, v6] = Visitor::Stranger.addresses().0;
        let rules = match host.drops_stranger() {
            true => format!("ip saddr {v4} drop; ip6 saddr {v6} drop"),
            false => "tcp dport 23 drop".to_owned(),
        };
        let removals = ["ip overlay_screen", "ip6 overlay_screen", "inet own"]
            .map(|table| format!("table {table}\ndelete table {table}\n"));
        let table = format!(
            "table inet own {{ chain input {{ type filter hook input priority 0; ct state established,related accept; {rules}; }}; }}"
        );
        overlay_harness::firewall::load_nftables(self.lab, self.node(host), &(removals.concat() + &table))
    }

    /// Makes the switch drop what the faults say. It drops before any program of a host sees the packet.
    pub(crate) fn set_switch(&self, faults: &Faults) -> Result<()> {
        let mut rules = String::new();
        for (from, to) in &faults.blocked {
            writeln!(rules, "iifname {from} oifname {to} drop")?;
        }
        for host in &faults.lossy {
            writeln!(rules, "oifname {host} numgen random mod 100 < {LOSS_PERCENT} drop")?;
        }
        if faults.filters_ports {
            // Only the segments of direct routing have this hop limit. Its probes pass.
            writeln!(rules, "meta l4proto tcp ip ttl 1 drop\nmeta l4proto tcp ip6 hoplimit 1 drop")?;
        }
        let file = self.lab.folder().join("switch.nft");
        let chain = format!("chain forward {{\ntype filter hook forward priority 0;\n{rules}}}");
        fs::write(
            &file,
            format!("table bridge faults\ndelete table bridge faults\ntable bridge faults {{\n{chain}\n}}\n"),
        )?;
        self.lab.switch()?.output(Command::new("nft").arg("-f").arg(file)).map(drop)
    }

    /// The number of containers' packets that have passed the switch in clear.
    pub(crate) fn packets_in_clear(&self) -> Result<u64> {
        let listed = self
            .lab
            .switch()?
            .output(Command::new("nft").args(["--json", "list counter bridge wire clear"]))?;
        serde_json::from_str::<Value>(&listed)?["nftables"][1]["counter"]["packets"].as_u64().context(listed)
    }

    /// Returns the routes of those probes whose client runs.
    pub(crate) fn routes(&self, model: &Model, probes: impl IntoIterator<Item = Probe>) -> Vec<Route> {
        let route = |probe: Probe| {
            let (netns, source) = match probe.client {
                Client::Container(id) => (self.container(id).ok()?, None),
                Client::Host(host) => (self.node(host).netns(), None),
                Client::Visitor(visitor) => {
                    (self.external.client(), Some(visitor.addresses().get(probe.family)))
                }
                Client::Bridged => (&self.bridged, Some(BRIDGED.get(probe.family))),
                Client::Forger => (&self.bridged, Some(Visitor::Partner.addresses().get(probe.family))),
            };
            Some(Route { probe, netns: netns.clone(), source, destination: model.destination(probe) })
        };
        probes.into_iter().filter_map(route).collect()
    }
}

/// Starts programs that stand in for the kernel. On a busy machine, a `wireguard-go` of normal priority loses packets.
fn with_high_priority<T: Send>(start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let hurried = || {
        hurry();
        start()
    };
    std::thread::scope(|scope| scope.spawn(hurried).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Lets TCP try again each second for four minutes, so that a session shows at once that its path is back. Before Linux 6.15,
/// the pauses double, and the storm only takes longer.
fn retransmit_soon(netns: &Netns) {
    netns
        .sysctl("net.ipv4.tcp_rto_max_ms", "1000")
        .and_then(|()| netns.sysctl("net.ipv4.tcp_retries2", "255"))
        .ok();
}
