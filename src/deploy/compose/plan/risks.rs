//! Keeps a service from starting on empty data while its data may be elsewhere. A host that has not answered may have any data
//! that the cluster has no record of.

use std::collections::BTreeSet;
use std::path::Path;

use overlay_api::text::list;
use overlay_core::cluster::awaited::PRUNE;

use super::{Planner, ServicePlan};
use crate::compose::project::{Scale, Source};
use crate::compose::survey::Presence;
use crate::compose::{Absence, Access, ComposeError, ComposeService, Store, SurveyedHost};
use crate::words::quoted;

/// A reason to think that the data of a service is not where the service is to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DataRisk {
    /// The host at this place must be asked first.
    Unasked(usize),
    /// The host is up, but has not answered. Nothing is lost there, so only `fix` is advised.
    Unanswered { cause: String, fix: String },
    /// `cause` names a place, and `fix` says how the service gets the data that may be there.
    Elsewhere { cause: String, fix: String },
}

impl<'a> Planner<'a> {
    /// Adds an error for each service that would start while its data may be elsewhere, unless the user has allowed that. Returns
    /// the hosts that must still be asked.
    pub(super) fn check_data(
        self,
        plans: &mut [ServicePlan<'a>],
        blockers: &mut Vec<ComposeError>,
    ) -> BTreeSet<usize> {
        let mut unasked = BTreeSet::new();
        let removed = self.removed_data();
        for plan in plans {
            let service = plan.service;
            let mut causes = Vec::new();
            let mut fixes = Vec::new();
            let mut starts = BTreeSet::new();
            let mut may_be_lost = true;
            let starting = plan.hosts.iter().filter(|(_, it)| it.starts()).map(|(index, _)| *index);
            for index in Vec::from_iter(starting) {
                let gone = self.on_removed_nodes(plan, index, &removed);
                for risk in [gone, self.risks(plan, index), self.pass_on_volumes(plan, index)].concat() {
                    may_be_lost &= !matches!(risk, DataRisk::Unanswered { .. });
                    match risk {
                        DataRisk::Unasked(host) => _ = unasked.insert(host),
                        DataRisk::Elsewhere { cause, fix } | DataRisk::Unanswered { cause, fix } => {
                            causes.extend((!causes.contains(&cause)).then_some(cause));
                            fixes.push(fix);
                            starts.insert(index);
                        }
                    }
                }
            }
            plan.unused_data = self.unused_data(plan);
            plan.notes.extend(plan.unused_data.clone());
            let Some(fix) = fixes.into_iter().next() else { continue };
            let cause =
                format!("on {}, but its data may be elsewhere: {}", self.names(starts), join(&causes));
            if self.options.start_empty.contains(&service.name) {
                plan.notes.push(format!("as --start-empty allows, it starts {cause}"));
            } else {
                let error = service.error("volumes", format!("it would start {cause}"), fix);
                let waivable = if may_be_lost { vec![service.name.clone()] } else { Vec::new() };
                blockers.push(error.or_start_empty(waivable));
            }
        }
        unasked
    }

    fn risks(self, plan: &ServicePlan<'a>, index: usize) -> Vec<DataRisk> {
        let service = plan.service;
        let host = &self.cluster.hosts[index];
        let mut risks = Vec::new();
        if host.survey().is_none() {
            return risks;
        }
        let stores = Vec::from_iter(self.local_data(service).filter(|store| !store.is_on_every_host()));
        for store in &stores {
            self.doubt_store(plan, index, store, &mut risks);
        }
        for store in
            service.stores.keys().filter(|it| !service.deploy.is_spread() && !self.is_in_use(host, it))
        {
            risks.extend(self.moved_away(host, store).map(|(project, mark)| DataRisk::Elsewhere {
                cause: format!(
                    "a move of {project} has left the current {} on {}",
                    self.project.describe(store),
                    mark.peer
                ),
                fix: format!("give {} the constraint node.hostname=={}", service.name, mark.peer),
            }));
        }
        if self.anonymous_volume(service).is_some() && host.containers_of(&service.name).next().is_none() {
            // The other stores of a service are on the host of its anonymous volumes.
            let is_known = !stores.is_empty() || self.is_known(service);
            for (other, it) in self.others(plan, index) {
                if self.leaves_behind(plan, other) && it.containers_of(&service.name).next().is_some() {
                    risks.push(self.found_on(service, it, "its anonymous volume"));
                } else if !is_known || !plan.has_data_per_host && self.surely_holds(it, service) {
                    risks.extend(silence(other, it));
                }
            }
        }
        risks
    }

    fn doubt_store(self, plan: &ServicePlan<'a>, index: usize, store: &Store, risks: &mut Vec<DataRisk>) {
        let service = plan.service;
        let host = &self.cluster.hosts[index];
        let here = self.presence(host, store);
        let is_recorded = self.is_recorded(host, store);
        let is_settled = is_recorded && self.has(host, store) && here != Presence::Empty;
        if is_settled || here != Presence::Missing && self.is_in_use(host, store) {
            return;
        }
        if self.has_lost(host, store) {
            risks.push(self.lost_on(host, store));
        }
        let is_found = here == Presence::Content;
        if !is_found {
            risks.extend(
                self.former_mount(service, host, store).or_else(|| self.abandoned_path(service, store)),
            );
            // A container mounts a path of its host whether or not this user can look into it.
            let is_mounted_anyway = here == Presence::Hidden && matches!(store, Store::HostPath(_));
            risks.extend(self.places_on(host, store).into_iter().filter(|_| !is_mounted_anyway));
        }
        let name = self.project.describe(store);
        for (other, it) in self.others(plan, index) {
            let has_other_data = !is_found && self.has_content(it, store) && !self.is_seed(it, store);
            if plan.has_data_per_host {
                if !is_recorded && !self.is_known(service) {
                    risks.extend(silence(other, it));
                }
                if has_other_data && !is_recorded && self.leaves_behind(plan, other) {
                    risks.push(self.found_on(service, it, &name));
                }
                continue;
            }
            // A constraint chooses among several copies.
            if is_found && !service.deploy.allows(it) {
                continue;
            }
            if !is_recorded || self.is_recorded(it, store) {
                risks.extend(silence(other, it));
            }
            if has_other_data {
                risks.push(self.found_on(service, it, &name));
            } else if !is_found && !is_recorded && self.has_lost(it, store) {
                risks.push(self.lost_on(it, store));
            }
            risks.extend(self.places_on(it, store));
        }
    }

    /// The hosts other than this one, but for those whose copy of the service's data counts for nothing.
    fn others(
        self,
        plan: &ServicePlan<'a>,
        index: usize,
    ) -> impl Iterator<Item = (usize, &'a SurveyedHost)> + use<'a> {
        let service = plan.service;
        self.hosts().filter(move |(other, it)| *other != index && self.project.mark_on(it, service).is_none())
    }

    /// Whether the cluster knows on which hosts a service has run.
    pub(super) fn is_known(self, service: &ComposeService) -> bool {
        self.hosts().any(|(_, host)| {
            host.footprint.data.contains_key(&service.name)
                || host.footprint.former.contains(&service.name)
                || host.containers_of(&service.name).next().is_some()
        })
    }

    /// Whether the service gives up a host while it begins on another one. A global service also begins on each new host.
    pub(super) fn leaves_behind(self, plan: &ServicePlan<'a>, other: usize) -> bool {
        let service = plan.service;
        let hosts = &self.cluster.hosts;
        !plan.runs_on(other)
            && (service.deploy.scale != Scale::Global
                || hosts[other].containers_of(&service.name).next().is_some()
                || !self.hosts().any(|(index, host)| plan.runs_on(index) && self.holds(host, service)))
    }

    pub(super) fn found_on(self, service: &ComposeService, host: &SurveyedHost, what: &str) -> DataRisk {
        let name = &service.name;
        let host = host.name();
        let fix = match service.deploy.is_spread() {
            true => format!("let {name} run on {host}"),
            false => format!("give {name} the constraint node.hostname=={host}"),
        };
        DataRisk::Elsewhere { cause: format!("{host} has {what}"), fix }
    }

    pub(super) fn lost_on(self, host: &SurveyedHost, store: &Store) -> DataRisk {
        if let Some([cause, fix]) = self.broken_link(host, store) {
            return DataRisk::Elsewhere { cause, fix };
        }
        let host = host.name();
        let store = self.project.describe(store);
        DataRisk::Elsewhere {
            cause: format!("{host} has had {store}, and no longer has it"),
            fix: format!("restore {store} on {host}, or mount the disk that has it"),
        }
    }

    /// The cause and the fix, if a host has used a directory where it was, and that is gone. Only the user knows whether the files
    /// at the project's new path are that data, or a checkout beside a disk that is not mounted.
    fn broken_link(self, host: &SurveyedHost, store: &Store) -> Option<[String; 2]> {
        let (survey, Store::Folder(origin)) = (host.survey()?, store) else { return None };
        let link = self.project.data_folder_on(survey, origin);
        let former = survey.real_paths.get(survey.broken_links.get(&link)?)?.display();
        let new = if survey.presence(origin) == Presence::Content { origin } else { Path::new("NEW_PATH") };
        let [new, link] = [new, &link].map(|path| quoted(&path.to_string_lossy()));
        let host = host.name();
        Some([
            format!("{host} has had {} in {former}, which is gone", self.project.describe(store)),
            format!(
                "if you have moved it to {new}, run `ln -sfn {new} {link}` on {host}; otherwise mount the disk that has it"
            ),
        ])
    }

    /// Names the data that containers will not find at their next start, or that they only seem to read.
    pub(super) fn detached_data(self) -> BTreeSet<String> {
        let mut notes = BTreeSet::new();
        for (service, (_, host)) in self.selected().flat_map(|it| self.hosts().map(move |host| (it, host))) {
            let stores = service.data.iter().filter(|_| self.project.mark_on(host, service).is_none());
            let broken =
                stores.filter(|it| self.is_recorded(host, it)).filter_map(|it| self.broken_link(host, it));
            notes.extend(broken.map(|texts| texts.join(": ")));
            for (path, _) in service.copies() {
                let copy = self.project.describe(&Store::Folder(path.to_owned()));
                let mut others =
                    host.footprint.data.iter().filter(|(it, _)| !self.project.services.contains_key(*it));
                if let Some((writer, _)) =
                    others.find(|(_, stores)| stores.iter().any(|it| Path::new(&copy).starts_with(it)))
                {
                    notes.insert(format!(
                        "{} gets your {copy}, without what {writer} has written to it on {}",
                        service.name,
                        host.name()
                    ));
                }
            }
        }
        notes
    }

    /// A path with data of the service that the file no longer has, while it has this new one. A path outside of the project may
    /// differ only because somebody else deploys, as with `${HOME}`.
    fn abandoned_path(self, service: &ComposeService, store: &Store) -> Option<DataRisk> {
        let current: Vec<_> = self.project.data().map(|it| self.project.describe(it)).collect();
        let is_abandoned = |path: &&String| {
            let may_differ = match store {
                Store::HostPath(_) => path.starts_with(['/', '.']),
                Store::Folder(_) => path.starts_with('/'),
                Store::Volume(_) | Store::Network(_) => false,
            };
            may_differ && !current.iter().any(|root| Path::new(path).starts_with(root))
        };
        self.hosts().find_map(|(_, host)| {
            let path = host.footprint.data.get(&service.name)?.iter().find(is_abandoned)?;
            Some(DataRisk::Elsewhere {
                cause: format!(
                    "it has had {path} on {}, and now has {}",
                    host.name(),
                    self.project.describe(store)
                ),
                fix: format!("write {path} in the file"),
            })
        })
    }

    /// A container of plain Compose that has another path of its host where the file has this one, as with `~/data`.
    fn former_mount(self, service: &ComposeService, host: &SurveyedHost, store: &Store) -> Option<DataRisk> {
        let Store::HostPath(path) = store else { return None };
        let plain = host.containers_of(&service.name).filter(|container| container.revision().is_empty());
        let mount = plain.flat_map(|container| &container.mounts).find(|mount| {
            mount.kind == "bind"
                && mount.is_writable
                && mount.source != *path
                && service.binds.get(&mount.destination) == Some(&Source::Host(path.clone()))
        })?;
        let former = mount.source.display();
        let path = path.display();
        Some(DataRisk::Elsewhere {
            cause: format!("its container on {} has {former} in place of {path}", host.name()),
            fix: format!("write {former} in the file"),
        })
    }

    /// The places of a host that answers at which data may be, although no container would get it from there.
    fn places_on(self, host: &SurveyedHost, store: &Store) -> Vec<DataRisk> {
        let name = host.name();
        let fix = format!(
            "run the first `overlayctl compose up` on {name}, in the directory in which Compose has run"
        );
        let hidden = |path: &Path| DataRisk::Elsewhere {
            cause: format!("root cannot look into {} on {name}", path.display()),
            fix: format!("let root on {name} enter that path"),
        };
        let mut risks = Vec::new();
        if let Store::Folder(path) | Store::HostPath(path) = store
            && self.presence(host, store) == Presence::Hidden
        {
            risks.push(hidden(path));
        }
        risks.extend(self.other_places(host, store).into_iter().map(|(path, presence)| match presence {
            Presence::Hidden => hidden(&path),
            _ => DataRisk::Elsewhere { cause: format!("{name} has {}", path.display()), fix: fix.clone() },
        }));
        if let Some(volume) = self.volume_without_folder(host, store) {
            let store = self.project.describe(store);
            let cause = format!(
                "Compose has made {volume} on {name}, and has had {store} in an unknown directory there"
            );
            risks.push(DataRisk::Elsewhere { cause, fix });
        }
        risks
    }

    /// A volume that shows that plain Compose has run the project on a host, if nothing shows in which directory. A directory in which the
    /// user has files is more likely to hold settings than data.
    fn volume_without_folder(self, host: &SurveyedHost, store: &Store) -> Option<&'a str> {
        let survey = host.survey()?;
        let Store::Folder(origin) = store else { return None };
        let is_unknown = host.footprint.is_empty()
            && survey.containers.is_empty()
            && survey.foreign.is_empty()
            && survey.former_folders.is_empty()
            && !survey.is_local
            && !self.has_seed(origin)
            && self.hosts().all(|(_, it)| !self.is_recorded(it, store) && !self.has_content(it, store))
            && self.presence(host, store) == Presence::Missing;
        let is_compose_s = |name: &&str| {
            self.project.volume(name)["external"] != true
                && self.has_content(host, &Store::Volume((*name).to_owned()))
        };
        self.project.data_volumes().into_iter().find(is_compose_s).filter(|_| is_unknown)
    }

    /// Names the data that a service does not run on. A host that comes back may have the real data.
    fn unused_data(self, plan: &ServicePlan<'a>) -> Option<String> {
        let homes = Vec::from_iter(plan.hosts.keys().copied().filter(|host| plan.runs_on(*host)));
        let stores = || self.local_data(plan.service);
        let mut places = Vec::new();
        for (index, host) in self.hosts().filter(|(_, it)| self.project.mark_on(it, plan.service).is_none()) {
            if !plan.runs_on(index)
                && stores().any(|it| self.has_content(host, it) && !self.is_seed(host, it))
            {
                places.push(host.name().to_owned());
            }
            let is_empty = |store: &&Store| {
                homes.iter().all(|home| !self.has_content(&self.cluster.hosts[*home], store))
            };
            let paths = stores().filter(is_empty).flat_map(|store| self.other_places(host, store));
            places.extend(paths.map(|(path, _)| format!("{} in {}", host.name(), path.display())));
        }
        (!homes.is_empty() && !places.is_empty()).then(|| {
            format!(
                "it uses its data on {}; what is on {} stays there unused",
                self.names(homes),
                list(&places, 5)
            )
        })
    }
}

/// The data risk of a host that has not told what it has.
fn silence(index: usize, host: &SurveyedHost) -> Option<DataRisk> {
    let name = host.name();
    match &host.access {
        Access::Answered(_) => None,
        Access::Unasked => Some(DataRisk::Unasked(index)),
        Access::Absent { cause, hint, why, .. } => {
            let cause = format!("{name} does not answer ({cause})");
            let fix = if hint.is_empty() { format!("bring {name} back") } else { hint.clone() };
            Some(if *why == Absence::Down {
                let fix = if host.is_prunable() { format!("{fix}; {PRUNE}") } else { fix };
                DataRisk::Elsewhere { cause, fix }
            } else {
                DataRisk::Unanswered { cause, fix }
            })
        }
    }
}

/// Joins the first few causes.
fn join(causes: &[String]) -> String {
    const MAX_CAUSES: usize = 10;
    match causes.len().saturating_sub(MAX_CAUSES) {
        0 => causes.join("; "),
        more => format!("{}; and {more} more places", causes[..MAX_CAUSES].join("; ")),
    }
}
