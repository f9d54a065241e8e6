//! Decides whether the user's edits reach a file or directory that containers can write to. A file is replaced only while the host has
//! exactly what it has recorded of our copy, so nothing that a container has written is ever overwritten. Only a rollback removes
//! files: those that an edit has added.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use overlay_api::text::list;
use serde::{Deserialize, Serialize};

use super::{DataFolder, Planner, ServicePlan};
use crate::compose::project::data_path;
use crate::compose::{ComposeError, ComposeService, Fingerprint, Store, SurveyedHost};

/// The files that only keep an empty directory in a repository.
pub const PLACEHOLDERS: [&str; 5] = [".gitignore", ".gitkeep", ".keep", "README", "README.md"];

/// The SHA-256 of no bytes.
const EMPTY_SUM: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Stands in place of the sum of a file that a release did not have.
const ABSENT: &str = "absent";

/// The sums of the files in a directory, by their paths in it. A single file has the empty path. What is no regular file has a word in
/// place of its sum. `Display` prints them as `sha256sum` does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSums(BTreeMap<PathBuf, String>);

/// The user's files at a path that containers can write to.
#[derive(Debug, Clone, Default)]
pub struct Seed {
    /// Its files, unless they are too many, too large or unreadable.
    pub sums: Option<FileSums>,
    /// Those of them that are not text.
    pub binary: BTreeSet<PathBuf>,
    /// Whether it stands for an earlier release. It then has only the files that were ever edited, and the hosts have their content.
    pub is_of_release: bool,
}

/// The state of a host's copy of a [`Seed`].
#[derive(Debug, Clone, Default)]
pub struct Copied {
    /// What we have copied. Version 0.2.0 did not record that, and the directories of plain Compose are no copies.
    pub record: Option<FileSums>,
    /// What it has now of the recorded files and of the user's.
    pub found: FileSums,
    /// How many files it has in all.
    pub count: usize,
    /// Whether some of the recorded files are another user's, and this one is not root.
    pub is_locked: bool,
}

/// The user's files that replace those in a host's copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FolderEdit {
    /// The files that change, with their new sums.
    pub files: FileSums,
    /// The same files with their sums so far.
    pub replaced: FileSums,
    /// As [`Seed::is_of_release`].
    pub is_of_release: bool,
    /// The record afterwards.
    pub record: FileSums,
    /// The ids of the containers that mount one of them. The host keeps these, so that a later run still replaces them.
    pub containers: Vec<String>,
}

/// What becomes of a file that the user has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Arrives,
    /// It may be no edit at all, for this reason.
    Skipped(&'static str),
    /// It is an edit, and cannot arrive for this reason.
    Blocked(&'static str),
}

type Verdicts<'s> = BTreeMap<Verdict, Vec<&'s PathBuf>>;

/// A host's copy that has the user's files once a plan is carried out.
#[derive(Debug, Clone)]
pub(in crate::compose) struct FolderState {
    /// The directory's name, which is the same for all users.
    pub(in crate::compose) name: String,
    /// What the plan replaces there.
    pub(in crate::compose) replaced: FileSums,
    /// The record afterwards.
    pub(in crate::compose) record: FileSums,
}

impl FolderEdit {
    /// Returns the edit that takes this one back, with the files that the host has kept.
    #[must_use]
    pub fn reversed(&self) -> Self {
        let (files, replaced) = (self.replaced.clone(), self.files.clone());
        Self {
            record: self.record.after(&files),
            files,
            replaced,
            is_of_release: true,
            containers: Vec::new(),
        }
    }
}

impl Seed {
    /// Whether it has more than empty files and placeholders.
    pub fn has_content(&self) -> bool {
        !self.is_of_release && self.sums.as_ref().is_none_or(FileSums::has_content)
    }
}

impl FileSums {
    /// Reads what `sha256sum` prints for paths that start with `.`. It leaves out all other lines.
    pub fn read(text: &str) -> Self {
        let entry = |line: &str| {
            let (sum, name) = line.split_once("  ")?;
            let path = if name == "." { "" } else { name.strip_prefix("./")? };
            Some((PathBuf::from(path), sum.to_owned()))
        };
        Self(text.split('\n').filter_map(entry).collect())
    }

    /// The paths of the files.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys().map(PathBuf::as_path)
    }

    /// The sums of the files that exist. A host keeps the content that an edit replaces under its sum.
    pub fn contents(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.0.iter().filter(|(_, sum)| *sum != ABSENT).map(|(path, sum)| (path.as_path(), sum.as_str()))
    }

    /// Adds the files of `other` of which it says nothing yet.
    pub(in crate::compose) fn fill_from(&mut self, other: &Self) {
        for (path, sum) in &other.0 {
            self.0.entry(path.clone()).or_insert_with(|| sum.clone());
        }
    }

    /// Returns the sums at these paths, with a marker for each absent file.
    pub(in crate::compose) fn at<'p>(&self, paths: impl Iterator<Item = &'p Path>) -> Self {
        Self(paths.map(|path| (path.to_owned(), self.sum(path).to_owned())).collect())
    }

    /// Returns this record as it is once these files are written or removed.
    fn after(&self, files: &Self) -> Self {
        let mut record = files.clone();
        record.fill_from(self);
        record.0.retain(|_, sum| sum != ABSENT);
        record
    }

    fn sum(&self, path: &Path) -> &str {
        self.0.get(path).map_or(ABSENT, String::as_str)
    }

    /// Whether any file is more than empty or a placeholder.
    fn has_content(&self) -> bool {
        self.0.iter().any(|(path, sum)| sum != EMPTY_SUM && !PLACEHOLDERS.iter().any(|it| path.ends_with(it)))
    }
}

impl fmt::Display for FileSums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(path, sum)| writeln!(f, "{sum}  {}", path_in(Path::new("."), path).display()))
    }
}

impl Copied {
    /// The directory in which a host keeps the records, in the project's directory.
    pub const RECORDS: &'static str = "copied";

    /// The file among the records that has the ids of the containers which have started before an edit.
    pub const STALE: &'static str = "stale";

    /// The record of the store with this name, on a host whose directory for the project is `folder`.
    pub fn record_path(folder: &Path, store: &str) -> PathBuf {
        let mut sum = Fingerprint::default();
        sum.add(store.as_bytes());
        folder.join(Self::RECORDS).join(sum.finish())
    }

    /// The user's files that are neither as the host has them nor as they were copied.
    fn changed<'s>(&self, own: &'s FileSums) -> Vec<&'s PathBuf> {
        let has = |sums: &FileSums, path: &Path, sum: &str| sums.sum(path) == sum;
        let differs = |(path, sum): &(&'s PathBuf, &'s String)| {
            !has(&self.found, path, sum) && !self.record.as_ref().is_some_and(|it| has(it, path, sum))
        };
        own.0.iter().filter(differs).map(|(path, _)| path).collect()
    }

    /// Judges each of the user's changes. `has_writer` says that an active service writes to the copy.
    fn judge<'s>(&self, seed: &Seed, own: &'s FileSums, has_writer: bool) -> Verdicts<'s> {
        let changed = self.changed(own);
        let Some(record) = &self.record else {
            return [(Verdict::Skipped("nothing records what was copied there"), changed)].into();
        };
        let is_written = |path: &Path| self.found.sum(path) != record.sum(path);
        let is_in_use = self.count != record.0.len() || record.paths().any(is_written);
        // A directory that began empty is for data, and a database that the user has tried out is not text.
        let is_data = |path: &&&PathBuf| match record.0.get(**path) {
            Some(sum) => (sum == EMPTY_SUM || is_in_use) && seed.binary.contains(**path),
            None => !record.has_content() || seed.binary.contains(**path),
        };
        let data = changed.iter().filter(|_| has_writer && !seed.is_of_release).filter(is_data);
        let data_folders = BTreeSet::from_iter(data.map(|path| path.parent().unwrap_or(path)));
        let is_regular = |sum: &String| sum.len() == EMPTY_SUM.len() || sum == ABSENT;
        let changes_kind = |path: &PathBuf| {
            ![own, record].iter().filter_map(|sums| sums.0.get(path)).all(is_regular)
                || record.paths().any(|it| it != path && (it.starts_with(path) || path.starts_with(it)))
        };
        let mut verdicts = Verdicts::new();
        for path in changed.iter().copied() {
            let verdict = if path.ancestors().any(|folder| data_folders.contains(folder)) {
                Verdict::Skipped("your new files may be data")
            } else if changes_kind(path) {
                Verdict::Skipped("only regular files take edits")
            } else if is_written(path) {
                Verdict::Blocked("it has been written to there")
            } else if self.is_locked {
                Verdict::Blocked("it belongs to another user there")
            } else {
                Verdict::Arrives
            };
            verdicts.entry(verdict).or_default().push(path);
        }
        verdicts
    }
}

impl<'a> Planner<'a> {
    /// Whether the user has files at a path that containers write to.
    pub(super) fn has_seed(self, origin: &Path) -> bool {
        self.cluster.seeds.get(origin).is_some_and(Seed::has_content)
    }

    fn has_writer(self, origin: &Path) -> bool {
        let store = Store::Folder(origin.to_owned());
        self.project.services.values().any(|it| it.stores.get(&store) == Some(&true))
    }

    /// The directory of a host for a store, as it is.
    pub(super) fn data_folder(self, folder: &Path, origin: &Path) -> DataFolder {
        DataFolder {
            path: data_path(folder, &self.project.folder, origin),
            origin: origin.to_owned(),
            existing: None,
            record: Copied::record_path(folder, &self.describe_file(origin, Path::new(""))),
            edit: None,
        }
    }

    /// The edits that change what a service sees on a host.
    pub(super) fn edits(self, service: &'a ComposeService, host: &'a SurveyedHost) -> Vec<DataFolder> {
        let Some(survey) = host.survey() else { return Vec::new() };
        let mut folders = Vec::new();
        for (origin, seed, own, copied) in self.comparisons(service, host) {
            let mut verdicts = copied.judge(seed, own, self.has_writer(origin));
            let changed = verdicts.remove(&Verdict::Arrives).unwrap_or_default();
            let sees = |service: &ComposeService| {
                let is_changed =
                    |path: &Path| changed.iter().any(|file| path_in(origin, file).starts_with(path));
                service.written_paths().any(is_changed)
            };
            if !sees(service) {
                continue;
            }
            let before = copied.record.clone().unwrap_or_default();
            let files = own.at(changed.iter().map(|path| path.as_path()));
            let (replaced, record) = (before.at(files.paths()), before.after(&files));
            let users = survey
                .containers
                .iter()
                .filter(|it| self.project.services.get(it.service()).is_some_and(sees));
            let containers = users.map(|container| container.id.clone()).collect();
            let edit = FolderEdit { files, replaced, is_of_release: seed.is_of_release, record, containers };
            folders.push(DataFolder { edit: Some(edit), ..self.data_folder(&survey.folder, origin) });
        }
        folders
    }

    /// Says which files these edits change.
    pub(super) fn describe_edits(self, folders: &[DataFolder]) -> String {
        let files = folders.iter().flat_map(|DataFolder { origin, edit, .. }| {
            edit.iter().flat_map(|it| it.files.paths()).map(move |path| self.describe_file(origin, path))
        });
        let files = list(&Vec::from_iter(files), 3);
        match folders.iter().flat_map(|folder| &folder.edit).any(|edit| edit.is_of_release) {
            true => format!("it gets {files} as in that release"),
            false => format!("you have edited {files}"),
        }
    }

    /// The copies that have the user's files after these plans.
    pub(super) fn folder_states(self, plans: &[ServicePlan<'a>]) -> Vec<FolderState> {
        let mut states = Vec::new();
        for plan in plans {
            for (host, on_host) in plan.hosts.iter().filter(|(_, on_host)| on_host.count > 0) {
                for (origin, _, own, copied) in self.comparisons(plan.service, &self.cluster.hosts[*host]) {
                    let folder = on_host.folders.iter().find(|folder| folder.origin == origin);
                    let (replaced, record) = match (folder.and_then(|it| it.edit.as_ref()), &copied.record) {
                        (Some(edit), _) => (edit.replaced.clone(), edit.record.clone()),
                        (None, Some(record)) if copied.changed(own).is_empty() => {
                            (FileSums::default(), record.clone())
                        }
                        (None, _) => continue,
                    };
                    states.push(FolderState {
                        name: self.describe_file(origin, Path::new("")),
                        replaced,
                        record,
                    });
                }
            }
        }
        states
    }

    /// Names the user's changes that do not reach the hosts. An edit among them is an error, except in a rollback.
    pub(super) fn withheld_edits(self, plans: &[ServicePlan<'a>]) -> Result<BTreeSet<String>, ComposeError> {
        let mut notes = BTreeSet::new();
        for plan in plans {
            for (_, host) in self.hosts().filter(|(index, _)| plan.runs_on(*index)) {
                let name = host.name();
                let Some(survey) = host.survey() else { continue };
                for (origin, seed, own, copied) in self.comparisons(plan.service, host) {
                    let names = |files: Vec<&PathBuf>| {
                        list(&Vec::from_iter(files.into_iter().map(|it| self.describe_file(origin, it))), 5)
                    };
                    let path = data_path(&survey.folder, &self.project.folder, origin);
                    let path = path.display();
                    let recorded = copied.record.iter().flat_map(|record| record.0.keys());
                    let dropped = Vec::from_iter(
                        recorded.filter(|it| !own.0.contains_key(*it) && copied.found.0.contains_key(*it)),
                    );
                    let verdicts = copied.judge(seed, own, self.has_writer(origin));
                    if verdicts.keys().all(|it| *it == Verdict::Arrives)
                        && !seed.is_of_release
                        && !dropped.is_empty()
                        && own.has_content()
                    {
                        notes.insert(format!(
                            "you no longer have {}, which {name} keeps in {path}",
                            names(dropped)
                        ));
                    }
                    for (verdict, files) in verdicts.into_iter().filter(|(_, files)| !files.is_empty()) {
                        let verb = if files.len() == 1 { "differs" } else { "differ" };
                        let files = names(files);
                        notes.insert(match verdict {
                            Verdict::Arrives => continue,
                            Verdict::Skipped(why) | Verdict::Blocked(why) if seed.is_of_release => format!(
                                "the edit of {files} is NOT taken back in {path} on {name}, because {why}. Change it there"
                            ),
                            Verdict::Skipped(why) => format!(
                                "your {files} {verb} from what {name} has in {path}. That is not changed, because {why}. \
                                 Change it there, or mount it with `:ro`"
                            ),
                            Verdict::Blocked(why) => {
                                let cause = format!("your edit of {files} cannot go to {name}, because {why}");
                                let hint = format!(
                                    "make the edit in {path} on {name}, copy the result over yours, and run \
                                     `overlayctl compose up --force-recreate`"
                                );
                                return Err(plan.service.error("volumes", cause, hint));
                            }
                        });
                    }
                }
            }
        }
        Ok(notes)
    }

    /// Each writable path of a service that both the user and a host have.
    fn comparisons(
        self,
        service: &'a ComposeService,
        host: &'a SurveyedHost,
    ) -> impl Iterator<Item = (&'a Path, &'a Seed, &'a FileSums, &'a Copied)> {
        service.data.iter().filter_map(move |store| {
            let Store::Folder(origin) = store else { return None };
            let seed = self.cluster.seeds.get(origin)?;
            Some((origin.as_path(), seed, seed.sums.as_ref()?, host.survey()?.copied.get(origin)?))
        })
    }

    fn describe_file(self, origin: &Path, file: &Path) -> String {
        self.project.describe(&Store::Folder(path_in(origin, file)))
    }
}

/// A path of [`FileSums`] in its directory. `Path::join` would add a slash for the empty path, which no file bears.
pub fn path_in(folder: &Path, path: &Path) -> PathBuf {
    folder.iter().chain(path).collect()
}
