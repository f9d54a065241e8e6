//! The reconciler's steps that hold containers to their policies and to their limits on bandwidth.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use ipnet::IpNet;
use overlay_api::model::{EndpointId, NodeId, Vni};
use overlay_api::text::list;
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Attachment, NetnsId};
use overlay_core::containers::quarantine::{Address, Question};
use overlay_core::datapath::reconcile::desired::{
    DesiredPolicies, GuardedContainer, MAX_COMPILED_RULES, PolicyHost, container_id,
};
use overlay_core::datapath::reconcile::links::BridgePort;
use overlay_core::datapath::reconcile::plan::PolicyPlanner;
use overlay_core::datapath::reconcile::scope::{self, Changed, Resyncs};
use overlay_core::datapath::reconcile::tables::{PolicyAction, PolicyTables, Program};
use overlayd_kernel::firewall::default_deny::{self, DefaultDeny};
use overlayd_kernel::netns::{self, Follower};
use overlayd_kernel::{ports, repairs};
use tracing::{debug, warn};

use super::tables::EndpointTables;
use super::{Kernel, Pass, ReconcileInput};
use crate::node::state::Guarded;

const ON_BRIDGES: [Program; 2] = [Program::TcBridgeOut, Program::TcBridgeIn];

/// What the reconciler knows of the tables of policies.
pub struct Policies {
    desired: DesiredPolicies,
    planner: PolicyPlanner,
    /// The content of the policy tables. Nobody reports when others change it, so it is read again from time to time.
    observed: Option<PolicyTables>,
    /// The tables as the passes have left them. What differs from this, others have changed.
    left: Option<PolicyTables>,
    resyncs: Resyncs,
    is_first_pass: bool,
    /// Whether the connections must be judged again although the tables stay. An earlier agent may have ended before it had them
    /// judged by its last change.
    needs_judging: bool,
    /// The containers that have guards.
    pub(crate) guarded: Arc<Guarded>,
    /// The indexes of Overlay's devices that may carry traffic.
    pub(super) usable: BTreeMap<String, u32>,
    default_deny: Follower<DefaultDeny>,
}

impl Policies {
    pub(super) fn start() -> Self {
        Self {
            desired: DesiredPolicies::default(),
            planner: PolicyPlanner::default(),
            observed: None,
            left: None,
            resyncs: Resyncs::default(),
            is_first_pass: true,
            needs_judging: true,
            guarded: Arc::default(),
            usable: BTreeMap::new(),
            default_deny: Follower::start(),
        }
    }

    pub(super) fn forget(&mut self) {
        self.left = self.observed.take().or(self.left.take());
    }

    /// Forgets the tables if it is their turn to be read again.
    pub(super) fn resync(&mut self) {
        if self
            .observed
            .as_ref()
            .is_none_or(|it| self.resyncs.next_reads(it.rules.len() + it.security_identities.len()))
        {
            self.forget();
        }
    }

    /// The guarded containers that a pass visits.
    fn visited(&self, changed: Option<&Changed>) -> Vec<&Arc<GuardedContainer>> {
        let all = self.desired.containers();
        let Some(changed) = changed else { return all.values().collect() };
        changed.containers.iter().filter_map(|netns| all.get(netns)).collect()
    }

    /// The hooks on their bridges.
    pub(super) fn hooks(&self, changed: Option<&Changed>) -> impl Iterator<Item = (Program, String)> {
        let ports = self.visited(changed).into_iter().flat_map(|container| &container.bridges);
        ports.flat_map(|port| ON_BRIDGES.map(|program| (program, port.name.clone())))
    }

    /// Whether a device has a guard that enforces at least as much as it should.
    fn is_covered(&self, device: u32) -> bool {
        let Some(wanted) = self.desired.tables().guards.get(&device).filter(|it| it.is_enforced()) else {
            return true;
        };
        let present = self.observed.as_ref().filter(|it| it.is_on).and_then(|it| it.guards.get(&device));
        present.is_some_and(|it| it.is_enforced() && (it.egress_ip.is_some() || wanted.egress_ip.is_none()))
    }

    /// Whether each container has the rules that the last pass has computed.
    pub fn are_written(&self) -> bool {
        self.observed.as_ref().is_some_and(|it| it.guards == self.desired.tables().guards)
    }

    /// Returns the addresses under which the rules know another container than the one that `asker` has there now. The last pass had
    /// this intent and these facts. `None` if the tables could not be read.
    pub fn remembered(
        &self,
        intent: &Intent,
        view: &View,
        asker: NodeId,
        questions: &[Question],
    ) -> Option<BTreeSet<Address>> {
        let tables = self.observed.as_ref()?;
        let epochs = BTreeSet::from_iter(tables.guards.values().map(|guard| guard.epoch));
        let has_security_identity = |vni: Vni, address: IpAddr| {
            epochs
                .iter()
                .any(|epoch| tables.security_identities.contains_key(&(*epoch, Some(vni), address.into())))
        };
        let is_applied = |id: EndpointId| {
            self.are_written() && view.node_view(asker).is_some_and(|it| it.endpoints.contains_key(&id))
        };
        let is_remembered = |question: &&Question| {
            let (network, address) = question.address;
            intent.networks.get(&network).is_some_and(|network| has_security_identity(network.vni, address))
                && !question.successor.is_some_and(is_applied)
        };
        Some(questions.iter().filter(is_remembered).map(|question| question.address).collect())
    }

    /// Has the open connections judged again in the next pass.
    pub const fn judge_again(&mut self) {
        self.needs_judging = true;
    }

    /// Waits until a container can use no interface that its policies do not cover.
    pub fn default_deny_applied(&self, netns: NetnsId) -> impl Future<Output = ()> + use<> {
        self.default_deny.wait_for(netns)
    }

    /// Writes the tables of policies. Returns whether they are complete.
    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        ifindexes: &BTreeMap<String, u32>,
        tables: &EndpointTables,
        pass: &mut Pass,
    ) -> Result<bool> {
        let mut observed = match self.observed.take() {
            Some(tables) => tables,
            None => {
                self.planner.compare_all();
                kernel.data_path.observe_policies().context("cannot read the data path's maps")?
            }
        };
        if self.left.take().is_some_and(|left| left != observed) {
            repairs::report("the BPF maps of policies");
        }
        let bridge_subnets = self.want(kernel, input, changed, ifindexes).await?;
        if std::mem::take(&mut self.is_first_pass) {
            self.remove_former_default_deny(input, &observed).await;
        }
        let open = self.open_connections(kernel, &observed, changed).await;
        let (unconnected, connected): (Vec<_>, Vec<_>) =
            open.into_iter().partition(|(_, it)| it.other.port() == 0);
        // A connection that is not adopted is judged by its next packet. The sockets must be known before the first datagram is.
        let adopt = |kernel: &mut Kernel, all: &[(u32, ports::Connected)]| {
            if let Err(error) = all.iter().try_for_each(|(device, it)| kernel.data_path.adopt(*device, it)) {
                warn!("cannot tell the data path of the connections that are open: {error:#}");
            }
        };
        adopt(kernel, &unconnected);
        let is_written = self.write(kernel, tables, &mut observed, input.complete, pass);
        adopt(kernel, &connected);
        self.observed = Some(observed);

        let Policies { desired, guarded, .. } = self;
        let too_large = Vec::from_iter(desired.too_large());
        if !too_large.is_empty() {
            let cause = anyhow!(
                "{} need more than the {MAX_COMPILED_RULES} compiled rules of a node, so their containers are closed; \
                 use fewer port ranges, or fewer different selectors",
                list(&too_large, 3)
            );
            pass.record_failure("compile the policies", &cause);
        }
        if (desired.containers(), &bridge_subnets) != (&guarded.containers, &guarded.bridge_subnets) {
            *guarded = Arc::new(Guarded { containers: desired.containers().clone(), bridge_subnets });
        }
        Ok(is_written)
    }

    /// Notes which of the visited devices may carry traffic. An endpoint whose guard could not be written may not.
    pub(super) fn note_usable(&mut self, only: Option<&BTreeSet<String>>, visited: &BTreeMap<String, u32>) {
        scope::take(&mut self.usable, only);
        let covered: Vec<_> =
            visited.clone().into_iter().filter(|(_, device)| self.is_covered(*device)).collect();
        self.usable.extend(covered);
    }

    /// The short pass. Returns false if a whole one is needed.
    pub(super) fn follow_endpoints(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        tables: &EndpointTables,
        pass: &mut Pass,
    ) -> bool {
        if !self.desired.tables().is_on {
            return true;
        }
        let Some(mut observed) = self.observed.take() else { return false };
        let is_written = self.desired.update_endpoints(input.intent, input.view)
            && self.write(kernel, tables, &mut observed, input.complete, pass);
        self.observed = Some(observed);
        is_written
    }

    /// Computes the desired tables, and returns the subnets of the host's bridges if they matter.
    async fn want(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        ifindexes: &BTreeMap<String, u32>,
    ) -> Result<Vec<IpNet>> {
        // Without any guard, only the changed containers can need one.
        let candidates = changed.filter(|_| !self.desired.tables().is_on);
        if !DesiredPolicies::are_needed(
            input.intent,
            candidates.map_or(input.attachments, |it| &it.attachments),
        ) {
            self.desired = DesiredPolicies::default();
            return Ok(Vec::new());
        }
        let addresses = kernel.host_addresses().await?.into_keys().collect();
        let interfaces = kernel.interfaces.as_ref().context("the interfaces are unknown")?;
        let found = PolicyHost {
            ifindexes,
            addresses,
            bridge_subnets: interfaces.bridge_subnets(),
            bridges_beside: &|index| interfaces.bridges_beside(index, &kernel.config),
        };
        let host = input.host(&kernel.config, kernel.mark);
        self.desired.update(&host, input.intent, input.view, &input.shown.endpoints, found, changed);
        Ok(interfaces.bridge_subnets())
    }

    /// Returns whether all steps have succeeded.
    fn write(
        &mut self,
        kernel: &mut Kernel,
        tables: &EndpointTables,
        observed: &mut PolicyTables,
        complete: bool,
        pass: &mut Pass,
    ) -> bool {
        // A security identity goes only after its endpoint's other entries have.
        let tables = tables.last_known();
        let is_spared = |vni, address| tables.is_none_or(|it| it.neighbours.contains_key(&(vni, address)));
        let Policies { desired, planner, needs_judging, .. } = self;
        let mut plan = planner.plan(desired, observed, complete, is_spared);
        if std::mem::take(needs_judging) && plan.is_empty() && desired.tables().is_on {
            plan.push(PolicyAction::Judge(true));
        }
        let mut is_written = true;
        for action in plan {
            if is_written || action == PolicyAction::Judge(true) {
                debug!(%action, "policy");
                let result = kernel.data_path.apply_policy(&action).map(|()| observed.apply(&action));
                is_written &= result.is_ok();
                pass.record(&action, result);
            }
        }
        is_written
    }

    /// The connections and UDP sockets of running containers that no policy has watched so far, with their devices. No packet would
    /// tell who has opened them.
    async fn open_connections(
        &self,
        kernel: &Kernel,
        observed: &PolicyTables,
        changed: Option<&Changed>,
    ) -> Vec<(u32, ports::Connected)> {
        let is_watched =
            |tables: &PolicyTables, device| tables.guards.get(device).is_some_and(|it| it.is_watched);
        let mut all = Vec::new();
        for container in self.visited(changed) {
            let GuardedContainer { netns, endpoints, bridges, .. } = &**container;
            let is_running = |attachment: &Attachment| {
                let ifname = attachment.host_ifname(&kernel.config.veth_prefix);
                kernel.data_path.attached(Program::TcEndpoint, &ifname).unwrap_or(false)
            };
            let is_new = |device| is_watched(self.desired.tables(), device) && !is_watched(observed, device);
            let devices = endpoints.keys().chain(bridges.iter().map(|port| &port.ifindex));
            let is_newly_watched = devices.clone().any(is_new) && endpoints.values().any(is_running);
            if !is_newly_watched {
                continue;
            }
            let read = || Ok([ports::connections()?, ports::unconnected_udp()?].concat());
            for connection in netns::run_in(netns, read).await.unwrap_or_default() {
                if connection.own.ip().is_unspecified() {
                    all.extend(devices.clone().map(|device| (*device, connection)));
                    continue;
                }
                match endpoints
                    .iter()
                    .find(|(_, it)| it.endpoint.addresses().any(|own| own == connection.own.ip()))
                {
                    Some((device, _)) => all.push((*device, connection)),
                    None => all.extend(bridges.iter().map(|port| (port.ifindex, connection))),
                }
            }
        }
        all
    }

    /// Lets each container with an enforced policy or an egress IP use the interfaces that are guarded by now, and no others.
    pub(super) fn default_deny(
        &self,
        kernel: &Kernel,
        changed: Option<&Changed>,
        runs: impl Fn(Program, &str) -> bool,
    ) {
        let Policies { desired, default_deny: follower, .. } = self;
        let Some(interfaces) = &kernel.interfaces else {
            return;
        };
        let is_guarded = |port: &&BridgePort| {
            self.is_covered(port.ifindex) && ON_BRIDGES.iter().all(|it| runs(*it, &port.name))
        };
        let rules_of = |GuardedContainer { netns, endpoints, bridges, .. }: &GuardedContainer| {
            desired.tables().guards.get(endpoints.keys().next()?).filter(|guard| guard.is_enforced())?;
            let own = endpoints.keys().filter_map(|device| interfaces.far_index(*device));
            let indexes = own.chain(bridges.iter().filter(is_guarded).map(|port| port.far_index)).collect();
            Some((netns.id, DefaultDeny { netns: netns.clone(), indexes }))
        };
        let rules = self.visited(changed).into_iter().filter_map(|it| rules_of(it));
        follower.update(changed.map(|it| &it.containers), rules.collect());
    }

    /// Removes the default-deny rules of containers whose policies have gone while no agent ran.
    async fn remove_former_default_deny(&self, input: &ReconcileInput<'_>, observed: &PolicyTables) {
        let enforced = |tables: &PolicyTables| {
            BTreeSet::from_iter(tables.guards.values().filter(|it| it.is_enforced()).map(|it| it.container))
        };
        let former = &enforced(observed) - &enforced(self.desired.tables());
        for attachment in input.attachments.values().filter(|it| former.contains(&container_id(&it.netns))) {
            if let Err(error) = default_deny::remove(&attachment.netns).await {
                debug!("cannot open the interfaces of {}: {error:#}", attachment.endpoint.name);
            }
        }
    }
}
