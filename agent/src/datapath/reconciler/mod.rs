//! Applies the core's plans to the kernel: the agent's devices and routes, the tables in the BPF maps, and the programs' hooks.
//! A thread of its own keeps the firewall's rules as the reconciler asks.
//!
//! One pass handles devices, then policies, tables, bans, services and hooks, in this order. The tables name devices by their index, an
//! endpoint gets its entries only after its guard, and a program is attached to a device only after the tables are complete. The
//! program of a new endpoint is attached before the services are written, because services send clients to the endpoint. A step
//! that fails is stored, and the next pass tries it again.
//!
//! Each step has a struct for what it remembers. It gets the [`Kernel`], the input, and what it needs of other steps as arguments.

mod audit;
mod bans;
mod egress;
mod floating;
mod groups;
mod hooks;
mod host_stack;
mod links;
mod moves;
mod observation;
mod policies;
mod reservations;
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
use overlay_api::model::{EndpointId, NodeId, ServiceId};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Attachment;
use overlay_core::cluster::reachability::ReachabilityReport;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::config::Config;
use overlay_core::containers::holds::Shown;
use overlay_core::datapath::reconcile::desired;
use overlay_core::datapath::reconcile::floating::DesiredFloating;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::datapath::reconcile::mesh::Mesh;
use overlay_core::datapath::tunnel::SecretKey;
use overlay_core::multicast::Memberships;
use overlayd_kernel::bpf::DataPath;
use overlayd_kernel::netlink::{Netlink, NetlinkEvent};
use overlayd_kernel::{clock, repairs};
use tracing::warn;

pub use self::audit::Audit;
use self::audit::Auditor;
pub use self::bans::BanMaps;
use self::egress::Egress;
use self::floating::FloatingIps;
pub use self::floating::Surroundings;
use self::groups::GroupMaps;
use self::hooks::Hooks;
pub use self::host_stack::HostStack;
use self::links::Devices;
pub use self::observation::Kernel;
pub use self::policies::Policies;
use self::reservations::Reservations;
use self::tables::{EndpointTables, Services};
use self::tunnel::Tunnel;
use self::visits::Visits;
use crate::bans::Bans;
use crate::node::state::TunnelState;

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
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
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
    /// Whether the node is locked out, so that it lets no other machine in. `intent` then lacks the published ports and the floating IPs.
    pub is_locked_out: bool,
    /// Whether the node comes back after its host's boot, and has not had its underlay since. It has no clients yet.
    pub is_booting: bool,
    /// Whether its tables have been complete.
    pub is_serving: bool,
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
    pub(crate) kernel: Kernel,
    visits: Visits,
    auditor: Auditor,
    tunnel: Tunnel,
    devices: Devices,
    pub(crate) policies: Policies,
    tables: EndpointTables,
    groups: GroupMaps,
    pub(crate) bans: BanMaps,
    services: Services,
    floating: FloatingIps,
    pub(crate) host_stack: HostStack,
    reservations: Reservations,
    hooks: Hooks,
    egress: Egress,
    failures: Failures,
}

impl Reconciler {
    /// Continues with what an earlier run left in the kernel. `mark` is the mark of the data path's own packets.
    pub fn new(config: Config, netlink: Netlink, data_path: DataPath, mark: u32, bans: Bans) -> Self {
        let (host_stack, reservations) = (HostStack::start(&config), Reservations::start(&config));
        Self {
            kernel: Kernel::new(config, netlink, data_path, mark),
            visits: Visits::default(),
            auditor: Auditor::default(),
            tunnel: Tunnel::default(),
            devices: Devices::default(),
            policies: Policies::start(),
            tables: EndpointTables::default(),
            groups: GroupMaps::default(),
            bans: BanMaps::new(bans),
            services: Services::default(),
            floating: FloatingIps::default(),
            host_stack,
            reservations,
            hooks: Hooks::default(),
            egress: Egress::default(),
            failures: Failures::default(),
        }
    }

    /// Makes the next pass read the tables and hooks again, so that it finds changes that others made. The kernel
    /// reports no such changes.
    pub fn forget(&mut self) {
        self.visits.interfaces = None;
        self.policies.forget();
        self.tables.forget();
        self.bans.forget();
        self.services.forget();
        self.forget_small_state();
    }

    /// Does the same periodically, but keeps large tables, and what it knows of many containers, until it is their turn. Returns whether
    /// it is that of the containers.
    pub fn resync(&mut self) -> bool {
        self.policies.resync();
        self.tables.resync();
        self.services.resync();
        self.forget_small_state();
        self.visits.resync(self.devices.veths.len())
    }

    fn forget_small_state(&mut self) {
        self.kernel.forget_routes();
        self.hooks.forget();
        self.groups.forget();
        self.tunnel.forget();
    }

    /// Takes note of the kernel's events, and returns whether they need a pass.
    pub async fn handle_events(&mut self, events: &BTreeSet<NetlinkEvent>) -> bool {
        let touched = self.devices.forget_rules(&self.kernel, events);
        let may_need_rules = !touched.is_empty();
        self.visits.touched.extend(touched);
        self.kernel.handle_events(events).await || may_need_rules
    }

    /// Returns the time until a pass is due without an event.
    pub fn next_step(&self) -> Option<Duration> {
        self.tunnel.next_step()
    }

    /// Makes the next pass carry out `audit`.
    pub fn plan_audit(&mut self, audit: Audit) {
        if matches!(audit, Audit::Repair(_)) {
            self.forget();
        }
        self.auditor.audit = Some(audit);
    }

    /// Ends the audit, and returns the services whose Maglev tables it has found changed.
    pub fn end_audit(&mut self) -> BTreeSet<ServiceId> {
        std::mem::take(&mut self.auditor).damaged_tables
    }

    /// Looks at what the floating addresses of this intent depend on.
    ///
    /// # Errors
    /// The kernel fails.
    pub async fn surroundings(&mut self, intent: &Intent) -> anyhow::Result<Surroundings> {
        self.floating.surroundings(&mut self.kernel, intent, self.services.has_backend()).await
    }

    /// Gives the flow table room for so many flows, which replaces all programs. Returns whether it did.
    pub fn grow_flow_table(&mut self, flows: u32) -> bool {
        let Kernel { config, data_path, .. } = &mut self.kernel;
        // Copying a large table takes seconds.
        let grown = tokio::task::block_in_place(|| data_path.grow_flow_table(flows, &config.idle));
        grown.unwrap_or_else(|error| {
            warn!(flows, error = format!("{error:#}"), "the flow table cannot grow");
            self.forget();
            false
        })
    }

    /// The tunnel, if this node has one.
    pub const fn tunnel(&self) -> Option<&TunnelState> {
        self.tunnel.state.as_ref()
    }

    /// The failed steps, which the next pass tries again.
    pub fn failures(&self) -> Vec<FailedAction> {
        self.failures.steps.values().cloned().collect()
    }

    /// Why the last pass could not create or change this device.
    pub fn failure_of_device(&self, device: &str) -> Option<&str> {
        self.failures.of_devices.get(device).map(String::as_str)
    }

    /// The hook where the mesh program runs since the last pass.
    pub const fn mesh(&self) -> &Mesh {
        &self.hooks.mesh
    }

    /// The host ends of the veth pairs that exist.
    pub const fn veths(&self) -> &BTreeSet<String> {
        &self.devices.veths
    }

    /// The data path.
    pub const fn data_path(&self) -> &DataPath {
        &self.kernel.data_path
    }

    /// Writes the deadlines of holds whose endpoints are as in the last pass.
    ///
    /// # Errors
    /// The map cannot be written.
    pub fn renew_holds(&mut self, shown: &Shown) -> anyhow::Result<()> {
        self.kernel.data_path.hold(&shown.deadlines)
    }

    /// Runs one pass and returns whether the tables are complete. Steps that failed are in [`Reconciler::failures`]
    /// afterwards.
    pub async fn run(&mut self, input: &ReconcileInput<'_>) -> bool {
        let is_routine = self.is_routine(input);
        let previous = std::mem::take(&mut self.failures);
        let mut pass =
            Pass { is_resync: self.hooks.attached.is_none(), previous, failures: Failures::default() };
        let complete = self.run_steps(input, is_routine, &mut pass).await.unwrap_or_else(|error| {
            pass.record_failure("read the kernel's state", &error);
            self.forget();
            self.kernel.interfaces = None;
            false
        });
        if complete && pass.failures.steps.is_empty() && is_routine {
            self.visits.interfaces.clone_from(&self.kernel.interfaces);
        }
        self.failures = pass.failures;
        complete
    }

    /// Whether a pass is like any other. Such a one may rely on the last, and the next on it.
    fn is_routine(&self, input: &ReconcileInput<'_>) -> bool {
        input.complete
            && input.underlay.is_some()
            && *input.shown.endpoints == *input.attachments
            && self.auditor.audit.is_none()
            && !self.kernel.data_path.needs_handover()
    }

    async fn run_steps(
        &mut self,
        input: &ReconcileInput<'_>,
        is_routine: bool,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let Self {
            kernel,
            visits,
            auditor,
            tunnel,
            devices,
            policies,
            tables,
            services,
            host_stack,
            hooks,
            ..
        } = self;
        pass.record(&"hold new connections", kernel.data_path.hold(&input.shown.deadlines));
        tunnel.set_device(kernel, input, pass).await?;
        tunnel.set_routes(kernel, input, pass).await?;
        host_stack.admit_tunnel(kernel, input, pass);

        let pinned = repair_pins(kernel, visits, pass);
        let changed = visits.changed(kernel, input, is_routine, devices, &self.floating);
        let changed = changed.as_ref();
        let only = changed.map(|it| &it.devices);
        hooks.set_others_aside(changed, policies.hooks(changed));
        let observed = devices.apply(kernel, input, changed, auditor, pass).await?;
        let former = devices.note_indexes(only, &observed);
        pinned?;
        devices.write_namespaces(kernel, only, &former, pass);
        devices.write_bridges(kernel, pass);

        let mut complete = policies.apply(kernel, input, changed, &devices.ifindexes, tables, pass).await?;
        policies.note_usable(only, &observed.ifindexes);
        complete &= tables.apply(kernel, input, changed, &policies.usable, pass)?;
        // A full map of groups must not keep the node from serving.
        self.groups.apply(kernel, input, tables, pass);
        hooks.attach_new_endpoints(kernel, input, &observed.links, &devices.veths, pass);
        devices.note_veths(only, &observed.links);
        complete &= self.bans.apply(kernel, input, pass);
        host_stack.guard_docker_ports(kernel, input, changed, &self.bans, pass);
        let screens = host_stack.screens(kernel, input, pass).await?;
        complete &= services.screen(kernel, screens, pass);
        let written = services.apply(kernel, input, changed, &policies.usable, auditor, pass).await;
        complete &= written.unwrap_or_else(|error| {
            pass.record_failure("read the service tables", &error);
            false
        });
        self.reservations.apply(input, services.observed.as_ref(), pass);
        self.floating.apply(kernel, input, screens, pass).await?;

        host_stack.mark_subnets(kernel, input, &observed.links, pass).await;
        let maps = (tables.observed.as_ref(), services.observed.as_ref());
        host_stack.apply(kernel, input, &observed.links, maps, &visits.of_host, pass).await?;
        host_stack.hold_subnets(kernel, input, &visits.of_host, pass).await;
        host_stack.set_names(kernel, input, &visits.of_host);

        tunnel.set_translations(kernel, input, &observed, pass);
        hooks.apply(kernel, input, &observed, services.observed.as_ref(), policies.hooks(changed), pass)?;
        policies.default_deny(kernel, changed, |program, ifname| hooks.runs(kernel, program, ifname));
        tunnel.set_peers(kernel, input, &observed, pass);
        tunnel.set_translations(kernel, input, &observed, pass);
        self.egress.apply(kernel, input, changed, host_stack).await?;
        Ok(complete)
    }

    /// Runs a short pass, which writes only the entries of these nodes' endpoints and groups, and of the services that they are backends of.
    /// Nothing else may have changed since the last pass; see [`overlay_core::datapath::reconcile::scope`].
    /// Returns false if a whole pass is needed all the same.
    pub fn follow_endpoints(&mut self, input: &ReconcileInput<'_>, nodes: &[NodeId]) -> bool {
        let Self { kernel, policies, tables, groups, services, failures, .. } = self;
        let Some(mut observed) = tables.observed.take_if(|_| failures.steps.is_empty()) else { return false };
        tables.planner.update_endpoints(input.view, nodes);
        let pass = &mut Pass::default();
        let is_written = policies.follow_endpoints(kernel, input, tables, pass)
            && tables.write(kernel, input, &mut observed, pass)
            && services.follow_backends(kernel, input, &policies.usable, pass).is_some();
        tables.observed = Some(observed);
        let is_written = is_written && groups.apply(kernel, input, tables, pass);
        *failures = std::mem::take(&mut pass.failures);
        is_written
    }
}

/// Checks the maps' pins whenever the hooks are read again, which does not wait for the turn of large tables.
fn repair_pins(kernel: &mut Kernel, visits: &mut Visits, pass: &Pass) -> anyhow::Result<()> {
    if pass.is_resync && !kernel.data_path.repair_pins()?.is_empty() {
        repairs::report(format!("the pins or the mount of {}", kernel.config.bpf_dir.display()));
        visits.interfaces = None;
    }
    Ok(())
}

/// What has failed in a pass.
#[derive(Default)]
struct Failures {
    steps: BTreeMap<String, FailedAction>,
    /// For each device, the cause of its first step that failed.
    of_devices: BTreeMap<String, String>,
}

/// The pass that runs.
#[derive(Default)]
struct Pass {
    /// Whether it reads the hooks from the kernel, and so looks for what others have changed.
    is_resync: bool,
    previous: Failures,
    failures: Failures,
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
        let attempts = self.previous.steps.get(&action).map_or(0, |failure| failure.attempts) + 1;
        if attempts == 1 {
            warn!(action, cause, "a step failed; the agent retries it");
        }
        self.failures.steps.insert(action.clone(), FailedAction { action, cause, attempts });
    }
}
