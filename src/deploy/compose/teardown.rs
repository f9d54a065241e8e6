//! Plans `compose down`. A thing goes only if it is known to be this project's. A volume or a network also stays if Compose
//! would keep it.
//!
//! Compose's label alone proves nothing. It has the project's name, which is often that of a directory such as `docker`. And it
//! stays on a volume that the file has since dropped, or has declared external.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Labels;
use serde::Deserialize;

use super::outline::Declarations;
use super::survey::is_anonymous;
use super::{ComposeContainer, Footprint, HostSurvey, Outline, PROJECT_LABEL, SurveyedHost};

/// The options of `down`.
#[derive(Debug, Clone, Copy)]
pub struct Teardown<'a> {
    /// The project's name.
    pub project: &'a str,
    /// What is known of its file.
    pub file: &'a KnownFile,
    /// The services whose containers go. Without any, the whole project goes.
    pub services: &'a [String],
    /// Whether the volumes go too.
    pub volumes: bool,
}

/// What is known of a project's file.
#[derive(Debug, Clone)]
pub enum KnownFile {
    /// Compose has read it.
    Read(Outline),
    /// There is none, so the record of the last `up` counts.
    Missing,
    /// There is one, but what it says is unknown.
    Unreadable,
}

/// What a host's Docker has besides the project's containers.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// All volumes by their names, each with the project in its label, or an empty text.
    pub volumes: BTreeMap<String, String>,
    /// The networks of this host alone that have the project's label.
    pub networks: BTreeSet<String>,
    /// All containers, of whatever project.
    pub containers: Vec<VolumeUser>,
}

/// A container, as `docker ps` lists it.
#[derive(Debug, Clone, Deserialize)]
pub struct VolumeUser {
    id: String,
    name: String,
    /// The names of its volumes and the paths of its bind mounts, with commas between them.
    mounts: String,
}

/// What becomes of a container, a volume or a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    /// It goes.
    Goes,
    /// It stays, because it may be another application's.
    NotDeployed,
    /// It stays, because it does not have the project's label.
    NotCreated,
    /// It stays, because the file declares it external.
    External,
    /// It stays, because the file does not have it, or only for a profile that is off.
    NotInFile,
    /// It stays, because only the file can tell whether it may go.
    NeedsFile,
    /// It stays, because a container has taken it over from an earlier one. Compose keeps those too.
    Inherited,
    /// It stays, because the containers with these names stay and mount it.
    InUse(Vec<String>),
}

/// What `down` does on one host.
#[derive(Debug, Clone, Default)]
pub struct HostTeardown<'a> {
    /// The containers that go.
    pub containers: Vec<&'a ComposeContainer>,
    /// The containers that stay, although they have the project's label.
    pub foreign: Vec<&'a ComposeContainer>,
    /// The volumes with a name that may be the project's.
    pub volumes: BTreeMap<&'a str, Disposition>,
    /// The anonymous volumes of the containers that go, and of earlier ones.
    pub anonymous_volumes: BTreeMap<&'a str, Disposition>,
    /// The networks of this host alone.
    pub networks: BTreeMap<&'a str, Disposition>,
}

impl KnownFile {
    /// Whether it seems to be another application's, because it has none of the services that the project has recorded.
    pub fn is_unrelated(&self, hosts: &[SurveyedHost]) -> bool {
        let Self::Read(outline) = self else { return false };
        let footprints = || hosts.iter().map(|host| &host.footprint);
        let recorded = Vec::from_iter(footprints().flat_map(|it| it.services.iter().chain(it.data.keys())));
        let has_service = recorded.iter().any(|name| outline.services.contains(*name));
        // What a file declares external is never deleted, whoever's file it is.
        let protects = footprints().flat_map(|it| &it.volumes).any(|name| outline.volumes.is_external(name));
        !(recorded.is_empty() || outline.services.is_empty() || has_service || protects)
    }
}

impl Teardown<'_> {
    /// Whether the whole project goes, and not only some services.
    pub const fn is_whole(&self) -> bool {
        self.services.is_empty()
    }

    /// Whether the containers of a service go.
    pub fn includes(&self, service: &str) -> bool {
        self.is_whole() || self.services.iter().any(|name| name == service)
    }

    /// Whether a network, a service or a policy of the cluster with these labels is the project's.
    pub fn owns(&self, labels: &Labels) -> bool {
        labels.get(PROJECT_LABEL).is_some_and(|project| project == self.project)
    }

    /// Whether something that is to go is on a host with this footprint.
    pub fn concerns(&self, footprint: &Footprint) -> bool {
        footprint.services.union(&footprint.spares).any(|name| self.includes(name))
            || self.volumes && !footprint.is_empty()
    }

    /// Decides about all that a host has.
    pub fn on_host<'a>(
        &self,
        footprint: &Footprint,
        survey: &'a HostSurvey,
        inventory: &'a Inventory,
    ) -> HostTeardown<'a> {
        let included = |all: &'a [ComposeContainer]| all.iter().filter(|it| self.includes(it.service()));
        let mut plan = HostTeardown {
            containers: included(&survey.containers).chain(included(&survey.spares)).collect(),
            foreign: included(&survey.foreign).collect(),
            ..HostTeardown::default()
        };
        if !self.is_whole() {
            return plan;
        }
        // Docker also removes a network that a stopped container needs.
        let is_alone = survey.foreign.is_empty() && !(footprint.is_empty() && survey.containers.is_empty());
        for name in &inventory.networks {
            plan.networks
                .insert(name, if is_alone { self.of_network(name) } else { Disposition::NotDeployed });
        }
        if !self.volumes {
            return plan;
        }
        for (name, project) in &inventory.volumes {
            let users = Vec::from_iter(survey.containers.iter().filter(|it| it.mounts_volume(name)));
            let is_used = !users.is_empty() || footprint.has_volume(name);
            let recorded =
                footprint.anonymous.iter().filter(|it| it.name == *name).map(|it| it.service.as_str());
            let services = Vec::from_iter(users.iter().map(|it| it.service()).chain(recorded));
            let (dispositions, mut disposition) = if !services.is_empty() && is_anonymous(name) {
                (&mut plan.anonymous_volumes, self.of_anonymous_volume(name, &services, &users))
            } else if is_used || project == self.project {
                (&mut plan.volumes, self.of_volume(name, project, is_used, footprint))
            } else {
                continue;
            };
            let others = inventory.other_users(name, &survey.containers);
            if disposition == Disposition::Goes && !others.is_empty() {
                disposition = Disposition::InUse(others);
            }
            dispositions.insert(name, disposition);
        }
        plan
    }

    /// Decides whether a volume goes. `project` is from its label. `is_used` says that the project has had it on this host.
    fn of_volume(&self, name: &str, project: &str, is_used: bool, footprint: &Footprint) -> Disposition {
        let by_file = match self.file {
            KnownFile::Read(outline) => of_declared(&outline.volumes, name),
            KnownFile::Missing if footprint.volumes.contains(name) => Disposition::Goes,
            KnownFile::Missing | KnownFile::Unreadable => Disposition::NeedsFile,
        };
        match by_file {
            Disposition::External | Disposition::NotInFile => by_file,
            _ if project != self.project => Disposition::NotCreated,
            _ if !is_used || self.is_of_other_services(name, footprint) => Disposition::NotDeployed,
            _ => by_file,
        }
    }

    /// Whether the data in a volume is only that of services which the file does not have. The file may be another application's.
    fn is_of_other_services(&self, volume: &str, footprint: &Footprint) -> bool {
        let KnownFile::Read(outline) = self.file else { return false };
        let mut owners = footprint.data.iter().filter(|(_, stores)| stores.contains(volume)).peekable();
        owners.peek().is_some() && owners.all(|(service, _)| !outline.services.contains(service))
    }

    fn of_anonymous_volume(&self, name: &str, services: &[&str], users: &[&ComposeContainer]) -> Disposition {
        match self.file {
            KnownFile::Unreadable => Disposition::NeedsFile,
            KnownFile::Read(outline) if outline.volumes.is_external(name) => Disposition::External,
            KnownFile::Read(outline) if services.iter().any(|it| !outline.services.contains(*it)) => {
                Disposition::NotInFile
            }
            _ if users.is_empty() || users.iter().any(|it| it.asks_for_volume(name)) => {
                Disposition::Inherited
            }
            _ => Disposition::Goes,
        }
    }

    /// Decides whether a network with the project's label goes. It has no data, so without the file that label is enough.
    pub fn of_network(&self, name: &str) -> Disposition {
        match self.file {
            KnownFile::Read(outline) => of_declared(&outline.networks, name),
            KnownFile::Missing | KnownFile::Unreadable => Disposition::Goes,
        }
    }

    /// The footprints of all hosts, given the plans of those that answer by their places. The cluster forgets where the services of a
    /// project have run when it has nothing else of that project.
    pub fn footprints_after(
        &self,
        hosts: &[SurveyedHost],
        plans: &BTreeMap<usize, &HostTeardown<'_>>,
    ) -> Vec<Footprint> {
        let after = |(index, host): (usize, &SurveyedHost)| match plans.get(&index) {
            Some(plan) => self.footprint_after(&host.footprint, plan),
            None => host.footprint.clone(),
        };
        let mut footprints = Vec::from_iter(hosts.iter().enumerate().map(after));
        if footprints.iter().all(Footprint::is_empty) {
            footprints.iter_mut().for_each(|footprint| footprint.former.clear());
        }
        footprints
    }

    /// The footprint of a host on which its plan has been carried out.
    pub(super) fn footprint_after(&self, before: &Footprint, plan: &HostTeardown<'_>) -> Footprint {
        let mut after = before.clone();
        after.note_anonymous(ComposeContainer::anonymous_volumes_of(plan.containers.iter().copied()));
        if self.volumes {
            // The user asks for a fresh start, also where Compose would not delete the volume.
            let is_spared = |name: &str| {
                matches!(
                    plan.anonymous_volumes.get(name),
                    Some(Disposition::NeedsFile | Disposition::NotInFile)
                )
            };
            let is_in_file =
                |service: &str| matches!(self.file, KnownFile::Read(it) if it.services.contains(service));
            after.anonymous.retain(|it| is_spared(&it.name) && !is_in_file(&it.service));
            before.data.keys().for_each(|service| after.remove_containers(service));
        }
        for service in before.services.iter().filter(|name| self.includes(name)) {
            after.remove_containers(service);
            after.former.insert(service.clone());
        }
        after.spares.retain(|name| !self.includes(name));
        going(&plan.volumes).for_each(|volume| after.remove_volume(volume));
        if self.volumes {
            // The plan has each recorded volume that exists.
            let with_data = before.data.values().flatten().filter(|name| !name.starts_with(['.', '/']));
            let recorded = before.volumes.iter().chain(with_data);
            let missing = recorded.filter(|name| !plan.volumes.contains_key(name.as_str()));
            missing.for_each(|volume| after.remove_volume(volume));
        }
        if let KnownFile::Read(outline) = self.file {
            // A later run without the file must not delete what this file has given up.
            after.volumes.retain(|name| outline.volumes.owns(name));
        }
        after
    }
}

impl HostTeardown<'_> {
    /// The volumes that go, with or without a name.
    pub fn going_volumes(&self) -> impl Iterator<Item = &str> {
        going(&self.volumes).chain(going(&self.anonymous_volumes))
    }

    /// The networks that go.
    pub fn going_networks(&self) -> impl Iterator<Item = &str> {
        going(&self.networks)
    }
}

impl Inventory {
    /// The names of the containers that mount a volume, and are none of these.
    fn other_users(&self, volume: &str, own: &[ComposeContainer]) -> Vec<String> {
        let users = self.containers.iter().filter(|it| it.mounts.split(',').any(|name| name == volume));
        let others = users.filter(|user| own.iter().all(|container| container.id != user.id));
        others.map(|user| user.name.clone()).collect()
    }
}

fn of_declared(declarations: &Declarations, name: &str) -> Disposition {
    if declarations.owns(name) {
        Disposition::Goes
    } else if declarations.is_external(name) {
        Disposition::External
    } else {
        Disposition::NotInFile
    }
}

fn going<'a>(dispositions: &BTreeMap<&'a str, Disposition>) -> impl Iterator<Item = &'a str> {
    dispositions.iter().filter(|(_, disposition)| **disposition == Disposition::Goes).map(|(name, _)| *name)
}
