//! The reconciler's steps that hold containers to their policies and to their limits on bandwidth.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use ipnet::IpNet;
use overlay_api::model::{Attachment, NetnsId, Vni};
use overlay_api::text::list;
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
use tracing::debug;

use super::{Pass, ReconcileInput, Reconciler};
use crate::node::state::Guarded;

const ON_BRIDGES: [Program; 2] = [Program::TcBridgeOut, Program::TcBridgeIn];

/// What the reconciler knows of the tables of policies.
pub(super) struct Policies {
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
    guarded: Arc<Guarded>,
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
}

impl Reconciler {
    /// The containers that have guards.
    pub const fn guarded(&self) -> &Arc<Guarded> {
        &self.policies.guarded
    }

    /// Whether each container has the rules that the last pass has computed.
    pub fn has_policies(&self) -> bool {
        self.policies.observed.as_ref().is_some_and(|it| it.guards == self.policies.desired.tables().guards)
    }

    /// Tells whether the rules of a container know an endpoint under an address. `None` if the tables could not be read.
    pub fn security_identity_lookup(&self) -> Option<impl Fn(Vni, IpAddr) -> bool> {
        let tables = self.policies.observed.as_ref()?;
        let epochs = BTreeSet::from_iter(tables.guards.values().map(|guard| guard.epoch));
        Some(move |vni: Vni, address: IpAddr| {
            epochs
                .iter()
                .any(|epoch| tables.security_identities.contains_key(&(*epoch, Some(vni), address.into())))
        })
    }

    /// Has the open connections judged again in the next pass.
    pub const fn judge_again(&mut self) {
        self.policies.needs_judging = true;
    }

    /// Waits until a container can use no interface that its policies do not cover.
    pub fn default_deny_applied(&self, netns: NetnsId) -> impl Future<Output = ()> + use<> {
        self.policies.default_deny.wait_for(netns)
    }

    /// Writes the tables of policies. Returns whether they are complete, and notes which of the visited devices may carry traffic: an endpoint whose
    /// guard could not be written is not among them.
    pub(super) async fn policy_tables(
        &mut self,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        ifindexes: &BTreeMap<String, u32>,
        pass: &mut Pass,
    ) -> Result<bool> {
        let mut observed = match self.policies.observed.take() {
            Some(tables) => tables,
            None => {
                self.policies.planner.compare_all();
                self.data_path.observe_policies().context("cannot read the data path's maps")?
            }
        };
        if self.policies.left.take().is_some_and(|left| left != observed) {
            repairs::report("the BPF maps of policies");
        }
        let bridge_subnets = self.want_policies(input, changed).await?;
        if std::mem::take(&mut self.policies.is_first_pass) {
            self.remove_former_default_deny(input, &observed).await;
        }
        let open = self.open_connections(&observed, changed).await;
        let is_written = self.write_policies(&mut observed, input.complete, pass);
        // A connection that is not adopted is judged by its next packet.
        let _ = open.iter().try_for_each(|(device, connection)| self.data_path.adopt(*device, connection));
        self.policies.observed = Some(observed);

        let Policies { desired, guarded, .. } = &mut self.policies;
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
        scope::take(&mut self.visits.usable, changed.map(|it| &it.devices));
        let covered = ifindexes.clone().into_iter().filter(|(_, device)| self.policies.is_covered(*device));
        self.visits.usable.extend(covered);
        Ok(is_written)
    }

    /// The short pass. Returns false if a whole one is needed.
    pub(super) fn follow_security_identities(&mut self, input: &ReconcileInput<'_>, pass: &mut Pass) -> bool {
        if !self.policies.desired.tables().is_on {
            return true;
        }
        let Some(mut observed) = self.policies.observed.take() else { return false };
        let is_written = self.policies.desired.update_endpoints(input.intent, input.view)
            && self.write_policies(&mut observed, input.complete, pass);
        self.policies.observed = Some(observed);
        is_written
    }

    /// Computes the desired tables, and returns the subnets of the host's bridges if they matter.
    async fn want_policies(
        &mut self,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
    ) -> Result<Vec<IpNet>> {
        // Without any guard, only the changed containers can need one.
        let candidates = changed.filter(|_| !self.policies.desired.tables().is_on);
        if !DesiredPolicies::are_needed(
            input.intent,
            candidates.map_or(input.attachments, |it| &it.attachments),
        ) {
            self.policies.desired = DesiredPolicies::default();
            return Ok(Vec::new());
        }
        let addresses = self.host_addresses().await?.into_keys().collect();
        let interfaces = self.interfaces.as_ref().context("the interfaces are unknown")?;
        let found = PolicyHost {
            ifindexes: &self.visits.ifindexes,
            addresses,
            bridge_subnets: interfaces.bridge_subnets(),
            bridges_beside: &|index| interfaces.bridges_beside(index, &self.config),
        };
        let host = input.host(&self.config, self.mark);
        self.policies.desired.update(&host, input.intent, input.view, &input.shown.endpoints, found, changed);
        Ok(interfaces.bridge_subnets())
    }

    /// Returns whether all steps have succeeded.
    fn write_policies(&mut self, observed: &mut PolicyTables, complete: bool, pass: &mut Pass) -> bool {
        // A security identity goes only after its endpoint's other entries have.
        let tables = self.tables.as_ref().or(self.left.tables.as_ref());
        let is_spared = |vni, address| tables.is_none_or(|it| it.neighbours.contains_key(&(vni, address)));
        let Policies { desired, planner, needs_judging, .. } = &mut self.policies;
        let mut plan = planner.plan(desired, observed, complete, is_spared);
        if std::mem::take(needs_judging) && plan.is_empty() && desired.tables().is_on {
            plan.push(PolicyAction::Judge(true));
        }
        let mut is_written = true;
        for action in plan {
            if is_written || action == PolicyAction::Judge(true) {
                debug!(%action, "policy");
                let result = self.data_path.apply_policy(&action).map(|()| observed.apply(&action));
                is_written &= result.is_ok();
                pass.record(&action, result);
            }
        }
        is_written
    }

    /// The connections of running containers that no policy has watched so far, with their devices. No packet would tell who has
    /// opened them.
    async fn open_connections(
        &self,
        observed: &PolicyTables,
        changed: Option<&Changed>,
    ) -> Vec<(u32, ports::Connected)> {
        let is_watched =
            |tables: &PolicyTables, device| tables.guards.get(device).is_some_and(|it| it.is_watched);
        let mut all = Vec::new();
        for container in self.policies.visited(changed) {
            let GuardedContainer { netns, endpoints, bridges, .. } = &**container;
            let is_running = |attachment: &Attachment| {
                let ifname = attachment.host_ifname(&self.config.veth_prefix);
                self.data_path.attached(Program::TcEndpoint, &ifname).unwrap_or(false)
            };
            let is_new =
                |device| is_watched(self.policies.desired.tables(), device) && !is_watched(observed, device);
            let mut devices = endpoints.keys().chain(bridges.iter().map(|port| &port.ifindex));
            let is_newly_watched = devices.any(is_new) && endpoints.values().any(is_running);
            if !is_newly_watched {
                continue;
            }
            for connection in netns::run_in(netns, || Ok(ports::connections()?)).await.unwrap_or_default() {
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
    pub(super) fn default_deny(&self, changed: Option<&Changed>) {
        let Policies { desired, default_deny: follower, .. } = &self.policies;
        let Some(interfaces) = &self.interfaces else {
            return;
        };
        let runs = |program, name: &String| {
            self.hooks.as_ref().is_some_and(|hooks| hooks.contains_key(&(program, name.clone())))
                || self.data_path.runs_earlier_program(program, name).unwrap_or(false)
        };
        let is_guarded = |port: &&BridgePort| {
            self.policies.is_covered(port.ifindex) && ON_BRIDGES.iter().all(|it| runs(*it, &port.name))
        };
        let rules_of = |GuardedContainer { netns, endpoints, bridges, .. }: &GuardedContainer| {
            desired.tables().guards.get(endpoints.keys().next()?).filter(|guard| guard.is_enforced())?;
            let own = endpoints.keys().filter_map(|device| interfaces.far_index(*device));
            let indexes = own.chain(bridges.iter().filter(is_guarded).map(|port| port.far_index)).collect();
            Some((netns.id, DefaultDeny { netns: netns.clone(), indexes }))
        };
        let rules = self.policies.visited(changed).into_iter().filter_map(|it| rules_of(it));
        follower.update(changed.map(|it| &it.containers), rules.collect());
    }

    /// Removes the default-deny rules of containers whose policies have gone while no agent ran.
    async fn remove_former_default_deny(&self, input: &ReconcileInput<'_>, observed: &PolicyTables) {
        let enforced = |tables: &PolicyTables| {
            BTreeSet::from_iter(tables.guards.values().filter(|it| it.is_enforced()).map(|it| it.container))
        };
        let former = &enforced(observed) - &enforced(self.policies.desired.tables());
        for attachment in input.attachments.values().filter(|it| former.contains(&container_id(&it.netns))) {
            if let Err(error) = default_deny::remove(&attachment.netns).await {
                debug!("cannot open the interfaces of {}: {error:#}", attachment.endpoint.name);
            }
        }
    }
}
