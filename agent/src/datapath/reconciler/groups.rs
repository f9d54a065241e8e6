//! The reconciler's step for networks with multicast.

use anyhow::Result;
use overlay_core::datapath::reconcile::groups::{GroupSources, GroupTables};

use super::tables::EndpointTables;
use super::{Kernel, Pass, ReconcileInput};

/// The content of the maps of multicast groups, if it is known.
#[derive(Default)]
pub(super) struct GroupMaps(Option<GroupTables>);

impl GroupMaps {
    /// Makes the next pass read the maps again, unless there are no groups.
    pub(super) fn forget(&mut self) {
        self.0.take_if(|tables| !tables.groups.is_empty());
    }

    /// Runs after the tables of endpoints. Returns whether all has been written.
    pub(super) fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        tables: &EndpointTables,
        pass: &mut Pass,
    ) -> bool {
        let written = self.write(kernel, input, tables);
        let is_written = written.is_ok();
        pass.record(&"write the multicast groups", written);
        is_written
    }

    fn write(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        tables: &EndpointTables,
    ) -> Result<()> {
        let Some(tables) = &tables.observed else { return Ok(()) };
        let observed = self.0.take().map_or_else(|| kernel.data_path.observe_groups(), Ok)?;
        let ReconcileInput { me, intent, view, complete, attachments, memberships, .. } = *input;
        let rate = kernel.config.multicast_rate;
        let desired = GroupSources { me, intent, view, complete, attachments, memberships, tables, rate }
            .desired(&observed);
        let GroupTables { groups, shared } = &desired;
        // What goes makes room. If that is not enough, broadcasts come first.
        for key in observed.shared.difference(shared) {
            kernel.data_path.set_shared(*key, false)?;
        }
        for key in observed.groups.keys().filter(|key| !groups.contains_key(key)) {
            kernel.data_path.set_group(*key, None)?;
        }
        let mut changed =
            Vec::from_iter(groups.iter().filter(|(key, it)| observed.groups.get(key) != Some(it)));
        changed.sort_by_key(|(key, _)| (!observed.groups.contains_key(key), key.1.is_multicast()));
        let groups_written =
            changed.into_iter().try_for_each(|(key, it)| kernel.data_path.set_group(*key, Some(it)));
        shared
            .difference(&observed.shared)
            .try_for_each(|key| kernel.data_path.set_shared(*key, true))
            .and(groups_written)?;
        self.0 = Some(desired);
        Ok(())
    }
}
