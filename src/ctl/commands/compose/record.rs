//! Writes the table of projects, by which the nodes know what should run. Only the holder of a project's lock may do that.

use std::io;

use overlay_api::IntentVersion;
use overlay_core::projects::{HostChange, ProjectChange, ProjectRecord};
use overlay_core::spares::Assignment;
use overlay_deploy::compose::{Footprint, HostRecord, SurveyedHost, obsolete_marks};

use super::clients::CONFIRM_TIMEOUT;
use super::hosts::{Logins, next_serial};
use super::lock::ProjectLock;
use crate::commands::wait::confirm;
use crate::error::Error;
use crate::steps::Reporter;

impl ProjectLock {
    /// Changes the project's record, unless another command has had the lock meanwhile.
    pub(super) fn record(&self, change: impl FnOnce(&mut ProjectRecord)) -> Result<(), Error> {
        self.check().and_then(|()| self.update_record(change))
    }

    /// Changes the record, and lets it follow the footprints.
    pub(super) fn update_record(&self, change: impl FnOnce(&mut ProjectRecord)) -> Result<(), Error> {
        let members = self.manager().members()?;
        let projects = members.projects();
        projects.damage(self.project()).map_or(Ok(()), |damage| Err(Error::Step(damage)))?;
        let mut record = projects.record(self.project());
        change(&mut record);
        self.manager().change_table(self.project(), ProjectChange::Record(record.into())).map(drop)
    }

    /// Stores a footprint. The managers' copy is enough to go on, since a full disk must not stop the move that mends it.
    pub(super) fn record_footprint(
        &self,
        logins: &Logins<'_>,
        host: &SurveyedHost,
        footprint: &Footprint,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        if let Some(damage) = &host.record.damage {
            return Err(Error::Step(damage.clone()));
        }
        let project = self.project();
        let record = HostRecord { serial: next_serial(host.record.serial), footprint: footprint.clone() };
        let mut changes = obsolete_marks(project, host, footprint);
        changes.push(HostChange::Footprint(footprint.clone().into(), record.serial));
        self.change_host(host, changes)?;
        if let Err(error) = logins.store(project, host, &record) {
            reporter.warn(format!(
                "{error}; until the next `overlayctl compose up`, only the managers know what {project} has on {}",
                host.name()
            ));
        }
        Ok(())
    }

    /// Changes what the cluster knows of the project on a host, which need not answer.
    pub(super) fn change_host(
        &self,
        host: &SurveyedHost,
        changes: Vec<HostChange>,
    ) -> Result<IntentVersion, Error> {
        self.manager().change_table(self.project(), ProjectChange::Host(host.node.id, changes))
    }

    /// Changes the marks or assignments of the hosts at these places of `hosts`, and waits until all nodes know them.
    pub(super) fn announce(
        &self,
        hosts: &[SurveyedHost],
        changes: Vec<(usize, HostChange)>,
    ) -> Result<(), Error> {
        let mut last = None;
        for (host, change) in changes {
            last = Some(self.change_host(&hosts[host], vec![change])?);
        }
        last.map_or(Ok(()), |version| {
            confirm(self.manager().agent(), version, CONFIRM_TIMEOUT, &mut io::sink())
        })
    }

    /// Tells all nodes what their spares are for. `change` gets each assignment with the name of its service.
    pub(super) fn reassign_spares(
        &self,
        hosts: &[SurveyedHost],
        change: impl Fn(&str, Assignment) -> Option<Assignment>,
    ) -> Result<(), Error> {
        for (index, host) in hosts.iter().enumerate() {
            for (service, former) in host.project(self.project()).spares {
                let changed = change(&service, former.clone());
                if changed != Some(former) {
                    self.announce(hosts, vec![(index, HostChange::Spare(service, changed))])?;
                }
            }
        }
        Ok(())
    }
}
