//! What the steps of a move write into the footprints of its two hosts. A step may be repeated.

use std::collections::BTreeSet;

use super::{CopyState, DataCopy, MoveMark, MovePlan, MoveStep};
use crate::compose::survey::is_anonymous;
use crate::compose::{
    Absence, Access, ClusterSurvey, ComposeContainer, ComposeError, Footprint, Project, SurveyedHost,
};

impl MovePlan {
    /// The host whose footprint a step changes, if it changes one.
    pub const fn recorded_by(&self, step: MoveStep) -> Option<usize> {
        match step {
            MoveStep::Reserve
            | MoveStep::Claim
            | MoveStep::MarkCurrent
            | MoveStep::UnmarkCurrent
            | MoveStep::Discard => Some(self.target),
            MoveStep::MarkOld | MoveStep::UnmarkOld | MoveStep::Close => Some(self.source),
            _ => None,
        }
    }

    /// Changes the footprint of that host.
    pub fn record(&self, step: MoveStep, footprint: &mut Footprint) {
        let [source, target] = self.names();
        let stores = |is_among: fn(&DataCopy) -> bool| {
            BTreeSet::from_iter(self.copies.iter().filter(|it| is_among(it)).map(|it| it.name.clone()))
        };
        let mark = |state, peer: &str, stores| MoveMark {
            state,
            peer: peer.to_owned(),
            services: self.services.iter().cloned().collect(),
            stores,
            running: self.started.clone(),
        };
        let is_ours = |mark: &MoveMark| self.services.iter().any(|it| mark.services.contains(it));
        match step {
            MoveStep::Reserve => {
                self.unmark(footprint);
                footprint.moves.push(mark(CopyState::Reserved, source, stores(|it| it.leftover.is_none())));
                // An old copy that is being deleted is no longer one to go back to.
                let doomed = mark(CopyState::Incomplete, source, stores(|it| it.leftover.is_some()));
                footprint.moves.extend(Some(doomed).filter(|it| !it.stores.is_empty()));
                let survey = self.after.hosts[self.target].survey();
                footprint.folder = survey.and_then(|it| it.folder.to_str()).map(str::to_owned);
            }
            MoveStep::Claim | MoveStep::Discard => {
                self.unmark(footprint);
                let state = if step == MoveStep::Claim { CopyState::Incomplete } else { CopyState::Reserved };
                footprint.moves.push(mark(state, source, stores(|_| true)));
                footprint.stopped_at.retain(|store, _| self.copies.iter().all(|it| it.name != *store));
                footprint.volumes.extend(self.own_volumes.iter().cloned());
            }
            MoveStep::MarkOld => {
                self.unmark(footprint);
                footprint.moves.push(mark(CopyState::Old, target, stores(|it| it.is_data)));
                footprint.note_anonymous(ComposeContainer::anonymous_volumes_of(&self.old));
                // A tool, or a service under its former name, has had the same places.
                for store in stores(|it| it.is_data) {
                    footprint.data.retain(|_, stores| !(stores.remove(&store) && stores.is_empty()));
                }
                for service in &self.services {
                    footprint.remove_containers(service);
                    footprint.data.remove(service);
                    footprint.former.remove(service);
                }
            }
            MoveStep::MarkCurrent => {
                footprint.moves.retain(|mark| mark.state != CopyState::Incomplete || !is_ours(mark));
                footprint.data.extend(self.data.clone());
                footprint.anonymous.retain(|it| !self.services.contains(&it.service));
                footprint.anonymous.extend(self.anonymous.iter().cloned());
                footprint.services.extend(self.started.iter().chain(&self.stopped).cloned());
                footprint
                    .former
                    .extend(self.services.iter().filter(|it| !self.started.contains(*it)).cloned());
            }
            MoveStep::Close => footprint.moves.retain_mut(|mark| {
                let is_closed = mark.state == CopyState::Old && is_ours(mark);
                mark.running.retain(|_| !is_closed);
                !is_closed || !mark.stores.is_empty()
            }),
            MoveStep::UnmarkCurrent => {
                footprint.clone_from(&self.before[1]);
                self.record(MoveStep::Reserve, footprint);
                self.record(MoveStep::Claim, footprint);
            }
            MoveStep::UnmarkOld => footprint.clone_from(&self.before[0]),
            _ => {}
        }
    }

    /// Notes in the source's footprint when the old containers had stopped. What is written there later is in no other copy.
    pub fn record_stop(&self, time: &str, footprint: &mut Footprint) {
        let data = self.copies.iter().filter(|it| it.is_data);
        footprint.stopped_at.extend(data.map(|it| (it.name.clone(), time.to_owned())));
    }

    fn unmark(&self, footprint: &mut Footprint) {
        self.services.iter().for_each(|service| footprint.unmark_service(service));
        self.copies.iter().for_each(|copy| footprint.unmark_store(&copy.name));
    }
}

/// The footprint by which the old copy of a service's data on `host` counts again.
///
/// # Errors
/// The host has no old copy, or another host still has the data that came after it.
pub fn revive_old_copy(
    project: &Project,
    cluster: &ClusterSurvey,
    service: &str,
    host: usize,
) -> Result<Footprint, ComposeError> {
    let mut footprint = cluster.hosts[host].footprint.clone();
    let name = cluster.hosts[host].name();
    let refuse = |cause: String, hint: String| Err(ComposeError::of_service(service, "volumes", cause, hint));
    let by_place = project.mark_on(&cluster.hosts[host], project.service(service)?);
    let is_old = |mark: &MoveMark| {
        mark.state == CopyState::Old && by_place.map_or(mark.services.contains(service), |it| it == mark)
    };
    let Some(place) = footprint.moves.iter().position(is_old) else {
        return refuse(format!("{name} has no old copy of its data"), "leave out --use-old-copy".to_owned());
    };
    let mark = footprint.moves.remove(place);
    let may_hold = |it: &&SurveyedHost| {
        let mut data = it.footprint.data.iter();
        // Restored managers may not know what a host has got since their backup.
        it.name() == mark.peer && it.survey().is_none()
            || data
                .any(|(service, stores)| mark.services.contains(service) || !stores.is_disjoint(&mark.stores))
    };
    let mut holders = cluster.hosts.iter().filter(|it| it.name() != name).filter(may_hold);
    // Volumes that were deleted by hand are still recorded.
    let is_a_volume = |store: &String| !store.starts_with(['.', '/']);
    if let Some(holder) = holders.find(|holder| {
        holder.survey().is_none_or(|survey| {
            mark.stores.iter().any(|store| !is_a_volume(store) || survey.volumes.contains(store))
        })
    }) {
        let may_be_lost = matches!(holder.access, Access::Absent { why: Absence::Down, serves: false, .. });
        let holder = holder.name();
        let mut hint = format!("--replace-old-copy brings that data to {name}");
        if may_be_lost {
            hint = format!(
                "{hint}. If {holder} is lost with it, run `overlayctl node rm --force {holder}` first"
            );
        }
        return refuse(format!("{holder} has newer data than the old copy on {name}"), hint);
    }
    footprint
        .data
        .insert(service.to_owned(), mark.stores.into_iter().filter(|it| !is_anonymous(it)).collect());
    Ok(footprint)
}
