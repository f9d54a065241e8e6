//! Applies the core's plans to the kernel: the agent's devices and routes, the tables in the BPF maps, and the programs' hooks.
//! A thread of its own keeps the firewall's rules as the reconciler asks.
//!
//! One pass handles devices, then policies, tables, services and hooks, in this order. The tables name devices by their index, an
//! endpoint gets its entries only after its guard, and a program is attached to a device only after the tables are complete. The
//! program of a new endpoint is attached before the services are written, because services send clients to the endpoint. A step
//! that fails is stored, and the next pass tries it again.

mod audit;
mod egress;
mod floating;
mod groups;
mod hooks;
mod host_stack;
mod links;
mod moves;
mod observation;
mod policies;
mod stranded;
mod tables;
mod takeovers;
mod tunnel;
mod visits;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::FailedAction;
use overlay_api::model::{Attachment, EndpointId, NodeId, ServiceId};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::ReachabilityReport;
use overlay_core::cluster::typed::TypedMap;
use overlay_core::config::Config;
use overlay_core::containers::holds::Shown;
use overlay_core::datapath::moves::Moves;
use overlay_core::datapath::reconcile::desired;
use overlay_core::datapath::reconcile::floating::DesiredFloating;
use overlay_core::datapath::reconcile::groups::GroupTables;
use overlay_core::datapath::reconcile::links::{FarEnd, Underlay};
use overlay_core::datapath::reconcile::mesh::Mesh;
use overlay_core::datapath::reconcile::plan::Planner;
use overlay_core::datapath::reconcile::scope::{self, Resyncs};
use overlay_core::datapath::reconcile::tables::{Program, ServiceTables, Tables};
use overlay_core::datapath::tunnel::SecretKey;
use overlay_core::multicast::Memberships;
use tracing::warn;

pub use self::audit::Audit;
pub use self::floating::Surroundings;
use overlayd_kernel::bpf::DataPath;
use overlayd_kernel::firewall::Firewall;
use overlayd_kernel::netlink::{Interfaces, Netlink};
use overlayd_kernel::netns::Follower;
use overlayd_kernel::{clock, resolved};

use self::egress::Egress;
use self::observation::ToNodes;
use self::policies::Policies;
use self::stranded::Stranded;
use self::takeovers::Takeovers;
use self::tunnel::Tunnel;
use self::visits::Visits;

/// The input of one pass.
pub struct ReconcileInput<'a> {
    /// This node's id.
    pub me: NodeId,
    /// The intent: what users asked for.
    pub intent: &'a Intent,
    /// The facts that live nodes announce.
    pub view: &'a View,
    /// Whether `view` is complete. Until then, no entry of a peer is removed.
    pub complete: bool,
    /// The endpoints on this node whose network namespace exists.
    pub attachments: &'a TypedMap<EndpointId, Attachment>,
    /// The endpoints on this node as the tables have them, including those that are held.
    pub shown: &'a Shown,
    /// The underlay device, if this host has the node's address.
    pub underlay: Option<&'a Underlay>,
    /// What is known about the paths to the peers.
    pub reachability: &'a ReachabilityReport,
    /// The private key for the tunnel, if the cluster has one.
    pub tunnel_secret: Option<SecretKey>,
    /// The floating addresses, as the elections have left them.
    pub floating: &'a DesiredFloating,
    /// The multicast groups of this node's containers.
    pub memberships: &'a Memberships,
    /// Whether the node comes back after its host's boot, and has not had its underlay since. It has no clients yet.
    pub is_booting: bool,
    /// The time since the Unix epoch, by this host's clock.
    pub now: Duration,
}

impl<'a> ReconcileInput<'a> {
    const fn underlay_is_awaited(&self) -> bool {
        self.underlay.is_none() && self.intent.cluster.is_some()
    }

    fn lost_for(&self) -> BTreeMap<IpAddr, Duration> {
        let lost = self.reachability.lost_since.iter();
        lost.map(|(vtep, since)| (*vtep, clock::since_boot().saturating_sub(*since))).collect()
    }

    const fn host(&self, config: &'a Config, mark: u32) -> desired::Host<'a> {
        let path_mtus = &self.reachability.path_mtus;
        desired::Host { me: self.me, config, underlay: self.underlay, path_mtus, mark }
    }
}

/// Brings the kernel to the desired state, and remembers what failed.
pub struct Reconciler {
    config: Config,
    netlink: Netlink,
    data_path: DataPath,
    mark: u32,
    planner: Planner,
    /// The host's devices and addresses, if they were read. The kernel reports their changes.
    interfaces: Option<Interfaces>,
    /// The way to these VTEPs. The kernel reports no changed IPsec policies, so this is read again like the tables.
    to_nodes: Option<(BTreeSet<IpAddr>, ToNodes)>,
    /// The addresses for which the host has local routes. These are read again, too.
    local_addresses: Option<BTreeSet<IpAddr>>,
    /// The content of the tables. Nobody reports when others change it, so it is read again after
    /// [`Reconciler::forget`]. The same holds for the next field.
    tables: Option<Tables>,
    /// The attached programs, with the name and index of the device.
    hooks: Option<BTreeMap<(Program, String), u32>>,
    services: Services,
    visits: Visits,
    resyncs: Resyncs,
    policies: Policies,
    /// The floating addresses whose routes are there.
    floating: Option<DesiredFloating>,
    takeovers: Takeovers,
    egress: Egress,
    moves: Moves,
    stranded: Stranded,
    /// The multicast groups. Unless there are none, they are read again like the tables.
    groups: Option<GroupTables>,
    /// The ids of the endpoints' namespaces, as the data path has them.
    namespaces: Option<BTreeMap<u32, u32>>,
    /// The indexes of the host's bridges, likewise.
    bridges: Option<BTreeSet<u32>>,
    left: Left,
    failures: BTreeMap<String, FailedAction>,
    /// For each device, the cause of its first step that failed in the last pass.
    device_failures: BTreeMap<String, String>,
    mesh: Mesh,
    /// The index of an underlay device on which XDP does not work, and the reason.
    xdp_failure: Option<(u32, String)>,
    firewall: Firewall,
    resolved: Follower<resolved::Links>,
    /// The subnets that Docker was last told to avoid.
    marked_subnets: Option<BTreeSet<ipnet::Ipv4Net>>,
    tunnel: Tunnel,
    /// The host ends of veth pairs that existed at the end of the last pass.
    veths: BTreeSet<String>,
    /// The endpoints' interfaces as this agent has left them, by the names of the host ends.
    far_ends: BTreeMap<String, FarEnd>,
    /// How often their links had flapped when this agent last repaired them.
    repaired: BTreeMap<String, u32>,
    /// What passes do in addition at the moment, and the services whose tables it has found changed.
    audit: Option<Audit>,
    damaged_tables: BTreeSet<ServiceId>,
}

/// The kernel as the passes have left it. What differs from this, others have changed.
#[derive(Default)]
struct Left {
    /// The devices that were wanted, if all steps have succeeded.
    links: Option<desired::DesiredLinks>,
    /// Whether the endpoints' namespaces were written since their map was last read.
    has_new_namespaces: bool,
    tables: Option<Tables>,
    services: Option<ServiceTables>,
    hooks: BTreeMap<(Program, String), u32>,
}

/// What the reconciler knows of the service tables.
#[derive(Default)]
struct Services {
    /// Their content. It is read again after [`Reconciler::forget`].
    tables: Option<ServiceTables>,
    /// Their index, if the last pass has completed them.
    index: Option<desired::ServiceIndex>,
    resyncs: Resyncs,
}

impl Reconciler {
    /// Continues with what an earlier run left in the kernel. `mark` is the mark of the data path's own packets.
    pub fn new(config: Config, netlink: Netlink, data_path: DataPath, mark: u32) -> Self {
        Self {
            config,
            netlink,
            data_path,
            mark,
            planner: Planner::default(),
            interfaces: None,
            to_nodes: None,
            local_addresses: None,
            tables: None,
            services: Services::default(),
            hooks: None,
            visits: Visits::default(),
            resyncs: Resyncs::default(),
            policies: Policies::start(),
            floating: None,
            takeovers: Takeovers::default(),
            egress: Egress::default(),
            moves: Moves::default(),
            stranded: Stranded::default(),
            groups: None,
            namespaces: None,
            bridges: None,
            left: Left::default(),
            failures: BTreeMap::new(),
            device_failures: BTreeMap::new(),
            mesh: Mesh::default(),
            xdp_failure: None,
            firewall: Firewall::default(),
            resolved: Follower::start(),
            marked_subnets: None,
            tunnel: Tunnel::default(),
            veths: BTreeSet::new(),
            far_ends: BTreeMap::new(),
            repaired: BTreeMap::new(),
            audit: None,
            damaged_tables: BTreeSet::new(),
        }
    }

    /// Whether this pass reads the hooks from the kernel, and so looks for what others have changed.
    const fn is_resync(&self) -> bool {
        self.hooks.is_none()
    }

    /// Makes the next pass read the tables and hooks again, so that it finds changes that others made. The kernel
    /// reports no such changes.
    pub fn forget(&mut self) {
        self.visits.interfaces = None;
        self.policies.forget();
        self.forget_all_but_policies();
    }

    fn forget_all_but_policies(&mut self) {
        (self.to_nodes, self.local_addresses) = Default::default();

        self.left.tables = self.tables.take();
        self.left.services = self.services.tables.take();
        self.left.hooks = self.hooks.take().unwrap_or_default();
        self.groups.take_if(|tables| !tables.groups.is_empty());
        self.tunnel.forget();
    }

    /// Does the same periodically, but keeps large tables, and what it knows of many containers, until it is their turn. Returns whether
    /// it is that of the containers.
    pub fn resync(&mut self) -> bool {
        let visits_all = self.visits.resyncs.next_visits(self.veths.len());
        self.visits.interfaces.take_if(|_| visits_all);
        let kept = self
            .tables
            .take()
            .filter(|tables| !self.resyncs.next_reads(tables.fdb.len() + tables.neighbours.len()));
        let services =
            self.services.tables.take_if(|it| !self.services.resyncs.next_balances(it.backends.len()));
        self.policies.resync();
        self.forget_all_but_policies();
        (self.tables, self.services.tables) = (kept, services);
        visits_all
    }

    /// The failed steps, which the next pass tries again.
    pub fn failures(&self) -> Vec<FailedAction> {
        self.failures.values().cloned().collect()
    }

    /// Why the last pass could not create or change this device.
    pub fn failure_of_device(&self, device: &str) -> Option<&str> {
        self.device_failures.get(device).map(String::as_str)
    }

    /// The hook where the mesh program runs since the last pass.
    pub const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// The host ends of the veth pairs that exist.
    pub const fn veths(&self) -> &BTreeSet<String> {
        &self.veths
    }

    /// The netlink client.
    pub const fn netlink(&self) -> &Netlink {
        &self.netlink
    }

    /// The data path.
    pub const fn data_path(&self) -> &DataPath {
        &self.data_path
    }

    /// Writes the deadlines of holds whose endpoints are as in the last pass.
    ///
    /// # Errors
    /// The map cannot be written.
    pub fn renew_holds(&mut self, shown: &Shown) -> anyhow::Result<()> {
        self.data_path.hold(&shown.deadlines)
    }

    /// Runs one pass and returns whether the tables are complete. Steps that failed are in [`Reconciler::failures`]
    /// afterwards.
    pub async fn run(&mut self, input: &ReconcileInput<'_>) -> bool {
        self.device_failures.clear();
        let is_routine = self.is_routine(input);
        let mut pass = Pass { previous: std::mem::take(&mut self.failures), current: BTreeMap::new() };
        let complete = self.run_steps(input, &mut pass).await.unwrap_or_else(|error| {
            pass.record_failure("read the kernel's state", &error);
            self.forget();
            self.interfaces = None;
            false
        });
        if complete && pass.current.is_empty() && is_routine {
            self.visits.interfaces.clone_from(&self.interfaces);
        }
        self.failures = pass.current;
        complete
    }

    async fn run_steps(&mut self, input: &ReconcileInput<'_>, pass: &mut Pass) -> anyhow::Result<bool> {
        pass.record(&"hold new connections", self.data_path.hold(&input.shown.deadlines));
        self.tunnel_device(input, pass).await?;
        self.tunnel_routes(input, pass).await?;
        self.tunnel_firewall(input, pass);
        let pinned = self.pins();
        let changed = self.changed_containers(input);
        let changed = changed.as_ref();
        let devices = changed.map(|it| &it.devices);
        self.set_other_hooks_aside(changed);
        let observed = self.links(input, changed, pass).await?;
        let former = scope::take(&mut self.visits.ifindexes, devices);
        self.visits.ifindexes.extend(observed.ifindexes.clone());
        pinned?;
        self.namespaces(devices, &former.values().copied().collect(), pass);
        self.bridges(pass);
        let mut complete = self.policy_tables(input, changed, &observed.ifindexes, pass).await?;
        complete &= self.tables(input, changed, pass)?;
        // A full map of groups must not keep the node from serving.
        self.groups(input, pass);
        self.attach_new_endpoints(input, &observed.links, pass);
        match devices {
            Some(names) => names.iter().for_each(|name| drop(self.veths.take(name))),
            None => self.veths.clear(),
        }
        self.veths.extend(observed.links.veths.keys().cloned());
        complete &= self.services(input, changed, pass).await.unwrap_or_else(|error| {
            pass.record_failure("read the service tables", &error);
            false
        });
        self.floating(input, pass).await?;
        self.mark_subnets(input, &observed.links, pass).await;
        self.host_stack(input, &observed.links, pass).await?;
        self.host_names(input);
        self.translations(input, &observed, pass);
        self.programs(input, changed, &observed, pass)?;
        self.default_deny(changed);
        self.tunnel_peers(input, &observed, pass);
        self.translations(input, &observed, pass);
        self.egress(input, changed).await?;
        Ok(complete)
    }
}

/// The failures of the previous pass, and those of this one.
#[derive(Default)]
struct Pass {
    previous: BTreeMap<String, FailedAction>,
    current: BTreeMap<String, FailedAction>,
}

impl Pass {
    fn record(&mut self, action: &impl Display, result: anyhow::Result<()>) {
        if let Err(error) = result {
            self.record_failure(action, &error);
        }
    }

    fn record_failure(&mut self, action: impl Display, error: &anyhow::Error) {
        let action = action.to_string();
        let cause = format!("{error:#}");
        let attempts = self.previous.get(&action).map_or(0, |failure| failure.attempts) + 1;
        if attempts == 1 {
            warn!(action, cause, "a step failed; the agent retries it");
        }
        self.current.insert(action.clone(), FailedAction { action, cause, attempts });
    }
}
