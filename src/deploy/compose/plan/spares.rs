//! Decides which hosts have a [spare](overlay_core::spares) of a service. A host has at most one, and none beside a regular
//! container: Compose would take it for one of those, and start it.

use std::collections::BTreeMap;

use overlay_core::spares::Assignment;

use super::{ImageSource, Planner, ServicePlan};
use crate::compose::project::Scale;
use crate::compose::{ComposeContainer, Store, SurveyedHost};

/// The minimum number of hosts for spares. With fewer, the one that is left cannot tell a failure from being cut off.
const MIN_HOSTS: usize = 3;

/// The spare of one service on one host.
#[derive(Debug, Clone)]
pub struct SparePlan {
    /// What it is for, if the host has one in the end.
    pub assignment: Option<Assignment>,
    /// Whether the node's label says something else so far.
    pub is_reassigned: bool,
    /// The spare that is up to date.
    pub kept: Option<ComposeContainer>,
    /// The spares that go.
    pub old: Vec<ComposeContainer>,
    /// How the host gets the image, if it needs it.
    pub image: ImageSource,
}

impl SparePlan {
    /// Takes a service's spare from a host, if that has anything of one. One that does not answer loses only its assignment.
    pub(in crate::compose) fn removal(project: &str, service: &str, host: &SurveyedHost) -> Option<Self> {
        let is_reassigned = host.project(project).spares.contains_key(service);
        let old = Vec::from_iter(host.spares_of(service).cloned());
        let plan = Self { assignment: None, is_reassigned, kept: None, old, image: ImageSource::Present };
        plan.has_changes().then_some(plan)
    }

    /// Whether the host gets a new spare.
    pub const fn creates(&self) -> bool {
        self.assignment.is_some() && self.kept.is_none()
    }

    /// Whether a label or a container changes.
    pub const fn has_changes(&self) -> bool {
        self.is_reassigned || self.creates() || !self.old.is_empty()
    }
}

impl<'a> Planner<'a> {
    /// Completes a plan whose regular containers are placed.
    pub(super) fn add_spares(self, plan: &mut ServicePlan<'a>) {
        let service = plan.service;
        let homes = plan.hosts.iter().filter(|(_, it)| it.count > 0);
        let homes = homes.map(|(host, host_plan)| {
            (self.cluster.hosts[*host].node.id, u16::try_from(host_plan.count).unwrap_or(u16::MAX))
        });
        let assignment = Assignment { homes: homes.collect(), stopped: false };
        let wanted = if assignment.homes.is_empty() { 0 } else { service.spares };
        let mut chosen = BTreeMap::new();
        if wanted > 0 {
            let blocker = self.forbids_spares(plan);
            if blocker.is_none() {
                chosen.extend(
                    self.spare_hosts(plan)
                        .filter_map(|host| self.spare(plan, host, &assignment))
                        .take(wanted),
                );
            }
            let lack = "no further host suits it and takes containers";
            plan.spare_note = match chosen.len() {
                0 => Some(format!("it gets no spare, because {}", blocker.as_deref().unwrap_or(lack))),
                count if count < wanted => {
                    Some(format!("it gets only {count} of {wanted} spares, because {lack}"))
                }
                _ => None,
            };
        }
        for (index, host) in self.hosts() {
            let mut removal = SparePlan::removal(&self.project.name, &service.name, host);
            // There the rollout replaces the spare as it would an outdated container.
            removal.iter_mut().filter(|_| plan.runs_on(index)).for_each(|it| it.old.clear());
            plan.spares.extend(chosen.remove(&index).or(removal).map(|spare| (index, spare)));
        }
    }

    fn forbids_spares(self, plan: &ServicePlan<'a>) -> Option<String> {
        let service = plan.service;
        let data =
            service.data.first().map(|store| format!("it has data in {}", self.project.describe(store)));
        let causes = [
            (service.deploy.scale == Scale::Global, "it runs on every host"),
            (plan.is_job, "it is a job"),
            (plan.networks.is_empty() || !plan.local_networks.is_empty(), "it is in a network of one host"),
            (service.has_exec_hooks(), "no node runs its post_start or pre_stop"),
            (
                self.cluster.hosts.len() < MIN_HOSTS,
                "spares need three hosts: of two, neither can tell which one is cut off",
            ),
        ];
        let other = || causes.into_iter().find(|(applies, _)| *applies).map(|(_, cause)| cause.to_owned());
        data.or_else(|| self.identity(service, self.anonymous_volume(service))).or_else(other)
    }

    /// The hosts that could have a spare, the best first. A spare stays where it is.
    fn spare_hosts(self, plan: &ServicePlan<'a>) -> impl Iterator<Item = usize> + use<> {
        let service = plan.service;
        let all = &self.cluster.hosts;
        let mut unpinned = service.clone();
        unpinned.deploy.pin = None;
        let mut hosts = self.allowed(&[&unpinned]).unwrap_or_default();
        // Docker would give the spare an empty directory in place of a path that its host lacks.
        let is_needed = |store: &&Store| {
            matches!(store, Store::HostPath(_))
                && self.hosts().any(|(index, it)| plan.runs_on(index) && self.has(it, store))
        };
        let paths = Vec::from_iter(service.stores.keys().filter(is_needed));
        hosts.retain(|index| {
            let host = &all[*index];
            !plan.runs_on(*index)
                && host.takes_containers()
                && (host.survey().is_none() || paths.iter().all(|path| self.has(host, path)))
        });
        let others = |host: &SurveyedHost| host.projects.assignments().count();
        hosts.sort_by_key(|index| {
            (!all[*index].footprint.spares.contains(&service.name), others(&all[*index]))
        });
        hosts.into_iter()
    }

    /// Plans the spare on one host. Returns `None` if the host cannot get the image.
    fn spare(
        self,
        plan: &ServicePlan<'a>,
        index: usize,
        assignment: &Assignment,
    ) -> Option<(usize, SparePlan)> {
        let service = plan.service;
        let host = &self.cluster.hosts[index];
        let (image, source) = self.image(service, index).ok()?;
        let is_current = |container: &ComposeContainer| {
            !self.options.force_recreate
                && !self.options.recreated.contains(&service.name)
                && !self.project.has_new_secrets(plan, container)
                && container.is_complete_spare()
                // The spares of 0.3.0 have the health check of the file.
                && (container.runs() || !container.has_slow_check())
                && container.revision() == plan.revision
                && image.is_some_and(|image| image.fingerprint() == container.image_fingerprint())
        };
        let mut old = Vec::from_iter(host.spares_of(&service.name).cloned());
        let kept = old.iter().position(is_current).map(|place| old.remove(place));
        let former = host.project(&self.project.name).spares.remove(&service.name);
        let is_reassigned = former.as_ref() != Some(assignment);
        Some((
            index,
            SparePlan { assignment: Some(assignment.clone()), is_reassigned, kept, old, image: source },
        ))
    }
}
