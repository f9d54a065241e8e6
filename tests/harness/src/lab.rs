//! The lab: its topology, its nodes and its endpoints.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use overlay_api::EndpointRow;

use crate::admission::Admission;
use crate::capture::Recorder;
use crate::netns::Netns;
use crate::netns_files::TcpTable;
use crate::node::{Node, SMALL_FLOW_TABLE, node_name};
use crate::sweep::{self, sweep};
use crate::{evidence, underlay};

/// How long a node may take to become ready on a busy machine.
pub const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Describes the lab that a test needs.
#[derive(Debug, Clone, Copy)]
pub struct Topology {
    nodes: u8,
    ipv6: bool,
    mtu: u16,
    back_to_back: bool,
    captured: bool,
    for_xdp: bool,
    small_flow_table: bool,
    config: &'static str,
}

impl Topology {
    /// A lab with this number of nodes, connected by a switch with an MTU of 1,500 bytes. The nodes have IPv4 and IPv6
    /// addresses, and advertise the IPv4 ones.
    pub fn of(nodes: u8) -> Self {
        Self {
            nodes,
            ipv6: false,
            mtu: 1500,
            back_to_back: false,
            captured: true,
            for_xdp: false,
            small_flow_table: true,
            config: "",
        }
    }

    /// Two nodes connected directly by a veth pair, without a packet capture, so that a benchmark measures neither a
    /// bridge nor tcpdump.
    pub fn back_to_back() -> Self {
        Self { back_to_back: true, ..Self::of(2).default_flow_table() }
    }

    /// Does not capture the packets at the switch, to save CPU time.
    #[must_use]
    pub fn without_capture(self) -> Self {
        Self { captured: false, ..self }
    }

    /// Leaves `max_flows` out of the configuration, so that the flow table is as large as on a real host. The kernel's table
    /// of TCP connections is, too.
    #[must_use]
    pub fn default_flow_table(self) -> Self {
        Self { small_flow_table: false, ..self }
    }

    /// Gives the nodes IPv6 addresses only.
    #[must_use]
    pub fn over_ipv6(self) -> Self {
        Self { ipv6: true, ..self }
    }

    /// Makes the switch work with XDP programs on the nodes. It sends packets without TSO and with complete checksums,
    /// as a physical NIC does, and it receives the frames that XDP programs send.
    #[must_use]
    pub fn for_xdp(self) -> Self {
        Self { for_xdp: true, ..self }
    }

    /// Adds lines to the agents' configuration files.
    #[must_use]
    pub fn config(self, lines: &'static str) -> Self {
        Self { config: lines, ..self }
    }

    /// Sets the underlay's MTU in bytes.
    #[must_use]
    pub fn mtu(self, mtu: u16) -> Self {
        Self { mtu, ..self }
    }
}

/// Nodes, and the underlay between them. Dropping the lab removes everything. If the test panics, the lab first saves
/// logs, device states and packets. It also fails the test if an agent has panicked.
pub struct Lab {
    prefix: String,
    folder: PathBuf,
    topology: Topology,
    nodes: Vec<Node>,
    switch: Option<Netns>,
    netns: Mutex<Vec<Netns>>,
    recorder: Option<Recorder>,
    /// The XDP programs of the switch's ports. A program is detached when it is dropped.
    port_programs: Vec<Ebpf>,
}

/// An endpoint, and the network namespace that it is attached to.
#[derive(Debug, Clone)]
pub struct LabEndpoint {
    /// The endpoint's network namespace.
    pub netns: Netns,
    /// The output of `overlayctl endpoint attach`.
    pub row: EndpointRow,
}

impl LabEndpoint {
    /// The endpoint's IPv4 address.
    ///
    /// # Panics
    /// The network has no IPv4 subnet.
    pub fn ip4(&self) -> IpAddr {
        self.row.endpoint.ip4.expect("an endpoint of a network with an IPv4 subnet").into()
    }

    /// The endpoint's IPv6 address.
    ///
    /// # Panics
    /// The network has no IPv6 subnet.
    pub fn ip6(&self) -> IpAddr {
        self.row.endpoint.ip6.expect("an endpoint of a network with an IPv6 subnet").into()
    }
}

impl Lab {
    /// Builds a lab, runs a test in it and removes it. Its nodes reuse the [BPF programs](crate::Verified) of earlier labs.
    /// While many labs keep the machine busy, it waits first.
    ///
    /// # Panics
    /// The lab cannot be built, or the test fails.
    pub fn run(topology: Topology, test: impl FnOnce(&Self) -> Result<()>) {
        let _admission = Admission::wait();
        let mut lab =
            Self::new(topology).unwrap_or_else(|error| panic!("the lab cannot be built: {error:#}"));
        lab.nodes.iter_mut().for_each(Node::reuse_programs);
        if let Err(error) = test(&lab) {
            let _ = std::fs::write(lab.folder.join(evidence::ERROR), format!("{error:?}\n"));
            panic!("{error:?}");
        }
    }

    /// Runs a test in a lab as [`Self::run`] does, but returns its error, saves no evidence, and reuses no programs.
    ///
    /// # Errors
    /// The lab cannot be built, the test fails, or an agent has panicked.
    pub fn try_run(topology: Topology, test: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let _admission = Admission::wait();
        let mut lab = Self::new(topology).context("the lab cannot be built")?;
        let result = test(&lab);
        let result = lab.nodes.iter().try_for_each(crate::panics::check).and(result);
        lab.nodes.clear();
        result
    }

    /// Saves the evidence of a failure, except for the BPF objects, which take a minute.
    pub fn save_evidence(&self) {
        evidence::save(self, false);
    }

    /// Builds a lab. No agent runs in it yet.
    ///
    /// # Errors
    /// The caller is not root, or a command fails.
    pub fn new(topology: Topology) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        ensure!(nix::unistd::geteuid().is_root(), "labs need root\nhint: run the tests as root");
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        if number == 0 {
            sweep();
        }
        let mut lab = Self {
            prefix: sweep::netns_prefix(number),
            folder: sweep::folder(number),
            topology,
            nodes: Vec::new(),
            switch: None,
            netns: Mutex::default(),
            recorder: None,
            port_programs: Vec::new(),
        };
        std::fs::create_dir_all(&lab.folder).with_context(|| lab.folder.display().to_string())?;
        if !topology.back_to_back {
            let switch = lab.namespace("switch")?;
            underlay::create_bridge(&switch, underlay::BRIDGE, topology.mtu)?;
            if topology.captured {
                let file = lab.folder.join("underlay.pcap");
                lab.recorder = Some(Recorder::start(&switch, underlay::BRIDGE, &file)?);
            }
            lab.switch = Some(switch);
        }
        let nodes = (1..=topology.nodes).map(|number| lab.namespace(&format!("n{number}")));
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        if let (true, [one, two]) = (topology.back_to_back, nodes.as_slice()) {
            underlay::connect_back_to_back(one, two, topology.mtu)?;
        }
        for (number, netns) in (1..).zip(nodes) {
            lab.add_node(number, netns)?;
        }
        Ok(lab)
    }

    /// The nodes, ordered by number.
    ///
    /// # Panics
    /// The lab does not have exactly `N` nodes.
    pub fn nodes<const N: usize>(&self) -> [&Node; N] {
        let nodes: Vec<&Node> = self.nodes.iter().collect();
        nodes.try_into().unwrap_or_else(|nodes: Vec<_>| panic!("the lab has {} nodes, not {N}", nodes.len()))
    }

    /// All nodes.
    pub fn all_nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Forms a cluster of all nodes, as [`Self::form_cluster_of`] does.
    ///
    /// # Errors
    /// An agent or `overlayctl` fails.
    pub fn form_cluster(&self) -> Result<()> {
        self.form_cluster_of(&self.nodes.iter().collect::<Vec<_>>()).map(drop)
    }

    /// Starts agents on these nodes and forms a cluster. The first node is its manager, the others are workers. Waits
    /// until all nodes are ready, and returns the join token for workers.
    ///
    /// # Errors
    /// An agent or `overlayctl` fails.
    pub fn form_cluster_of(&self, nodes: &[&Node]) -> Result<String> {
        let (manager, others) = nodes.split_first().context("a cluster needs a node")?;
        manager.start()?;
        let token = manager.init_cluster()?;
        for node in others {
            node.start()?;
            node.join_cluster(&token, manager)?;
        }
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        Ok(token)
    }

    /// Forms a cluster of all nodes in which every node is a manager. Waits until all nodes are ready.
    ///
    /// # Errors
    /// An agent or `overlayctl` fails.
    pub fn form_managers(&self) -> Result<()> {
        self.form_managers_of(&self.nodes.iter().collect::<Vec<_>>())
    }

    /// Forms a cluster of managers, as [`Lab::form_managers`] does, of these nodes only.
    ///
    /// # Errors
    /// An agent or `overlayctl` fails.
    pub fn form_managers_of(&self, nodes: &[&Node]) -> Result<()> {
        let [first, others @ ..] = nodes else { return Ok(()) };
        first.start()?;
        first.init_cluster()?;
        let token = first.ctl(&["cluster", "join-token", "-q", "manager"])?;
        for node in others {
            node.start()?;
            node.join_cluster(token.trim(), first)?;
        }
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))
    }

    /// Creates an empty network namespace, as a container runtime does before it attaches a container to a network.
    ///
    /// # Errors
    /// The lab has a namespace of this name already.
    pub fn namespace(&self, name: &str) -> Result<Netns> {
        let tcp_table = if self.topology.small_flow_table { TcpTable::Own } else { TcpTable::Shared };
        let netns = Netns::create(&format!("{}-{name}", self.prefix), tcp_table)?;
        self.netns.lock().expect("no thread panics while it holds the lock").push(netns.clone());
        Ok(netns)
    }

    /// Removes a namespace before the lab ends, with the files that an agent has written for it.
    pub fn remove_namespace(&self, netns: &Netns) {
        sweep::remove_netns(netns.name());
        self.netns.lock().expect("no thread panics while it holds the lock").retain(|other| other != netns);
    }

    /// Gives the lab the namespace at `path`, for tests that send traffic in it.
    pub(crate) fn add_existing_namespace(&self, name: &str, path: &Path) -> Result<Netns> {
        let netns = Netns::name_existing(&format!("{}-{name}", self.prefix), path)?;
        self.netns.lock().expect("no thread panics while it holds the lock").push(netns.clone());
        Ok(netns)
    }

    /// Creates a namespace and attaches it to a network, as an endpoint with this name. `flags` are additional flags
    /// for `overlayctl endpoint attach`.
    ///
    /// # Errors
    /// `overlayctl` fails.
    pub fn attach(&self, node: &Node, network: &str, name: &str, flags: &[&str]) -> Result<LabEndpoint> {
        let netns = self.namespace(&format!("{network}-{name}"))?;
        let row = node.attach(&netns, network, name, flags)?;
        Ok(LabEndpoint { netns, row })
    }

    /// Sets the switch's port to a node down, which cuts the node off from the underlay.
    ///
    /// # Errors
    /// `ip` fails, or the lab has no switch.
    pub fn disconnect(&self, node: &Node) -> Result<()> {
        self.switch()?.ip(&format!("link set {} down", node.name())).map(drop)
    }

    /// Sets the switch's port to a node up again.
    ///
    /// # Errors
    /// `ip` fails, or the lab has no switch.
    pub fn reconnect(&self, node: &Node) -> Result<()> {
        self.switch()?.ip(&format!("link set {} up", node.name())).map(drop)
    }

    /// Keeps the switch from flooding frames for unknown MAC addresses to the nodes' cards. Every test of a floating address needs
    /// that: unlike a card, a veth takes such frames, so the other nodes would serve a dead holder's clients without any failover.
    ///
    /// # Errors
    /// `ip` fails, or the lab has no switch.
    pub fn stop_flooding(&self) -> Result<()> {
        let switch = self.switch()?;
        let leads_to_node =
            |port: &String| self.nodes.iter().any(|node| port.trim_end_matches("-2") == node.name());
        let ports = switch.interfaces()?.into_iter().filter(leads_to_node);
        switch.ip_batch(&String::from_iter(
            ports.map(|port| format!("link set {port} type bridge_slave flood off\n")),
        ))
    }

    /// The namespace of the bridge that connects the nodes. The bridge's port to a node has the node's name.
    ///
    /// # Errors
    /// The lab has no switch, as the nodes are connected [`Topology::back_to_back`].
    pub fn switch(&self) -> Result<&Netns> {
        self.switch.as_ref().context("the lab has no switch")
    }

    /// The underlay's MTU in bytes.
    pub(crate) fn mtu(&self) -> u16 {
        self.topology.mtu
    }

    /// The folder of the lab's files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn all_netns(&self) -> Vec<Netns> {
        self.netns.lock().map(|netns| netns.clone()).unwrap_or_default()
    }

    /// A namespace's name without the prefix that makes it unique on the machine.
    pub(crate) fn short_name<'a>(&self, netns: &'a Netns) -> &'a str {
        netns.name().strip_prefix(&self.prefix).map_or(netns.name(), |rest| rest.trim_start_matches('-'))
    }

    fn add_node(&mut self, number: u8, netns: Netns) -> Result<()> {
        let advertised = underlay::address(number, self.topology.ipv6);
        let mut addresses = vec![underlay::address(number, true)];
        if !self.topology.ipv6 {
            addresses.push(advertised);
        }
        if let Some(switch) = &self.switch {
            underlay::connect_to_bridge(switch, &netns, &node_name(number), self.topology.mtu)?;
            if self.topology.for_xdp {
                self.port_programs.push(underlay::prepare_port_for_xdp(switch, &node_name(number))?);
            }
        }
        underlay::bring_up(&netns, &addresses)?;
        let flows = if self.topology.small_flow_table { SMALL_FLOW_TABLE } else { "" };
        let config = format!("{flows}{}", self.topology.config);
        self.nodes.push(Node::new(number, netns, advertised, &self.folder, &config)?);
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let agents = self.nodes.iter().try_for_each(crate::panics::check);
        if std::thread::panicking() || agents.is_err() {
            evidence::save(self, true);
        }
        self.recorder = None;
        self.nodes.clear();
        for netns in self.all_netns() {
            sweep::remove_netns(netns.name());
        }
        sweep::remove_folder(&self.folder);
        match agents {
            Ok(()) => {}
            Err(error) if std::thread::panicking() => eprintln!("{error:#}"),
            Err(error) => panic!("{error:#}"),
        }
    }
}
