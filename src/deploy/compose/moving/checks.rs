//! Checks that the target can run the services as they run now, and names what will differ there.

use std::collections::BTreeSet;

use overlay_api::text::list;

use super::{CopyState, MovePlan, MoveRequest, MoveStep};
use crate::compose::{Access, ComposeContainer, ComposeError, ComposeService, Project, Store, SurveyedHost};

pub(super) fn check_target(
    group: &[&ComposeService],
    named: &str,
    [source, target]: [&SurveyedHost; 2],
) -> Result<(), ComposeError> {
    let name = target.name();
    if let Access::Absent { cause, hint, .. } = &target.access {
        return Err(ComposeError::of_service(named, "", format!("{name} does not answer: {cause}"), hint));
    }
    if !target.takes_containers() {
        let cause = format!("{name} has the availability {}", target.node.availability);
        let hint = format!("run `overlayctl node update {name} --availability active`");
        return Err(ComposeError::of_service(named, "", cause, hint));
    }
    let has = |host: &SurveyedHost, path| host.survey().is_some_and(|it| it.paths.contains(path));
    for service in group {
        if let Some(constraint) = service.deploy.constraints.iter().find(|it| !it.is_met_by(target)) {
            let hint = format!(
                "change the file so that it allows {name}, as with node.hostname=={name}, and run this again"
            );
            let cause = format!("{name} does not meet {constraint}");
            return Err(service.error("deploy.placement.constraints", cause, hint));
        }
        if let Some(address) = service.ports.addresses().find(|it| *it == source.node.addr) {
            let hint = "publish the port without that address, and run `overlayctl compose up` first";
            let cause = format!("only {} has the address {address}", source.name());
            return Err(service.error("ports", cause, hint));
        }
        for store in service.stores.keys().filter(|store| !service.data.contains(store)) {
            if let Store::HostPath(path) = store
                && has(source, path)
                && !has(target, path)
            {
                let cause =
                    format!("{name} lacks {}, which is the host's own and is not copied", path.display());
                return Err(service.error("volumes", cause, format!("provide it on {name}")));
            }
        }
    }
    Ok(())
}

/// Checks that the move does not split the data of a service whose profile is not active.
pub(super) fn check_inactive(
    project: &Project,
    group: &[&ComposeService],
    named: &str,
    source: &SurveyedHost,
) -> Result<(), ComposeError> {
    let moving = BTreeSet::from_iter(group.iter().flat_map(|it| &it.data).map(|it| project.describe(it)));
    for (tool, stores) in source.footprint.data.iter().filter(|(it, _)| project.inactive.contains_key(*it)) {
        if let Some((shared, other)) =
            stores.intersection(&moving).next().zip(stores.difference(&moving).next())
        {
            let cause =
                format!("it shares {shared} with {tool}, whose {other} would stay on {}", source.name());
            let hint = format!("add --profile with the profile of {tool}, so that they move together");
            return Err(ComposeError::of_service(named, "volumes", cause, hint));
        }
    }
    Ok(())
}

pub(super) fn notes(
    project: &Project,
    group: &[&ComposeService],
    [source, target]: [&SurveyedHost; 2],
) -> Vec<String> {
    let (old, new) = (source.name(), target.name());
    let stores = BTreeSet::from_iter(group.iter().flat_map(|it| it.stores.keys()));
    let remote = stores.into_iter().filter(|store| project.is_remote(store));
    let mut notes = Vec::from_iter(
        remote.map(|it| format!("{} is on a file server, and needs no copy", project.describe(it))),
    );
    for service in group {
        let (name, ports) = (&service.name, list(&service.ports.own_host_texts(), 10));
        if !ports.is_empty() {
            notes.push(format!("{name} has {ports} on {new} afterwards, and no longer on {old}"));
        }
    }
    if let [Some(from), Some(to)] =
        [source, target].map(|it| it.survey().map(|it| it.engine.image_architecture()))
        && from != to
    {
        notes.push(format!("{old} is {from} and {new} is {to}, and the data is not converted"));
    }
    notes
}

impl MovePlan {
    /// Checks that the target has got the images that the old containers run.
    ///
    /// # Errors
    /// The name of an image stands for another one by now.
    pub fn check_images(&self) -> Result<(), ComposeError> {
        let [Some(here), Some(there)] = [self.source, self.target].map(|it| self.after.hosts[it].survey())
        else {
            return Ok(());
        };
        let is_comparable = here.engine.image_architecture() == there.engine.image_architecture();
        for container in
            self.old.iter().filter(|_| is_comparable && self.first.is_none_or(MoveStep::is_preparation))
        {
            let name = &self.project.service(container.service())?.image;
            if there.images.get(name).is_some_and(|it| it.fingerprint() != container.image_fingerprint()) {
                let cause = format!("{name} is no longer the image that {} runs", container.name());
                let hint = "a move changes only the host: run `overlayctl compose up` first";
                return Err(ComposeError::of_service(container.service(), "image", cause, hint));
            }
        }
        Ok(())
    }

    /// Checks that no container or old copy on the target is in the way. `containers` are the moving services' there.
    pub(super) fn check_leftovers(
        &self,
        target: &SurveyedHost,
        containers: &[ComposeContainer],
        request: MoveRequest<'_>,
    ) -> Result<(), ComposeError> {
        let name = target.name();
        if let Some(container) =
            containers.iter().find(|it| target.footprint.mark_of_service(it.service()).is_none())
        {
            let cause = format!("{name} has the container {} already", container.name());
            let hint = "run `overlayctl compose up` first, which removes it";
            return Err(ComposeError::of_service(&self.service, "", cause, hint));
        }
        let old = Vec::from_iter(
            self.copies.iter().filter(|it| it.leftover == Some(CopyState::Old)).map(|it| &it.title),
        );
        if old.is_empty() || request.replaces_old_copy {
            return Ok(());
        }
        let cause = format!("{name} still has the old copy of {} from an earlier move", list(&old, 5));
        Err(self.refusal(
            cause,
            "add --replace-old-copy, which deletes that copy first, unless it has newer files",
        ))
    }
}
