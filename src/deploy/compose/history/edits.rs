//! The edits of writable mounts in a release. Such a directory is data, so a release has only the files that an `up` has ever edited.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::compose::{FileSums, Project, ProjectPlan, Seed};

/// What a release has in the files that were edited before or after it, by the names of their directories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditedFiles(BTreeMap<String, FileSums>);

impl EditedFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the seeds that replace the user's files in a rollback.
    pub fn seeds(&self, project: &Project) -> BTreeMap<PathBuf, Seed> {
        let seed =
            |sums: &FileSums| Seed { sums: Some(sums.clone()), is_of_release: true, ..Seed::default() };
        let folders = project.data_folders().into_iter();
        folders.filter_map(|(origin, name)| Some((origin.to_owned(), seed(self.0.get(&name)?)))).collect()
    }

    /// The sums under which the hosts keep the files.
    pub fn contents(&self) -> impl Iterator<Item = &str> {
        self.0.values().flat_map(FileSums::contents).map(|(_, sum)| sum)
    }

    /// Records the old content of the files that a plan edits for the first time. All releases so far have had it.
    pub(super) fn note_replaced(&mut self, plan: &ProjectPlan<'_>) {
        for folder in plan.folders.iter().filter(|folder| folder.replaced.paths().next().is_some()) {
            self.0.entry(folder.name.clone()).or_default().fill_from(&folder.replaced);
        }
    }

    /// The same files after a plan. An edit may also have arrived with an earlier run that has failed.
    pub(super) fn after(&self, plan: &ProjectPlan<'_>) -> Self {
        let mut after = self.clone();
        for folder in &plan.folders {
            if let Some(files) = after.0.get_mut(&folder.name) {
                *files = folder.record.at(files.paths());
            }
        }
        after
    }
}
