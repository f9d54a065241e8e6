//! Keeps a project's history of releases on its hosts, with the files and images that a rollback needs.
//!
//! | module | does |
//! |---|---|
//! | `attempt` | remembers that an `up` has not succeeded |
//! | `release_store` | reads and writes what one host keeps |
//! | `restore` | puts the files and images of a release back in their places |
//! | `verify` | checks the files that come from a worker |

pub(super) mod attempt;
mod release_store;
mod restore;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use overlay_deploy::compose::{
    ClusterSurvey, History, Project, ProjectPlan, ReleasePart, StoredHistory, SurveyedHost, is_trusted,
    record_of,
};

use self::release_store::ReleaseStore;
pub(super) use self::release_store::{KEPT_FILES, forget};
pub(super) use self::restore::Renames;
use super::hosts::Logins;
use super::lock::ProjectLock;
use crate::error::{Error, failure};
use crate::steps::{self, Reporter};

/// The release history and release stores of a project's hosts.
pub(super) struct Archive<'a> {
    logins: &'a Logins<'a>,
    project: &'a str,
    /// Each host's release store, or why it is unknown.
    release_stores: Vec<Result<ReleaseStore, String>>,
    /// The newest history.
    pub(super) history: History,
    /// A host that could not tell its history, which is newer than the others'.
    ahead: Option<usize>,
    /// The hosts whose files need no check.
    trusted: BTreeSet<usize>,
    /// The secret from which the salts of new digests come.
    seed: String,
}

/// One command's update of the history.
pub(super) struct Entry<'a> {
    archive: &'a Archive<'a>,
    lock: &'a ProjectLock,
    begun: History,
    done: History,
    /// The hosts that get it, each with its two files. There are none if all have it already.
    recipients: BTreeMap<usize, [StoredHistory; 2]>,
}

impl<'a> Archive<'a> {
    /// Reads the release stores of the hosts that have answered.
    pub(super) fn read(
        logins: &'a Logins<'a>,
        project: &'a str,
        hosts: &[SurveyedHost],
    ) -> Result<Self, Error> {
        let seed = crate::commands::secret()?;
        let release_stores = steps::map(&Vec::from_iter(hosts.iter().enumerate()), |(index, host)| {
            let survey = host.survey().ok_or("it does not answer")?;
            let release_store =
                logins.host(*index).and_then(|login| ReleaseStore::read(login, &survey.folder));
            release_store.map_err(|error| error.to_string())
        });
        let found = Vec::from_iter(
            release_stores.iter().map(|release_store| release_store.as_ref().ok()?.history.as_ref()),
        );
        let (history, ahead) = History::gather(project, hosts, &found, &seed);
        let trusted = (0..hosts.len()).filter(|host| is_trusted(hosts, *host)).collect();
        Ok(Self { logins, project, release_stores, history, ahead, trusted, seed })
    }

    /// Fails if the newest history is on a host that could not tell it.
    pub(super) fn check_complete(&self, hosts: &[SurveyedHost]) -> Result<(), Error> {
        let Some(index) = self.ahead else { return Ok(()) };
        let name = hosts[index].name();
        let (cause, fix) = match &self.release_stores[index] {
            Ok(_) => ("its record is damaged or altered", String::new()),
            Err(cause) => (cause.as_str(), format!("bring {name} back, or ")),
        };
        Err(failure(
            format!("only {name} knows the last release of {}: {cause}", self.project),
            format!("{fix}run `overlayctl compose up` with the file of the release that you want"),
        ))
    }

    /// Prepares the histories of a command with these plans. All hosts get them that the project has used, or will use.
    pub(super) fn entry(
        &'a self,
        lock: &'a ProjectLock,
        histories: [History; 2],
        hosts: &[SurveyedHost],
        plans: &[&ProjectPlan<'_>],
    ) -> Entry<'a> {
        let planned = plans
            .iter()
            .flat_map(|plan| &plan.services)
            .flat_map(|service| service.hosts.keys().chain(service.spares.keys()));
        let planned = BTreeSet::from_iter(planned);
        let stored = |host: &usize| self.release_stores[*host].as_ref().ok()?.history.as_ref();
        let is_keeper = |host: &usize| {
            let is_used = planned.contains(host) || !hosts[*host].footprint.is_empty();
            hosts[*host].survey().is_some() && (is_used || stored(host).is_some_and(|it| !it.is_empty()))
        };
        let [begun, done] = histories.map(|history| history.sealed(&self.seed));
        let file =
            |history: &History, host: usize| history.for_host(hosts, host, stored(&host), plans, &self.seed);
        let mut recipients: BTreeMap<_, _> = (0..hosts.len())
            .filter(is_keeper)
            .map(|host| (host, [file(&begun, host), file(&done, host)]))
            .collect();
        let digests = record_of(self.project, hosts).histories;
        let has_it = |(host, [_, wanted]): (&usize, &[StoredHistory; 2])| {
            stored(host).is_some_and(|it| {
                it.says_the_same(wanted) && digests.values().any(|digest| *digest == it.digest())
            })
        };
        if begun.says_the_same(&done) && recipients.iter().all(has_it) {
            recipients.clear();
        }
        Entry { archive: self, lock, begun, done, recipients }
    }

    /// Lets the settings of services follow their move. The history stays the same.
    pub(super) fn hand_over(
        &self,
        hosts: &[SurveyedHost],
        plan: &ProjectPlan<'_>,
        lock: &ProjectLock,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        if !self.history.has_release() {
            return Ok(());
        }
        let entry = self.entry(lock, [self.history.clone(), self.history.clone()], hosts, &[plan]);
        entry.record_digests()?;
        entry.on_recipients(reporter, |index, store| store.write(&entry.recipients[&index][1])).map(drop)
    }

    fn release_store(&self, host: usize) -> Result<&ReleaseStore, Error> {
        let hint = "fix that, and run the command again";
        self.release_stores[host].as_ref().map_err(|cause| failure(cause, hint))
    }
}

impl Entry<'_> {
    /// Tells the hosts that a change begins, and puts its number into their footprints, also into those of `hosts`.
    pub(super) fn begin(&self, hosts: &mut [SurveyedHost], reporter: &Reporter) -> Result<(), Error> {
        if !self.recipients.is_empty() {
            let stores = self.archive.release_stores.iter().flatten();
            let stored = Vec::from_iter(stores.flat_map(|it| &it.history).map(StoredHistory::digest));
            // The command may end before a host has the new history.
            self.lock.record(|record| {
                record.histories.retain(|_, digest| stored.contains(digest));
                record.histories.insert(self.begun.serial, self.begun.digest());
            })?;
        }
        let written =
            self.on_recipients(reporter, |index, store| store.write(&self.recipients[&index][0]))?;
        written.iter().for_each(|index| hosts[*index].footprint.history = self.begun.serial);
        // The rollout writes the label of a host that has none yet.
        let labelled =
            Vec::from_iter(written.iter().map(|it| &hosts[*it]).filter(|it| !it.footprint.is_empty()));
        let logins = self.archive.logins;
        steps::try_map(&labelled, |host| self.lock.record_footprint(logins, host, &host.footprint, reporter))
            .map(drop)
    }

    /// Tells the hosts that the change has succeeded. They keep what its releases need, and drop the rest.
    pub(super) fn finish(&self, hosts: &[SurveyedHost], reporter: &Reporter) -> Result<(), Error> {
        let project = self.archive.project;
        self.record_digests()?;
        self.on_recipients(reporter, |index, store| {
            let named = hosts[index].survey().into_iter().flat_map(|survey| survey.images.values());
            store.write(&self.recipients[&index][1])?;
            store.retain_releases(project, &self.done, &Vec::from_iter(named))
        })?;
        if let Err(error) = attempt::clear(self.lock) {
            reporter.warn(format!("{error}; the next rollback may stay at this release"));
        }
        Ok(())
    }

    fn record_digests(&self) -> Result<(), Error> {
        if self.recipients.is_empty() {
            return Ok(());
        }
        self.lock.record(|record| {
            record.histories = [&self.begun, &self.done].map(|it| (it.serial, it.digest())).into();
        })
    }

    /// Runs `work` on the hosts that get the history, and returns those where it has succeeded. A full disk must not stop the
    /// deployment that mends it.
    fn on_recipients(
        &self,
        reporter: &Reporter,
        work: impl Fn(usize, &ReleaseStore) -> Result<(), Error> + Sync,
    ) -> Result<Vec<usize>, Error> {
        if !self.recipients.is_empty() {
            self.lock.check()?;
        }
        let succeeded = steps::map(&Vec::from_iter(self.recipients.keys().copied()), |index| {
            let result = self.archive.release_store(*index).and_then(|store| work(*index, store));
            result
                .map_err(|error| reporter.warn(format!("{error}; a rollback may not find this release")))
                .ok()?;
            Some(*index)
        });
        Ok(succeeded.into_iter().flatten().collect())
    }
}

/// Returns the part of a release that `up` deploys with a plan.
pub(super) fn part(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> ReleasePart {
    let time = chrono::DateTime::UNIX_EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut part = ReleasePart::new(project, cluster, plan);
    part.time = time.format("%F %T UTC").to_string();
    part
}
