//! Compares and repairs, on request, what passes do not read because that costs too much: the content of the Maglev tables, and
//! the endpoints' interfaces.

use std::collections::BTreeSet;

use overlay_api::model::{EndpointId, ServiceId};
use overlay_core::datapath::reconcile::desired::{DesiredLinks, DesiredServices};
use overlay_core::datapath::reconcile::tables::ServiceAction;
use overlay_core::services::lb::maglev;
use overlayd_kernel::repairs;

use super::{Kernel, Pass, ReconcileInput};

/// What the next pass does in addition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Audit {
    /// It compares the Maglev tables.
    Compare,
    /// It reads everything again, writes the Maglev tables that differ, and configures the interfaces of these endpoints.
    Repair(BTreeSet<EndpointId>),
}

/// The audit that passes carry out at the moment, and its findings.
#[derive(Default)]
pub(super) struct Auditor {
    pub(super) audit: Option<Audit>,
    pub(super) damaged_tables: BTreeSet<ServiceId>,
}

impl Auditor {
    pub(super) async fn repair_interfaces(
        &self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        desired: &DesiredLinks,
        pass: &mut Pass,
    ) {
        let Some(Audit::Repair(endpoints)) = &self.audit else { return };
        let attachments = endpoints.iter().filter_map(|id| input.attachments.get(id));
        for spec in
            attachments.filter_map(|it| desired.veths.get(&it.host_ifname(&kernel.config.veth_prefix)))
        {
            repairs::report(format!("the interface behind {}", spec.host_ifname));
            pass.record(
                &format!("repair the interface behind {}", spec.host_ifname),
                kernel.netlink.restore_veth(spec).await,
            );
        }
    }

    /// The pass must have written all of `desired`.
    pub(super) fn check_tables(
        &mut self,
        kernel: &mut Kernel,
        desired: &DesiredServices,
    ) -> anyhow::Result<()> {
        let Some(audit) = &self.audit else { return Ok(()) };
        for (table, inputs) in &desired.maglev {
            let entries = maglev::table(inputs.service, &inputs.backends, table.region.size());
            if kernel.data_path.holds_table(table.region, &entries)? {
                continue;
            }
            self.damaged_tables.insert(inputs.service);
            if matches!(audit, Audit::Repair(_)) {
                repairs::report(format!("the table of backends of the service {}", inputs.service.short()));
                kernel.data_path.apply_service(&ServiceAction::WriteTable(table.region, entries))?;
            }
        }
        Ok(())
    }
}
