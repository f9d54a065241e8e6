//! Holds the clients of the old containers, stops these, and starts them again if the move fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::HOLD_TIME;
use overlay_api::text::list;
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{ComposeContainer, MovePlan, Progress, ReadinessCriteria};

use crate::commands::compose::clients::Clients;
use crate::commands::compose::hold::Hold;
use crate::commands::compose::hosts::{DOCKER, Host, all_containers};
use crate::error::{Error, failure};
use crate::steps;

/// The containers on the source during the pause.
#[derive(Default)]
pub(super) struct OldContainers {
    /// The hold of each service that has one.
    pub(super) holds: BTreeMap<String, Hold>,
    /// The TCP ports on which each service has listened.
    listened: BTreeMap<String, BTreeSet<u16>>,
    /// The containers as inspected after all had stopped.
    stopped: Vec<ComposeContainer>,
    /// The time of the stop, by the clock that dates the host's files.
    pub(super) stopped_at: Option<String>,
}

impl OldContainers {
    pub(super) fn hold(
        &mut self,
        clients: Clients<'_>,
        host: &Arc<Host>,
        plan: &MovePlan,
    ) -> Result<(), Error> {
        let services = Vec::from_iter(&plan.started);
        let running =
            |service: &str| Vec::from_iter(containers_of(plan, service).into_iter().filter(|it| it.runs()));
        let ports = steps::try_map(&services, |service| {
            Clients::listened(running(service).into_iter().map(|it| (&**host, it)))
        })?;
        self.listened = plan.started.iter().cloned().zip(ports).collect();
        let holds = steps::try_map(&services, |service| Hold::begin(clients, host, &running(service)))?;
        let holds = plan.started.iter().cloned().zip(holds);
        self.holds = holds.filter_map(|(service, hold)| Some((service, hold?))).collect();
        Ok(())
    }

    /// Stops each service before those that it depends on.
    pub(super) fn stop(&mut self, clients: Clients<'_>, host: &Host, plan: &MovePlan) -> Result<(), Error> {
        let all = Vec::from_iter(plan.services.iter().rev().flat_map(|service| containers_of(plan, service)));
        if all.is_empty() {
            return self.note_time(host);
        }
        clients.reporter.say(&host.name, format!("stopping {}", names(&all)));
        clients.pre_stop(host, &all);
        let by_service = all.chunk_by(|one, other| one.service() == other.service());
        let ids =
            Vec::from_iter(by_service.map(|it| Vec::from_iter(it.iter().map(|it| it.id.as_str())).join(" ")));
        let script = "for ids; do docker stop $ids >/dev/null; done; docker container inspect $*";
        let ids = Vec::from_iter(ids.iter().map(String::as_str));
        self.stopped = host.parse(&host.script(&format!("stop {}", names(&all)), script, &ids)?)?;
        self.note_time(host)
    }

    fn note_time(&mut self, host: &Host) -> Result<(), Error> {
        self.stopped_at = Some(host.run("read its clock", &["date", "+%s.%N"])?.trim().to_owned());
        Ok(())
    }

    /// Removes the restart policy of the stopped containers, which a reboot would start, and checks that none has run since.
    /// Returns the containers that the host has.
    pub(super) fn seal(&self, host: &Host) -> Result<Vec<ComposeContainer>, Error> {
        let ids = Vec::from_iter(self.stopped.iter().map(|it| it.id.as_str()));
        if !ids.is_empty() {
            host.run(
                "keep the old containers stopped",
                &[&[DOCKER, "update", "--restart=no"], &ids[..]].concat(),
            )?;
        }
        let now = all_containers(host)?;
        let is_still = |old: &&ComposeContainer| {
            now.iter().any(|it| it.id == old.id && !it.runs() && it.started() == old.started())
        };
        match self.stopped.iter().find(|old| !is_still(old)) {
            None => Ok(now),
            Some(old) => {
                let cause = format!("{} on {} was started during the copy", old.name(), host.name);
                Err(failure(cause, "run this again, and let nothing else start the container meanwhile"))
            }
        }
    }

    /// What Docker has last said of a container.
    pub(super) fn latest<'a>(&'a self, container: &'a ComposeContainer) -> &'a ComposeContainer {
        self.stopped.iter().find(|it| it.id == container.id).unwrap_or(container)
    }

    /// Starts the old containers again. The holds end in any case.
    pub(super) fn restart(
        &mut self,
        clients: Clients<'_>,
        host: &Host,
        plan: &MovePlan,
    ) -> Result<(), Error> {
        let mut holds = std::mem::take(&mut self.holds);
        let all = Vec::from_iter(plan.services.iter().flat_map(|service| containers_of(plan, service)));
        let started = Vec::from_iter(all.iter().copied().filter(|it| plan.started.contains(it.service())));
        if !started.is_empty() {
            clients.reporter.say(&host.name, format!("starting {} again", names(&started)));
        }
        let results = all.iter().map(|container| {
            let script = r#"[ "$3" = false ] || docker start "$1"; docker update "--restart=$2" "$1""#;
            let starts = plan.started.contains(container.service()).to_string();
            let doing = format!("start {} again", container.name());
            host.script(&doing, script, &[&container.id, &plan.restart_policy(container), &starts])
        });
        Vec::from_iter(results).into_iter().try_for_each(|result| result.map(drop))?;
        for container in started {
            clients.post_start(host, container)?;
            let listened = self.listened.get(container.service()).cloned().unwrap_or_default();
            let criteria = ReadinessCriteria {
                awaited: Awaited::after(&listened, &BTreeSet::new(), &container.exposed()),
                is_backend: container.is_backend(),
                may_write: true,
                timeout: Some(HOLD_TIME.duration()),
                ..ReadinessCriteria::default()
            };
            if let Progress::Failed(why) | Progress::TimedOut(why) =
                clients.await_start(host, &container.id, &criteria)?
            {
                return Err(Clients::failed(host, container, &why, "`overlayctl compose up` tries again"));
            }
            if let Some(hold) = holds.remove(container.service()) {
                hold.release(clients);
            }
            clients.await_known(host, container, true)?;
            clients.reporter.say(&host.name, format!("{} serves again", container.name()));
        }
        Ok(())
    }
}

fn containers_of<'a>(plan: &'a MovePlan, service: &str) -> Vec<&'a ComposeContainer> {
    plan.old.iter().filter(|container| container.service() == service).collect()
}

fn names(containers: &[&ComposeContainer]) -> String {
    list(&Vec::from_iter(containers.iter().map(|it| it.name())), 5)
}
