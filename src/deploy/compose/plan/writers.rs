//! Gives a place no second writer that the file does not ask for. It compares what containers mount, whatever their services are
//! called. A former writer of the project goes first, and any other one is never touched.

use std::collections::BTreeSet;

use overlay_core::containers::own_data::{PER_HOST, is_of_system};

use super::{Planner, ServicePlan};
use crate::compose::json::{items, text};
use crate::compose::places::Place;
use crate::compose::project::{Scale, Source};
use crate::compose::survey::{MountPoint, Presence};
use crate::compose::{
    ComposeContainer, ComposeError, ComposeService, HostSurvey, Image, MovePlan, PROJECT_LABEL, Store,
    SurveyedHost,
};

/// The label by which a file says that containers of other projects may write to the data of a service, and its value.
const SHARED: (&str, &str) = (PER_HOST.0, "shared");

/// A place that a service writes to.
struct Written {
    /// What the file calls it.
    store: Store,
    place: Place,
    /// Its path in the container.
    target: String,
}

impl<'a> Planner<'a> {
    /// Finds the services whose containers must be gone before each of these starts.
    ///
    /// # Errors
    /// A service would start beside a writer that stays.
    pub(super) fn check_writers(self, plans: &mut [ServicePlan<'a>]) -> Result<(), ComposeError> {
        let mut earlier = BTreeSet::new();
        for plan in plans {
            for (index, host) in self.hosts().filter(|_| !self.options.is_one_off) {
                let mut written = self.written(plan.service, host);
                match plan.hosts.get(&index).filter(|it| it.starts()) {
                    Some(on_host) => written.extend(on_host.anonymous.iter().map(|it| Written {
                        store: Store::Volume(it.name.clone()),
                        place: Place::Volume(it.name.clone()),
                        target: it.path.clone(),
                    })),
                    // A volume of a file server is one place for all hosts.
                    None => written.retain(|it| plan.has_changes() && self.project.is_remote(&it.store)),
                }
                for written in &written {
                    self.check_own_writers(plan, host, written, &earlier)?;
                    self.check_other_writers(plan, host, written)?;
                }
            }
            earlier.insert(plan.service.name.as_str());
        }
        Ok(())
    }

    /// Whether a service is to write where only the old containers of another one do.
    pub(super) fn wants_data_of(self, service: &ComposeService, other: &ComposeService) -> bool {
        let mut hosts = self.hosts().map(|(_, host)| host);
        hosts.any(|host| {
            host.containers_of(&other.name).any(|container| {
                self.written(service, host)
                    .iter()
                    .any(|it| self.is_former_writer(service, host, container, it))
            })
        })
    }

    fn check_own_writers(
        self,
        plan: &mut ServicePlan<'a>,
        host: &'a SurveyedHost,
        written: &Written,
        earlier: &BTreeSet<&str>,
    ) -> Result<(), ComposeError> {
        let service = plan.service;
        for container in
            host.containers().iter().filter(|it| self.is_former_writer(service, host, it, written))
        {
            let other = container.service();
            if self.options.removed.contains(other) || earlier.contains(other) {
                if plan.takes_data_of.insert(other) {
                    let store = self.project.describe(&written.store);
                    plan.notes.push(format!("it takes {store} over from {other}, whose containers go first"));
                }
            } else if container.is_up() || !host.footprint.completed.contains(other) {
                let down = format!("run `overlayctl compose down {other}` first, which keeps the data");
                let hint = match self.project.has_in_any_profile(other) {
                    true => down,
                    false => {
                        format!("the file no longer has {other}, so add --remove-orphans to `up`; or {down}")
                    }
                };
                return Err(service.error("volumes", self.sharing(host, container, written), hint));
            }
        }
        Ok(())
    }

    /// Checks for other containers that write to a place. Applications share directories on purpose, so only a container that looks
    /// like a second one of the service is refused: one with any version of the same image or, at the service's first start there,
    /// with a `VOLUME` at the same path.
    fn check_other_writers(
        self,
        plan: &mut ServicePlan<'a>,
        host: &SurveyedHost,
        written: &Written,
    ) -> Result<(), ComposeError> {
        let service = plan.service;
        let Some(survey) = host.survey().filter(|_| service.setting("labels")[SHARED.0] != SHARED.1) else {
            return Ok(());
        };
        let image = self.cluster.images.get(&service.image).or(survey.images.get(&service.image));
        let has_volume = |it: &Image| it.volumes().any(|path| path.trim_end_matches('/') == written.target);
        let is_new_volume = image.is_some_and(has_volume) && !self.is_recorded(host, &written.store);
        for container in survey.others.iter().filter(|it| it.may_run() && !self.is_own_tool(it)) {
            let is_same_program = program(container.image_name(), container.label(PROJECT_LABEL))
                == program(&service.image, &self.project.name);
            let is_twin = |mount: &MountPoint| {
                let is_same_kind = is_new_volume
                    && mount.destination == written.target
                    && container.declares_volume(&mount.destination);
                let is_there =
                    survey.place_of(mount) == written.place || self.may_have_moved(survey, mount, written);
                (is_same_kind || is_same_program) && is_there
            };
            if container.written_mounts().any(is_twin)
                && !self.shares_already(service, host, container, written)
            {
                let hint = format!(
                    "run {} first, which keeps the data. If both are meant to write there, give {} the label `{}: {}`",
                    container.removal_command(host.name()),
                    service.name,
                    SHARED.0,
                    SHARED.1
                );
                return Err(service.error("volumes", self.sharing(host, container, written), hint));
            }
            if writes(host, container, &written.place) {
                plan.notes.push(self.sharing(host, container, written));
            }
        }
        Ok(())
    }

    fn sharing(self, host: &SurveyedHost, container: &ComposeContainer, written: &Written) -> String {
        let store = self.project.describe(&written.store);
        format!("the container {} on {} can write to {store}, too", container.name(), host.name())
    }

    /// Whether a container of the project writes to a place, although the file no longer says so.
    fn is_former_writer(
        self,
        service: &ComposeService,
        host: &SurveyedHost,
        container: &ComposeContainer,
        written: &Written,
    ) -> bool {
        let name = container.service();
        let is_asked_for = || match self.project.services.get(name) {
            Some(other) => {
                other.deploy.scale != Scale::Replicas(0)
                    && (other.settings.contains_key("volumes_from")
                        || self.written(other, host).iter().any(|it| it.place.overlaps(&written.place)))
            }
            None => {
                let mut stores = self.project.inactive.get(name).into_iter().flatten();
                stores.any(|it| it.contains(&written.store) || written.store.contains(it))
                    && !self.options.removed.contains(name)
            }
        };
        name != service.name
            && writes(host, container, &written.place)
            && !is_asked_for()
            && !self.shares_already(service, host, container, written)
    }

    /// Whether a start of the service adds no writer beside `other`, because its containers have the place already.
    fn shares_already(
        self,
        service: &ComposeService,
        host: &SurveyedHost,
        other: &ComposeContainer,
        written: &Written,
    ) -> bool {
        let is_remote = self.project.is_remote(&written.store);
        self.hosts().filter(|(_, it)| is_remote || it.node.id == host.node.id).any(|(_, host)| {
            let is_job = host.footprint.completed.contains(&service.name);
            let mut own = host.containers_of(&service.name).filter(|it| writes(host, it, &written.place));
            own.any(|it| it.is_up() || is_job || !other.is_up() || it.has_run_beside(other))
        })
    }

    /// Whether a container is a one-off container or a hook of a service of the file, or copies data for a move.
    fn is_own_tool(self, container: &ComposeContainer) -> bool {
        container.label(MovePlan::HELPER_LABEL) == self.project.name
            || container.label(PROJECT_LABEL) == self.project.name
                && self.project.has_in_any_profile(container.service())
    }

    /// Whether a mount that leads nowhere may be the directory that this project is about to adopt. A container keeps its directory
    /// when that is renamed, and Compose names a project after its directory.
    fn may_have_moved(self, survey: &HostSurvey, mount: &MountPoint, written: &Written) -> bool {
        let Store::Folder(origin) = &written.store else { return false };
        survey.broken_links.contains(&mount.source)
            && survey.presence(origin) == Presence::Content
            && survey.presence(&self.project.data_folder_on(survey, origin)) == Presence::Missing
    }

    /// The named volumes and the paths that the containers of a service would write to on a host.
    fn written(self, service: &ComposeService, host: &SurveyedHost) -> Vec<Written> {
        let Some(survey) = host.survey() else { return Vec::new() };
        let mounts = items(service.setting("volumes")).iter().filter(|mount| mount["read_only"] != true);
        let written = mounts.filter_map(|mount| {
            let target = text(&mount["target"]);
            let (store, place) = match service.binds.get(target) {
                Some(Source::Host(path)) if !is_of_system(path) => {
                    (Store::HostPath(path.clone()), survey.place_at(path))
                }
                Some(Source::Data(path)) => {
                    let own = self.project.data_folder_on(survey, path);
                    let has_root = |it: &Store| {
                        matches!(it, Store::Folder(root) if path.starts_with(root)) && self.has(host, it)
                    };
                    let adopted = || self.mounted(host, path).unwrap_or_else(|| path.clone());
                    let on_host = if service.data.iter().any(has_root) { own } else { adopted() };
                    (Store::Folder(path.clone()), survey.place_at(&on_host))
                }
                Some(_) => return None,
                None => {
                    let name = self.project.document["volumes"][text(&mount["source"])]["name"].as_str()?;
                    (Store::Volume(name.to_owned()), Place::Volume(name.to_owned()))
                }
            };
            Some(Written { store, place, target: target.trim_end_matches('/').to_owned() })
        });
        written.filter(|it| !it.store.is_on_every_host()).collect()
    }
}

/// Whether a container writes to a place. Mounts of system directories, such as `/`, do not count.
fn writes(host: &SurveyedHost, container: &ComposeContainer, place: &Place) -> bool {
    let mut mounts =
        container.written_mounts().filter(|it| !Store::HostPath(it.source.clone()).is_on_every_host());
    host.survey().is_some_and(|survey| mounts.any(|mount| survey.place_of(mount).overlaps(place)))
}

/// The name of an image without its registry, its owner, its version, and the project that has built it.
fn program<'i>(image: &'i str, project: &str) -> &'i str {
    let name = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next()).unwrap_or(image);
    name.strip_prefix(&format!("{project}-")).unwrap_or(name)
}
