//! The reconciler's steps that write the BPF maps.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context as _;
use overlay_api::model::NodeId;
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::config::MeshHook;
use overlay_core::datapath::reconcile::scope::Changed;
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, Program, ServiceAction, ServiceTables, Tables,
};
use overlay_core::datapath::reconcile::{desired, plan};
use overlayd_kernel::repairs;
use tracing::debug;

use super::{Pass, ReconcileInput, Reconciler};

impl<'a> ReconcileInput<'a> {
    fn for_services(
        &self,
        host: &'a desired::Host<'a>,
        found: desired::ObservedHost<'a>,
    ) -> desired::ServiceInput<'a> {
        desired::ServiceInput {
            host,
            intent: self.intent,
            view: self.view,
            attachments: &self.shown.endpoints,
            found,
        }
    }

    fn observed_host(
        &self,
        ifindexes: &'a BTreeMap<String, u32>,
        addresses: &'a BTreeMap<IpAddr, AddressEntry>,
        tables: &'a ServiceTables,
        lost_for: &'a BTreeMap<IpAddr, Duration>,
    ) -> desired::ObservedHost<'a> {
        let direct = &self.reachability.direct;
        let round_trips = &*self.reachability.round_trips;
        desired::ObservedHost { ifindexes, addresses, tables, direct, lost_for, round_trips, now: self.now }
    }
}

impl Reconciler {
    /// Checks the maps' pins whenever the hooks are read again, which does not wait for the turn of large tables.
    pub(super) fn pins(&mut self) -> anyhow::Result<()> {
        if self.is_resync() && !self.data_path.repair_pins()?.is_empty() {
            repairs::report(format!("the pins or the mount of {}", self.config.bpf_dir.display()));
            self.visits.interfaces = None;
        }
        Ok(())
    }

    pub(super) fn tables(
        &mut self,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let mut observed = match self.tables.take() {
            Some(tables) => tables,
            None => {
                let tables = self.data_path.observe().context("cannot read the data path's maps")?;
                if self.left.tables.take().is_some_and(|left| left != tables) {
                    repairs::report("the BPF maps of endpoints and peers");
                }
                self.planner.compare_all(&tables);
                tables
            }
        };
        let host = input.host(&self.config, self.mark);
        self.planner.update(
            &host,
            input.intent,
            input.view,
            &input.shown.endpoints,
            &self.visits.usable,
            changed,
        );
        let is_written = self.write_tables(&mut observed, input.intent, input.view, input.complete, pass);
        self.tables = Some(observed);
        Ok(input.complete && is_written)
    }

    /// Runs a short pass, which writes only the entries of these nodes' endpoints and groups, and of the services that they are backends of.
    /// Nothing else may have changed since the last pass; see [`overlay_core::datapath::reconcile::scope`].
    /// Returns false if a whole pass is needed all the same.
    pub fn follow_endpoints(&mut self, input: &ReconcileInput<'_>, nodes: &[NodeId]) -> bool {
        let Some(mut observed) = self.tables.take_if(|_| self.failures.is_empty()) else { return false };
        let mut pass = Pass::default();
        self.planner.update_endpoints(input.view, nodes);
        let is_written = self.follow_security_identities(input, &mut pass)
            && self.write_tables(&mut observed, input.intent, input.view, input.complete, &mut pass)
            && self.follow_backends(input, &mut pass).is_some();
        self.tables = Some(observed);
        let is_written = is_written && self.groups(input, &mut pass);
        self.failures = pass.current;
        is_written
    }

    fn follow_backends(&mut self, input: &ReconcileInput<'_>, pass: &mut Pass) -> Option<()> {
        let mut index = self.services.index.take()?;
        let addresses = BTreeMap::new();
        let lost_for = input.lost_for();
        let found =
            input.observed_host(&self.visits.usable, &addresses, self.services.tables.as_ref()?, &lost_for);
        let host = input.host(&self.config, self.mark);
        let (desired, observed) = index.follow_backends(input.for_services(&host, found))?;
        let mut all = self.services.tables.take()?;
        let is_written = self.write_services(input, plan::plan_services(&desired, &observed), &mut all, pass);
        self.services.tables = Some(all);
        is_written.then(|| self.services.index = Some(index))
    }

    /// Returns whether all steps have succeeded. Later entries refer to earlier ones, so the first failure ends the step, and the next
    /// pass continues.
    fn write_services(
        &mut self,
        input: &ReconcileInput<'_>,
        plan: Vec<ServiceAction>,
        observed: &mut ServiceTables,
        pass: &mut Pass,
    ) -> bool {
        for action in plan {
            debug!(%action, "service");
            if let Err(error) = self.data_path.apply_service(&action) {
                pass.record_failure(&action, &error);
                return false;
            }
            self.note_backend(input, &action, observed);
            observed.apply(&action);
        }
        self.reset_stranded(input);
        true
    }

    /// Returns whether all steps have succeeded.
    fn write_tables(
        &mut self,
        observed: &mut Tables,
        intent: &Intent,
        view: &View,
        complete: bool,
        pass: &mut Pass,
    ) -> bool {
        let mut actions = self.planner.plan(observed, complete);
        let kept = LazyCell::new(|| view.vteps_to_keep());
        plan::spare_peers(&mut actions, observed, intent, |vtep| kept.contains_key(vtep));
        let mut is_written = true;
        for action in actions {
            debug!(%action, "table");
            let result = self.data_path.apply(&action);
            if result.is_ok() {
                observed.apply(&action);
            }
            is_written &= result.is_ok();
            pass.record(&action, result);
        }
        is_written
    }

    /// Writes the service tables. It computes only the services that have changed, unless it reads the tables again or audits them.
    pub(super) async fn services(
        &mut self,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let may_follow = self.services.tables.is_some() && self.audit.is_none() && input.complete;
        let index = self.services.index.take().filter(|_| may_follow);
        let mut now = match self.services.tables.take() {
            Some(services) => services,
            None => self.data_path.observe_services().context("cannot read the data path's maps")?,
        };
        if self.left.services.take().is_some_and(|left| left != now) {
            repairs::report("the BPF maps of services");
        }
        let mut addresses = self.host_addresses().await?;
        for ip in input.floating.entries.keys() {
            addresses.insert(*ip, self.entry_of_floating(*ip).await?);
        }
        let host = input.host(&self.config, self.mark);
        let lost_for = input.lost_for();
        let found = input.observed_host(&self.visits.usable, &addresses, &now, &lost_for);
        let service_input = input.for_services(&host, found);
        let part = index.and_then(|mut index| Some((index.follow(service_input, changed)?, index)));
        let (part, index) = part.unzip();
        let (desired, observed) = match part {
            Some((desired, observed)) => (desired, Some(observed)),
            None => (desired::services(service_input, input.complete), None),
        };
        for shortage in &desired.shortages {
            pass.record_failure(shortage.action(), &anyhow::Error::new(shortage.clone()));
        }
        if !desired.tables.ports.is_empty() || observed.is_some() && !now.ports.is_empty() {
            // Verifying them takes a while, and a port should open on all hooks at once.
            let has_xdp = self.config.mesh_hook == MeshHook::Xdp && !input.intent.encryption().needs_tunnel();
            let xdp = has_xdp.then_some(Program::XdpUnderlay);
            for program in xdp.into_iter().chain([Program::TcClient]) {
                pass.record(&format!("load {program}"), self.data_path.load_program(program));
            }
        }
        let complete = self.write_services(
            input,
            plan::plan_services(&desired, observed.as_ref().unwrap_or(&now)),
            &mut now,
            pass,
        );
        if complete && input.complete && desired.shortages.is_empty() {
            let host = input.host(&self.config, self.mark);
            let found = input.observed_host(&self.visits.usable, &addresses, &now, &lost_for);
            let index = index.unwrap_or_else(|| desired::ServiceIndex::of(input.for_services(&host, found)));
            self.services.index = Some(index);
        }
        self.services.tables = Some(now);
        if complete {
            self.audit_tables(&desired)?;
        }
        Ok(complete)
    }
}
