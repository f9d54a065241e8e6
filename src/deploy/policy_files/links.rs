//! Finds the files that Compose files include or extend, as Compose does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use overlay_core::services::yaml::Value;

use super::written::FileReader;

/// A file that another one includes or extends.
pub(super) struct Link {
    pub(super) path: PathBuf,
    /// The folder from which its own paths start.
    pub(super) folder: PathBuf,
    pub(super) is_included: bool,
    /// Whether its path is a guess, because it has a variable.
    pub(super) is_guessed: bool,
}

/// The files that are left to look into. Each one comes once.
pub(super) struct Links<'a> {
    reader: &'a FileReader<'a>,
    open: Vec<Link>,
    seen: BTreeSet<(PathBuf, bool)>,
}

impl<'a> Links<'a> {
    pub(super) const fn new(reader: &'a FileReader<'a>) -> Self {
        Self { reader, open: Vec::new(), seen: BTreeSet::new() }
    }

    pub(super) fn pop(&mut self) -> Option<Link> {
        self.open.pop()
    }

    pub(super) fn follow_includes(&mut self, document: &Value, folder: &Path) {
        for include in document.get("include").map_or(&[][..], Value::items) {
            let paths =
                Vec::from_iter(include.get("path").unwrap_or(include).items().iter().filter_map(Value::text));
            let Some(first) = paths.first() else { continue };
            let own_folder = match include.get("project_directory").and_then(Value::text) {
                Some(own) => folder.join(self.reader.replaced(&own)),
                None => parent(&folder.join(self.reader.replaced(first))),
            };
            for path in &paths {
                let link = Link { folder: own_folder.clone(), is_included: true, ..self.link(folder, path) };
                self.follow(link);
            }
        }
    }

    pub(super) fn follow_extends(&mut self, document: &Value, folder: &Path) {
        let services = document.get("services").into_iter().flat_map(Value::entries);
        for path in services.filter_map(|(_, service)| service.get("extends")?.get("file")?.text()) {
            self.follow(self.link(folder, &path));
        }
    }

    fn link(&self, folder: &Path, written: &str) -> Link {
        let path = folder.join(self.reader.replaced(written));
        Link { folder: parent(&path), path, is_included: false, is_guessed: written.contains('$') }
    }

    fn follow(&mut self, link: Link) {
        if self.seen.insert((link.path.clone(), link.is_included)) {
            self.open.push(link);
        }
    }
}

fn parent(path: &Path) -> PathBuf {
    path.parent().unwrap_or(path).to_owned()
}
