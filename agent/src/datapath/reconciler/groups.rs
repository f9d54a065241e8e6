//! The reconciler's step for networks with multicast.

use anyhow::Result;
use overlay_core::datapath::reconcile::groups::{GroupSources, GroupTables};

use super::{Pass, ReconcileInput, Reconciler};

impl Reconciler {
    /// Runs after the tables of endpoints. Returns whether all has been written.
    pub(super) fn groups(&mut self, input: &ReconcileInput<'_>, pass: &mut Pass) -> bool {
        let written = self.write_groups(input);
        let is_written = written.is_ok();
        pass.record(&"write the multicast groups", written);
        is_written
    }

    fn write_groups(&mut self, input: &ReconcileInput<'_>) -> Result<()> {
        let Some(tables) = &self.tables else { return Ok(()) };
        let observed = self.groups.take().map_or_else(|| self.data_path.observe_groups(), Ok)?;
        let ReconcileInput { me, intent, view, complete, attachments, memberships, .. } = *input;
        let rate = self.config.multicast_rate;
        let desired = GroupSources { me, intent, view, complete, attachments, memberships, tables, rate }
            .desired(&observed);
        let GroupTables { groups, shared } = &desired;
        // What goes makes room. If that is not enough, broadcasts come first.
        for key in observed.shared.difference(shared) {
            self.data_path.set_shared(*key, false)?;
        }
        for key in observed.groups.keys().filter(|key| !groups.contains_key(key)) {
            self.data_path.set_group(*key, None)?;
        }
        let mut changed =
            Vec::from_iter(groups.iter().filter(|(key, it)| observed.groups.get(key) != Some(it)));
        changed.sort_by_key(|(key, _)| (!observed.groups.contains_key(key), key.1.is_multicast()));
        let groups_written =
            changed.into_iter().try_for_each(|(key, it)| self.data_path.set_group(*key, Some(it)));
        shared
            .difference(&observed.shared)
            .try_for_each(|key| self.data_path.set_shared(*key, true))
            .and(groups_written)?;
        self.groups = Some(desired);
        Ok(())
    }
}
