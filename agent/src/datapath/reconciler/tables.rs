//! The reconciler's steps that write the BPF maps.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context as _;
use overlay_core::config::MeshHook;
use overlay_core::datapath::reconcile::plan::Planner;
use overlay_core::datapath::reconcile::scope::{Changed, Resyncs};
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, Lookups, Program, ServiceAction, ServiceTables, Tables,
};
use overlay_core::datapath::reconcile::{desired, plan};
use overlayd_kernel::repairs;
use tracing::debug;

use super::audit::Auditor;
use super::stranded::Stranded;
use super::{Kernel, Pass, ReconcileInput};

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

/// The tables of endpoints and peers.
#[derive(Default)]
pub(super) struct EndpointTables {
    pub(super) planner: Planner,
    /// Their content. Nobody reports when others change it, so it is read again from time to time.
    pub(super) observed: Option<Tables>,
    /// The tables as the passes have left them. What differs from this, others have changed.
    left: Option<Tables>,
    resyncs: Resyncs,
}

impl EndpointTables {
    pub(super) fn last_known(&self) -> Option<&Tables> {
        self.observed.as_ref().or(self.left.as_ref())
    }

    pub(super) fn forget(&mut self) {
        self.left = self.observed.take();
    }

    /// Forgets the tables if it is their turn to be read again.
    pub(super) fn resync(&mut self) {
        self.observed.take_if(|tables| self.resyncs.next_reads(tables.fdb.len() + tables.neighbours.len()));
        self.left = None;
    }

    pub(super) fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        usable: &BTreeMap<String, u32>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let mut observed = match self.observed.take() {
            Some(tables) => tables,
            None => {
                let tables = kernel.data_path.observe().context("cannot read the data path's maps")?;
                if self.left.take().is_some_and(|left| left != tables) {
                    repairs::report("the BPF maps of endpoints and peers");
                }
                self.planner.compare_all(&tables);
                tables
            }
        };
        let host = input.host(&kernel.config, kernel.mark);
        self.planner.update(&host, input.intent, input.view, &input.shown.endpoints, usable, changed);
        let is_written = self.write(kernel, input, &mut observed, pass);
        self.observed = Some(observed);
        Ok(input.complete && is_written)
    }

    /// Returns whether all steps have succeeded.
    pub(super) fn write(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        observed: &mut Tables,
        pass: &mut Pass,
    ) -> bool {
        let ReconcileInput { intent, view, complete, .. } = *input;
        let mut actions = self.planner.plan(observed, complete);
        let kept = LazyCell::new(|| view.vteps_to_keep());
        plan::spare_peers(&mut actions, observed, intent, |vtep| kept.contains_key(vtep));
        let mut is_written = true;
        for action in actions {
            debug!(%action, "table");
            let result = kernel.data_path.apply(&action);
            if result.is_ok() {
                observed.apply(&action);
            }
            is_written &= result.is_ok();
            pass.record(&action, result);
        }
        is_written
    }
}

/// The tables of services.
#[derive(Default)]
pub(super) struct Services {
    /// Their content, and the same as the passes have left it, as in [`EndpointTables`].
    pub(super) observed: Option<ServiceTables>,
    left: Option<ServiceTables>,
    /// Their index, if the last pass has completed them.
    index: Option<desired::ServiceIndex>,
    resyncs: Resyncs,
    stranded: Stranded,
}

impl Services {
    /// Whether a published port has a backend that takes clients.
    pub(super) fn has_backend(&self) -> bool {
        self.observed.as_ref().or(self.left.as_ref()).is_some_and(|tables| {
            let published = BTreeSet::from_iter(tables.ports.values().map(|port| port.service));
            tables.backends.values().any(|it| it.accepts && !it.vip_only && published.contains(&it.service))
        })
    }

    pub(super) fn forget(&mut self) {
        self.left = self.observed.take();
    }

    /// Forgets the tables if it is their turn to be read again.
    pub(super) fn resync(&mut self) {
        self.left = self.observed.take_if(|tables| self.resyncs.next_balances(tables.backends.len()));
    }

    /// Lets the host's firewall judge new clients, or ends that. It comes before any port opens. Returns whether it has succeeded.
    pub(super) fn screen(&mut self, kernel: &mut Kernel, screens: bool, pass: &mut Pass) -> bool {
        let known = self.observed.as_ref().map(|tables| tables.lookups);
        let written = known.map_or_else(|| kernel.data_path.lookups(), Ok).and_then(|before| {
            let action = ServiceAction::SetLookups(Lookups { screens, ..before });
            if before.screens != screens {
                kernel.data_path.apply_service(&action)?;
                self.observed.iter_mut().chain(&mut self.left).for_each(|tables| tables.apply(&action));
                self.index = None;
            }
            Ok(())
        });
        let is_written = written.is_ok();
        pass.record(&"let the data path ask the host's firewall", written);
        is_written
    }

    /// Writes the service tables. It computes only the services that have changed, unless it reads the tables again or audits them.
    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        usable: &BTreeMap<String, u32>,
        auditor: &mut Auditor,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let may_follow = self.observed.is_some() && auditor.audit.is_none() && input.complete;
        let index = self.index.take().filter(|_| may_follow);
        let mut now = match self.observed.take() {
            Some(services) => services,
            None => kernel.data_path.observe_services().context("cannot read the data path's maps")?,
        };
        if self.left.take().is_some_and(|left| left != now) {
            repairs::report("the BPF maps of services");
        }
        let mut addresses = kernel.host_addresses().await?;
        for ip in input.floating.entries.keys() {
            addresses.insert(*ip, kernel.entry_of_floating(*ip).await?);
        }
        let host = input.host(&kernel.config, kernel.mark);
        let lost_for = input.lost_for();
        let found = input.observed_host(usable, &addresses, &now, &lost_for);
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
            let has_xdp =
                kernel.config.mesh_hook == MeshHook::Xdp && !input.intent.encryption().needs_tunnel();
            let xdp = has_xdp.then_some(Program::XdpUnderlay);
            for program in xdp.into_iter().chain([Program::TcClient]) {
                pass.record(&format!("load {program}"), kernel.data_path.load_program(program));
            }
        }
        let complete = self.write(
            kernel,
            input,
            plan::plan_services(&desired, observed.as_ref().unwrap_or(&now)),
            &mut now,
            pass,
        );
        if complete && input.complete && desired.shortages.is_empty() {
            let host = input.host(&kernel.config, kernel.mark);
            let found = input.observed_host(usable, &addresses, &now, &lost_for);
            let index = index.unwrap_or_else(|| desired::ServiceIndex::of(input.for_services(&host, found)));
            self.index = Some(index);
        }
        self.observed = Some(now);
        if complete {
            auditor.check_tables(kernel, &desired)?;
        }
        Ok(complete)
    }

    /// The short pass. Returns `None` if a whole one is needed.
    pub(super) fn follow_backends(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        usable: &BTreeMap<String, u32>,
        pass: &mut Pass,
    ) -> Option<()> {
        let mut index = self.index.take()?;
        let addresses = BTreeMap::new();
        let lost_for = input.lost_for();
        let found = input.observed_host(usable, &addresses, self.observed.as_ref()?, &lost_for);
        let host = input.host(&kernel.config, kernel.mark);
        let (desired, observed) = index.follow_backends(input.for_services(&host, found))?;
        let mut all = self.observed.take()?;
        let is_written = self.write(kernel, input, plan::plan_services(&desired, &observed), &mut all, pass);
        self.observed = Some(all);
        is_written.then(|| self.index = Some(index))
    }

    /// Returns whether all steps have succeeded. Later entries refer to earlier ones, so the first failure ends the step, and the next
    /// pass continues.
    fn write(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        plan: Vec<ServiceAction>,
        observed: &mut ServiceTables,
        pass: &mut Pass,
    ) -> bool {
        for action in plan {
            debug!(%action, "service");
            if let Err(error) = kernel.data_path.apply_service(&action) {
                pass.record_failure(&action, &error);
                return false;
            }
            self.stranded.note_backend(kernel, input, &action, observed);
            observed.apply(&action);
        }
        self.stranded.reset(kernel, input);
        true
    }
}
