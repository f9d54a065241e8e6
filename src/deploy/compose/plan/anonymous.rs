//! Gives a new container the anonymous volumes that its service has had, and flags a start that would leave their data behind.

use std::collections::BTreeSet;

use super::risks::DataRisk;
use super::{ImageSource, Planner, ServicePlan};
use crate::compose::json::{items, text};
use crate::compose::{AnonymousVolume, ComposeService, Store, SurveyedHost};

impl<'a> Planner<'a> {
    /// Assigns anonymous volumes to the containers that start on a host. Several containers cannot be given one volume each, so
    /// they only get what Compose passes on from their predecessors.
    pub(super) fn pass_on_volumes(self, plan: &mut ServicePlan<'a>, index: usize) -> Vec<DataRisk> {
        let service = plan.service;
        let host = &self.cluster.hosts[index];
        let name = host.name();
        let on_host = &plan.hosts[&index];
        let (Some(survey), Some([paths, borrowed]), true) =
            (host.survey(), self.anonymous_paths(service, index), on_host.kept.is_empty())
        else {
            return Vec::new();
        };
        let mut had = Vec::from_iter(host.anonymous_volumes());
        had.retain(|it| {
            it.service == service.name
                && (paths.contains(it.path.as_str()) || !borrowed.contains(it.path.as_str()))
                && host.footprint.mark_of_store(&it.name).is_none()
                && !service.stores.contains_key(&Store::Volume(it.name.clone()))
                && (!it.is_left || survey.volumes.contains(&it.name))
        });
        let is_mounted = |id: &str| host.containers_of(&service.name).any(|it| it.mounts_volume(id));
        // A volume that Docker fills from the image is no data, as with `node_modules`. Until the image has arrived, that is unknown.
        let is_filled = |path: &str| match on_host.image {
            ImageSource::Present => {
                survey.has_image_files.get(&(service.image.clone(), path.to_owned())) == Some(&true)
            }
            _ => false,
        };
        let is_renewed =
            |it: &mut AnonymousVolume| plan.renews_volumes || !is_mounted(&it.name) && is_filled(&it.path);
        for AnonymousVolume { name: id, path, .. } in had.extract_if(.., is_renewed) {
            plan.notes.push(format!(
                "its volume at {path} on {name} begins with the image's files; the old one stays as {id}"
            ));
        }
        if plan.renews_volumes
            || on_host.image != ImageSource::Present
                && had.iter().any(|it| !it.is_left && !is_mounted(&it.name))
        {
            return Vec::new();
        }
        let new_paths = Vec::from_iter(
            paths.iter().filter(|path| !is_filled(path) && had.iter().all(|it| it.path != **path)),
        );
        let mut risks = Vec::from_iter(new_paths.iter().flat_map(|path| self.elsewhere(plan, index, path)));
        risks.extend(new_paths.first().and_then(|path| self.bypassed_mount(service, index, path)));
        let mut passed = Vec::new();
        for volume in &had {
            let AnonymousVolume { name: id, path, .. } = volume;
            let is_mounted = is_mounted(id);
            let is_single = on_host.count == 1 && had.iter().filter(|it| it.path == *path).count() == 1;
            let has_content = self.has_content(host, &Store::Volume(id.clone()));
            if paths.contains(path.as_str()) {
                if !is_mounted && !survey.volumes.contains(id) {
                    risks.push(self.lost_on(host, &Store::Volume(id.clone())));
                } else if is_single {
                    passed.push(volume.clone());
                    if !is_mounted {
                        plan.notes.push(format!("it gets its anonymous volume at {path} on {name} again"));
                    }
                } else if has_content && !is_mounted {
                    risks.push(unused(host, volume, ", which only a single container can get again"));
                }
            } else if has_content && !volume.is_left {
                let is_covered =
                    service.mount_targets().contains(&path.as_str()) && !on_host.new_data.is_empty();
                match new_paths.first() {
                    Some(new) => risks.push(unused(host, volume, &format!(", but its volume is now at {new}"))),
                    None if is_covered && !self.options.is_rollback => {
                        risks.push(unused(host, volume, ", where the file now has another mount"));
                    }
                    None if !is_single && !self.options.is_rollback => risks.push(unused(host, volume, ", where it now has none")),
                    None => plan.notes.push(format!(
                        "it starts WITHOUT its data at {path}: the anonymous volume {id} stays unused on {name}"
                    )),
                }
            }
        }
        if self.is_known(service) {
            plan.notes.extend(
                new_paths.iter().map(|it| format!("it gets a new anonymous volume at {it} on {name}")),
            );
        }
        plan.hosts.entry(index).and_modify(|it| it.anonymous = passed);
        risks
    }

    /// The paths at which a new container has anonymous volumes of its own, and those that it gets by `volumes_from`, once the images
    /// are known. As with Compose, a one-off container gets new ones.
    fn anonymous_paths(self, service: &'a ComposeService, index: usize) -> Option<[BTreeSet<&'a str>; 2]> {
        if self.options.is_one_off || self.options.unknown_images.contains(&service.image) {
            return None;
        }
        let mut borrowed = BTreeSet::new();
        for source in items(service.setting("volumes_from")) {
            let lender = self.project.services.get(text(source).split(':').nth(1)?)?;
            borrowed.extend(lender.mount_targets());
            borrowed.extend(self.anonymous_paths(lender, index)?.into_iter().flatten());
        }
        let covered = service.mount_targets();
        let of_image = self.image(service, index).ok()?.0?.volumes().map(|it| it.trim_end_matches('/'));
        let of_file = items(service.setting("volumes"))
            .iter()
            .filter(|it| it["type"] == "volume" && text(&it["source"]).is_empty() && it["read_only"] != true)
            .map(|it| text(&it["target"]).trim_end_matches('/'));
        let own = of_image.filter(|path| !covered.contains(path) && !borrowed.contains(path));
        Some([own.chain(of_file).collect(), borrowed])
    }

    /// Returns a risk if the file mounts the data at the running image's `VOLUME`, and the new image has it at `new`.
    fn bypassed_mount(self, service: &ComposeService, index: usize, new: &str) -> Option<DataRisk> {
        let image = self.image(service, index).ok()?.0.filter(|_| !self.options.is_rollback)?;
        let containers = || self.cluster.hosts[index].containers_of(&service.name);
        let old = service.mount_targets().into_iter().find(|path| {
            image.volumes().all(|it| it.trim_end_matches('/') != *path)
                && containers().any(|it| {
                    it.declares_volume(path) && it.written_mounts().any(|mount| mount.destination == *path)
                })
        })?;
        Some(DataRisk::Elsewhere {
            cause: format!("the file mounts it at {old}, but the image's volume is now at {new}"),
            fix: format!("mount the data at {new}, as the image's documentation says"),
        })
    }

    /// The volumes that may have the data for a new volume at `path`: the service's own on another host, and those of a service that
    /// the file no longer has, which may be this one under its former name.
    fn elsewhere(self, plan: &ServicePlan<'a>, index: usize, path: &str) -> Vec<DataRisk> {
        let service = plan.service;
        let mut risks = Vec::new();
        for (other, host) in self.hosts() {
            let has_content = |it: &&AnonymousVolume| self.has_content(host, &Store::Volume(it.name.clone()));
            let volumes = host.anonymous_volumes();
            for volume in volumes.iter().filter(|it| it.path == path && !it.is_left).filter(has_content) {
                let is_own = volume.service == service.name;
                match host.footprint.mark_of_store(&volume.name) {
                    Some(mark) if is_own && !plan.has_data_per_host => risks.push(DataRisk::Elsewhere {
                        cause: mark.cause(host.name()),
                        fix: mark.hint(&service.name, host.name()),
                    }),
                    None if is_own && other != index && self.leaves_behind(plan, other) => {
                        risks.push(self.found_on(service, host, "its anonymous volume"));
                    }
                    _ if !self.project.has_in_any_profile(&volume.service) && !self.is_known(service) => {
                        risks.push(unused(host, volume, ", a service that the file no longer has"));
                    }
                    _ => {}
                }
            }
        }
        risks
    }
}

fn unused(
    host: &SurveyedHost,
    AnonymousVolume { service, path, name, .. }: &AnonymousVolume,
    why: &str,
) -> DataRisk {
    DataRisk::Elsewhere {
        cause: format!("{} has the anonymous volume at {path} of {service}{why}", host.name()),
        fix: format!(
            "to go on with that data, add `kept: {{external: true, name: {name}}}` to the file's volumes, and mount \
             `kept` where the image expects its data"
        ),
    }
}
