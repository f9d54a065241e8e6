//! The releases that a project's hosts remember, and the one to which `rollback` goes.
//!
//! A command writes the history twice, each time with the next serial number: before it changes anything, and when it has
//! succeeded. The footprints get the first number. So a host that does not answer is known to have a newer history than the others.

mod attempt;
mod data;
mod edits;
mod release;
mod settings;
mod stored;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::attempt::Attempt;
pub use self::data::{check_data, follow_data};
pub use self::edits::EditedFiles;
pub use self::release::{KeptImage, Release, ReleasePart};
pub use self::stored::{StoredHistory, check_origin};
use super::{ProjectPlan, SurveyedHost};

/// The last two releases of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The serial number. Of two histories, the one with the higher number counts.
    pub serial: u64,
    current: Option<Release>,
    previous: Option<Release>,
    /// The services that a command has begun to change since the current release, without success.
    unfinished: BTreeSet<String>,
    /// The services whose containers may have got other secrets or mounted images since then. Their labels do not tell.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    with_other_inputs: BTreeSet<String>,
    /// Whether a rollback to the previous release has begun.
    is_going_back: bool,
}

/// The release that `rollback` deploys.
#[derive(Debug, Clone, Copy)]
pub struct RollbackTarget<'a> {
    /// The release.
    pub release: &'a Release,
    /// Whether that is the current one, because the last change has not become a release.
    pub is_current: bool,
}

impl History {
    /// The newest of the histories that the hosts have, with a serial number that no host exceeds. `found` has `None` for a host
    /// that could not tell. If such a host has a newer one, the history is empty, and that host is returned too.
    pub(super) fn newest(hosts: &[SurveyedHost], found: &[Option<&Self>]) -> (Self, Option<usize>) {
        let newest = found.iter().flatten().max_by_key(|history| history.serial);
        let serial = newest.map_or(0, |history| history.serial);
        let announced = |host: usize| hosts[host].footprint.history;
        let ahead = (0..hosts.len()).find(|host| found[*host].is_none() && announced(*host) > serial);
        let history = newest.filter(|_| ahead.is_none()).map(|it| (*it).clone()).unwrap_or_default();
        let highest = (0..hosts.len()).map(announced).max().unwrap_or_default();
        (Self { serial: serial.max(highest.saturating_add(1)), ..history }, ahead)
    }

    /// Whether two histories differ at most in their numbers.
    pub fn says_the_same(&self, other: &Self) -> bool {
        *self == Self { serial: self.serial, ..other.clone() }
    }

    /// The releases whose files and images the hosts keep, with the current one first.
    pub fn releases(&self) -> impl Iterator<Item = &Release> {
        self.current.iter().chain(&self.previous)
    }

    /// Whether a release has ever succeeded.
    pub const fn has_release(&self) -> bool {
        self.current.is_some()
    }

    /// The history while `up` carries out a plan, which also removes some services, and once that has succeeded. `part` is what
    /// it deploys.
    pub fn around_up(
        &self,
        hosts: &[SurveyedHost],
        plan: &ProjectPlan<'_>,
        removed: &BTreeSet<String>,
        mut part: ReleasePart,
    ) -> [Self; 2] {
        let mut begun = if self.is_going_back { self.after_failed_up().next() } else { self.next() };
        let changed = plan.services.iter().filter(|it| it.has_changes() || plan.policies.has_changes());
        let changed = BTreeSet::from_iter(changed.map(|it| &it.service.name).chain(removed).cloned());
        begun.unfinished.extend(changed);
        begun.current.iter_mut().chain(&mut begun.previous).for_each(|it| it.edited.note_replaced(plan));
        let renewed =
            plan.services.iter().filter(|it| it.hosts.values().any(|host| host.kept.len() < host.count));
        if let Some(current) = &self.current {
            let renewed = renewed.map(|it| &it.service.name).chain(&self.with_other_inputs);
            part.keep_inputs(current, &renewed.cloned().collect());
        }

        let mut done = begun.next();
        for service in plan.services.iter().filter(|it| it.hosts.values().all(|host| host.kept.is_empty())) {
            done.with_other_inputs.remove(&service.service.name);
        }
        done.unfinished.retain(|name| !part.is_whole && !part.has(name) && !removed.contains(name));
        let release = Release::after(begun.current.as_ref(), part, plan, hosts, removed);
        begun.with_other_inputs.extend(self.current.iter().flat_map(|it| release.with_other_inputs(it)));
        match &begun.current {
            Some(current) if release.differs_from(current, &begun.unfinished) => {
                done.previous = done.current.replace(release);
            }
            // A colleague's `up` that changes nothing need not be written to all hosts.
            Some(current) if begun.unfinished.is_empty() && release.layout() == current.layout() => {}
            _ => done.current = Some(release),
        }
        [begun, done]
    }

    /// The history after an `up` of which nothing more is known than that it has not succeeded.
    #[must_use]
    pub fn after_failed_up(&self) -> Self {
        let mut history = Self { is_going_back: false, ..self.clone() };
        history.unfinished.extend(self.releases().flat_map(Release::services).cloned());
        history
    }

    /// The release that `rollback` deploys, if there is one.
    pub fn target(&self, hosts: &[SurveyedHost]) -> Option<RollbackTarget<'_>> {
        let current = self.current.as_ref()?;
        // An `overlayctl` of 0.2.0 deploys without a record.
        let is_current = !self.is_going_back && (!self.unfinished.is_empty() || current.is_displaced(hosts));
        Some(RollbackTarget {
            release: if is_current { current } else { self.previous.as_ref()? },
            is_current,
        })
    }

    /// The services whose containers a rollback replaces although their labels may be right.
    pub fn recreated(&self, target: RollbackTarget<'_>) -> BTreeSet<String> {
        let differing = self.current.as_ref().map(|current| target.release.with_other_inputs(current));
        &differing.unwrap_or_default() | &self.with_other_inputs
    }

    /// The history while `rollback` works, and once it has succeeded.
    pub fn around_rollback(&self, target: RollbackTarget<'_>) -> [Self; 2] {
        let mut begun = self.next();
        let mut done = Self {
            unfinished: BTreeSet::new(),
            with_other_inputs: BTreeSet::new(),
            is_going_back: false,
            ..begun.next()
        };
        begun.with_other_inputs = self.recreated(target);
        if target.is_current {
            begun.unfinished.extend(target.release.services().into_iter().cloned());
        } else {
            begun.is_going_back = true;
            std::mem::swap(&mut done.current, &mut done.previous);
        }
        [begun, done]
    }

    fn next(&self) -> Self {
        Self { serial: self.serial.saturating_add(1), ..self.clone() }
    }
}
