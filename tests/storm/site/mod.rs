//! The lab of a storm: five hosts on a switch, a router with two machines behind it, and the containers.

pub(crate) mod router;
mod session;
mod traffic;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use overlay_harness::{ExternalNetwork, Lab, Netns, Node, Tunnel};
use serde_json::Value;
pub(crate) use session::Session;
pub(crate) use traffic::{Arrival, Route, Traffic};

use self::traffic::Servers;
use crate::model::{Client, ContainerId, Family, Faults, Host, Model, Probe, Server, Visitor};

/// The share of its packets that a lossy host loses.
const LOSS_PERCENT: u8 = 30;

/// The machines and the programs on them.
pub(crate) struct Site<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) external: ExternalNetwork,
    pub(crate) traffic: Arc<Traffic>,
    tunnels: Vec<Tunnel>,
    /// The namespaces of the containers whose host has power.
    containers: BTreeMap<ContainerId, (Netns, Servers)>,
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
        let (external, traffic) = (ExternalNetwork::of(lab)?, Arc::new(Traffic::new()?));
        let [v4, v6] = Visitor::Stranger.addresses().0;
        external
            .client()
            .ip_batch(&format!("address add {v4}/24 dev eth0\naddress add {v6}/64 dev eth0 nodad"))?;
        retransmit_soon(external.client());
        // The router must not teach the hosts a way into the networks that it leads to one of them.
        external.router().output(Command::new("nft").arg(
            "table inet quiet { chain output { type filter hook output priority 0; icmp type redirect drop; \
             icmpv6 type nd-redirect drop; }; }",
        ))?;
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
        let tunnels = Tunnel::on_all(lab)?;
        let site = Self { lab, external, traffic, tunnels, containers: BTreeMap::new(), _partner: partner };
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

    /// The namespaces of the hosts, in their order.
    pub(crate) fn hosts(&self) -> Vec<Netns> {
        self.lab.all_nodes().iter().map(|node| node.netns().clone()).collect()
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
        self.node(host).ctl(&arguments)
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
        self.lab.power_off(self.node(host))
    }

    /// Boots a host up to the start of its agent.
    pub(crate) fn power_on(&mut self, host: Host) -> Result<()> {
        self.lab.power_on(self.node(host))?;
        self.lab.stop_flooding()?;
        ExternalNetwork::add_default_routes(self.node(host))?;
        retransmit_soon(self.node(host).netns());
        self.tunnels[host as usize].start()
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
            };
            Some(Route { probe, netns: netns.clone(), source, destination: model.destination(probe) })
        };
        probes.into_iter().filter_map(route).collect()
    }
}

/// Lets TCP try again each second for four minutes, so that a session shows at once that its path is back. Before Linux 6.15,
/// the pauses double, and the storm only takes longer.
fn retransmit_soon(netns: &Netns) {
    netns
        .sysctl("net.ipv4.tcp_rto_max_ms", "1000")
        .and_then(|()| netns.sysctl("net.ipv4.tcp_retries2", "255"))
        .ok();
}
