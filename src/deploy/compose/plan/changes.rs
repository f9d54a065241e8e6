//! Decides what happens to the containers of one service on one host.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{FolderEdit, ImageSource, Planner, ServicePlan};
use crate::compose::json::{items, text};
use crate::compose::project::Source;
use crate::compose::survey::{Presence, is_anonymous};
use crate::compose::{AnonymousVolume, ComposeContainer, ComposeError, ComposeService, Store, SurveyedHost};

/// One service on one host.
#[derive(Debug, Clone, Default)]
pub struct HostPlan<'a> {
    /// How many containers it has in the end.
    pub count: usize,
    /// The containers that are up to date.
    pub kept: Vec<&'a ComposeContainer>,
    /// What happens to the others.
    pub changes: Vec<Change<'a>>,
    /// Why containers are replaced.
    pub reason: Option<String>,
    /// Whether a container runs that is not up to date.
    pub has_outdated: bool,
    /// How the host gets the image, if it needs it.
    pub image: ImageSource,
    /// The data that begins there.
    pub new_data: Vec<&'a Store>,
    /// The directories that the host gets for data, and those that get edits.
    pub folders: Vec<DataFolder>,
    /// The anonymous volumes that the new container gets.
    pub anonymous: Vec<AnonymousVolume>,
}

/// A change of containers.
#[derive(Debug, Clone)]
pub enum Change<'a> {
    /// Starts the kept containers that are stopped, and this number of new ones.
    Add(usize),
    /// Starts a container beside this one, and removes this one once the new one serves.
    Replace(&'a ComposeContainer),
    /// Stops these containers, and starts [`HostPlan::count`] new ones with their anonymous volumes.
    Recreate(Vec<&'a ComposeContainer>),
    /// Removes a container, without its volumes.
    Remove(&'a ComposeContainer),
}

/// A directory for data that a host does not have yet, or that gets the user's edits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataFolder {
    /// Its path on the host.
    pub path: PathBuf,
    /// Its path on the user's machine. What is there becomes its first content.
    pub origin: PathBuf,
    /// Where the host has the data already. The directory then becomes a link to that.
    pub existing: Option<PathBuf>,
    /// The file in which the host records what it has got from the user.
    pub record: PathBuf,
    /// What changes in it, if the host has it already.
    pub edit: Option<FolderEdit>,
}

impl HostPlan<'_> {
    /// Whether any container starts.
    pub fn starts(&self) -> bool {
        self.changes.iter().any(|change| !matches!(change, Change::Remove(_)))
    }
}

impl<'a> Planner<'a> {
    /// Plans one service on one host. `earlier` has the plans of the services that this one depends on.
    pub(super) fn on_host(
        self,
        plan: &mut ServicePlan<'a>,
        index: usize,
        count: usize,
        earlier: &[ServicePlan<'a>],
    ) -> Result<HostPlan<'a>, ComposeError> {
        let service = plan.service;
        let host = &self.cluster.hosts[index];
        let (image, source) =
            if count > 0 { self.image(service, index)? } else { (None, ImageSource::Present) };
        let image = image.map(|image| image.fingerprint());
        let replaced =
            earlier.iter().find(|other| service.follows.contains(&other.service.name) && other.replaces());
        let edits = if count > 0 { self.edits(service, host) } else { Vec::new() };
        let is_stale = |id: &String| host.survey().is_some_and(|survey| survey.stale.contains(id));
        let difference = |container: &ComposeContainer| {
            let is_joined = |id| host.containers().iter().any(|other| other.id == id);
            Some(match container {
                _ if container.is_spare() => "it is a spare".to_owned(),
                _ if self.options.force_recreate => "--force-recreate".to_owned(),
                _ if plan.renews_volumes => "--renew-anon-volumes".to_owned(),
                _ if container.status() == "created" => "it has never started".to_owned(),
                _ if container.revision() != plan.revision => "its settings or files have changed".to_owned(),
                _ if !edits.is_empty() => self.describe_edits(&edits),
                _ if self.options.recreated.contains(&service.name)
                    || self.project.has_new_secrets(plan, container) =>
                {
                    "its secrets, configs or mounted images have changed".to_owned()
                }
                _ if is_stale(&container.id) => "it has started before its files were edited".to_owned(),
                _ if has_lost_restart_policy(service, container) => {
                    "its restart policy has changed".to_owned()
                }
                _ if self.options.unknown_images.contains(&service.image) => {
                    "if its image changes".to_owned()
                }
                _ if image.as_ref().is_some_and(|it| it != container.image_fingerprint()) => {
                    "its image has changed".to_owned()
                }
                _ if !container.joined().all(is_joined) => {
                    "the container that it has joined is gone".to_owned()
                }
                _ => format!("{} is replaced", replaced?.service.name),
            })
        };
        let mut containers: Vec<_> = host.containers_of(&service.name).collect();
        // A spare gives way to regular containers. One that stands in serves until they do.
        let (standing_in, idle): (Vec<_>, Vec<_>) =
            host.spares_of(&service.name).filter(|_| count > 0).partition(|it| it.runs());
        containers.extend(standing_in);
        containers.sort_by_key(|container| {
            (
                !container.runs(),
                container.health() == Some("unhealthy"),
                container.status() == "created",
                container.started(),
            )
        });
        let (mut kept, mut outdated): (Vec<_>, Vec<_>) =
            containers.into_iter().partition(|it| difference(it).is_none());
        let mut surplus = kept.split_off(count.min(kept.len()));
        let missing = count - kept.len();
        let reason = outdated.first().filter(|_| missing > 0).and_then(|container| difference(container));
        let has_outdated = outdated.iter().any(|container| container.runs());
        let mut changes = Vec::new();
        if plan.stops_first.is_some() && reason.is_some() {
            let mut old = [std::mem::take(&mut kept), outdated].concat();
            // Compose makes the new container before it stops the old one, so an interrupted run may have left both.
            let is_rest = |(place, container): &(usize, &ComposeContainer)| {
                *place >= count || *place > 0 && container.status() == "created"
            };
            let end = old.iter().copied().enumerate().find(is_rest).map_or(old.len(), |(place, _)| place);
            surplus.extend(old.split_off(end));
            changes.push(Change::Recreate(old));
        } else {
            let replaced = outdated.iter().take(missing).take_while(|it| it.runs()).count();
            surplus.extend(outdated.split_off(replaced));
            let is_stopped = |container: &&ComposeContainer| {
                !container.runs() && container.status() != "restarting" && !is_complete(plan, host, container)
            };
            if missing > replaced || kept.iter().any(is_stopped) {
                changes.push(Change::Add(missing - replaced));
            }
            changes.extend(outdated.into_iter().map(Change::Replace));
        }
        changes.extend(surplus.into_iter().chain(idle).map(Change::Remove));
        let mut on_host = HostPlan { count, kept, changes, reason, has_outdated, ..HostPlan::default() };
        if on_host.starts() {
            if !host.takes_containers() {
                return Err(self.unavailable(service, index));
            }
            on_host.image = source;
            on_host.folders = edits;
            self.add_stores(plan, index, &mut on_host);
        }
        Ok(on_host)
    }

    /// Finds the data that a host lacks, and the directories for it.
    fn add_stores(self, plan: &mut ServicePlan<'a>, index: usize, on_host: &mut HostPlan<'a>) {
        let host = &self.cluster.hosts[index];
        let Some(survey) = host.survey() else { return };
        for store in self.local_data(plan.service).filter(|store| !self.has(host, store)) {
            let name = self.project.describe(store);
            plan.lacking.entry(index).or_default().insert(name.clone());
            let Store::Folder(origin) = store else {
                on_host.new_data.push(store);
                continue;
            };
            let existing = self.mounted(host, origin).or_else(|| match survey.presence(origin) {
                Presence::Content => Some(origin.clone()),
                // The operator may have made it, on the right disk and with the right owner.
                Presence::Empty if !self.has_seed(origin) => Some(origin.clone()),
                Presence::Empty | Presence::Missing | Presence::Hidden => None,
            });
            if let Some(existing) = &existing {
                plan.notes.push(format!("{name} is {} on {}", existing.display(), host.name()));
            }
            if !self.has_content(host, store) {
                on_host.new_data.push(store);
            }
            on_host.folders.push(DataFolder { existing, ..self.data_folder(&survey.folder, origin) });
        }
        plan.notes.extend(self.displaced_data(plan.service, host, &on_host.new_data));
    }

    /// Names the data that the containers have at paths where the file now has new data, as after a volume has got another name.
    fn displaced_data(
        self,
        service: &ComposeService,
        host: &SurveyedHost,
        new: &[&Store],
    ) -> BTreeSet<String> {
        let is_at = |store: &Store, target: &str| match (store, service.binds.get(target)) {
            (Store::Folder(root), Some(Source::Data(path)))
            | (Store::HostPath(root), Some(Source::Host(path))) => path.starts_with(root),
            (Store::Volume(name), None) => items(service.setting("volumes")).iter().any(|mount| {
                mount["target"] == target
                    && self.project.document["volumes"][text(&mount["source"])]["name"] == *name
            }),
            _ => false,
        };
        let mounts = host.containers_of(&service.name).flat_map(|container| &container.mounts);
        let named = mounts.filter(|mount| mount.is_writable && !is_anonymous(&mount.name));
        let notes = named.filter_map(|mount| {
            let store = new.iter().find(|store| is_at(store, &mount.destination))?;
            let former = if mount.kind == "volume" { mount.name.clone() } else { mount.source.display().to_string() };
            let store = self.project.describe(store);
let path = &mount.destination;
let host = host.name();
            Some(format!("it starts WITHOUT its data: {path} becomes the new {store}, and {former} stays unused on {host}"))
        });
        notes.collect()
    }
}

impl ServicePlan<'_> {
    fn replaces(&self) -> bool {
        self.hosts.values().any(|host| host.reason.is_some())
    }

    /// The directories of the project that it writes to.
    pub fn data_folders(&self) -> impl Iterator<Item = &Store> {
        self.service.data.iter().filter(|store| matches!(store, Store::Folder(_)))
    }
}

/// Whether a stopped container would not come back after a reboot, although the file says so. `compose move` takes the policy
/// from the containers that it leaves behind, and may be killed before it switches over.
fn has_lost_restart_policy(service: &ComposeService, container: &ComposeContainer) -> bool {
    let is_wanted = match text(&service.setting("deploy")["restart_policy"]["condition"]) {
        "" => !["", "no"].contains(&text(service.setting("restart"))),
        condition => !["none", "no"].contains(&condition),
    };
    is_wanted && !container.runs() && container.host_config.restart_policy["Name"] == "no"
}

/// Whether a container has done its work. One that a user has stopped may have the code 0, too.
fn is_complete(plan: &ServicePlan<'_>, host: &SurveyedHost, container: &ComposeContainer) -> bool {
    let restarts =
        ["always", "unless-stopped"].contains(&text(&container.host_config.restart_policy["Name"]));
    let is_job = plan.is_job || host.footprint.completed.contains(&plan.service.name);
    is_job && !restarts && container.status() == "exited" && container.exit_code() == 0
}
