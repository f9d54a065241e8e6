//! The reconciler's steps that write the BPF maps.

use std::collections::BTreeMap;

use anyhow::Context as _;
use overlay::config::MeshHook;
use overlay::reconcile::tables::Program;
use overlay::reconcile::{desired, plan};
use tracing::{debug, warn};

use super::{Pass, ReconcileInput, Reconciler};

impl Reconciler {
    pub(super) fn tables(
        &mut self,
        input: &ReconcileInput<'_>,
        ifindexes: &BTreeMap<String, u32>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let observed = match self.tables.take() {
            Some(tables) => tables,
            None => {
                for pin in self.data_path.repair_pins()? {
                    warn!(pin, "a pinned map was removed; pinned again");
                }
                self.data_path.observe().context("cannot read the data path's maps")?
            }
        };
        let host = input.host(&self.config, self.mark);
        let desired = self.desired.update(&host, input.intent, input.view, input.attachments, ifindexes);
        let mut now = observed;
        let mut complete = input.complete;
        let (mut actions, kept) =
            (plan::plan_tables(desired, &now, input.complete), input.view.vteps_to_keep());
        plan::spare_peers(&mut actions, &now, input.intent, |vtep| kept.contains_key(vtep));
        for action in actions {
            debug!(%action, "table");
            let result = self.data_path.apply(&action);
            if result.is_ok() {
                now.apply(&action);
            }
            complete &= result.is_ok();
            pass.record(&action, result);
        }
        self.tables = Some(now);
        Ok(complete)
    }

    /// Writes the service tables. Later entries refer to earlier ones, so the first failure ends the step, and the next
    /// pass continues.
    pub(super) async fn services(
        &mut self,
        input: &ReconcileInput<'_>,
        ifindexes: &BTreeMap<String, u32>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let mut now = match self.services.take() {
            Some(services) => services,
            None => self.data_path.observe_services().context("cannot read the data path's maps")?,
        };
        let addresses = self.host_addresses().await?;
        let host = input.host(&self.config, self.mark);
        let found = desired::ObservedHost {
            ifindexes,
            addresses: &addresses,
            tables: &now,
            direct: &input.reachability.direct,
            round_trips: &input.reachability.round_trips,
            now: input.now,
        };
        let ReconcileInput { intent, view, attachments, complete, .. } = *input;
        let desired = desired::services(&host, intent, view, attachments, found, complete);
        for shortage in &desired.shortages {
            pass.record_failure(shortage.action(), &anyhow::Error::new(shortage.clone()));
        }
        if !desired.tables.ports.is_empty() {
            // Verifying them takes a while, and a port should open on all hooks at once.
            let xdp = (self.config.mesh_hook == MeshHook::Xdp).then_some(Program::XdpUnderlay);
            for program in xdp.into_iter().chain([Program::TcClient]) {
                pass.record(&format!("load {program}"), self.data_path.load_program(program));
            }
        }
        let mut complete = true;
        for action in plan::plan_services(&desired, &now) {
            debug!(%action, "service");
            let result = self.data_path.apply_service(&action);
            complete = result.is_ok();
            pass.record(&action, result);
            if !complete {
                break;
            }
            now.apply(&action);
        }
        self.services = Some(now);
        if complete {
            self.audit_tables(&desired)?;
        }
        Ok(complete)
    }
}
