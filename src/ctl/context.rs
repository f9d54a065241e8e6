//! The clusters that this machine remembers. A context is a list of logins on a cluster's nodes, so it has no secret.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs, io};

use overlay_api::model::NodeId;
use overlay_core::config::SizeLimit;
use serde::{Deserialize, Serialize};

use crate::error::{Error, failure};
use crate::files;
use crate::ssh::Destination;

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    current: Option<String>,
    pub(crate) clusters: BTreeMap<String, Vec<KnownNode>>,
}

/// A node, and how this machine has logged in there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownNode {
    pub(crate) id: NodeId,
    pub(crate) login: String,
}

impl Contexts {
    /// Reads the file. Without one, no cluster is remembered.
    pub(crate) fn load() -> Result<Self, Error> {
        use io::ErrorKind::{NotADirectory, NotFound};
        let Some(path) = path() else { return Ok(Self::default()) };
        match files::open(&path, SizeLimit::CONTEXTS).and_then(io::read_to_string) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| {
                let hint =
                    "delete the file, and run `overlayctl context create NAME USER@HOST` for each cluster";
                failure(format!("{} is not valid: {error}", path.display()), hint)
            }),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Self::default()),
            Err(error) => Err(files::read_error(&path, error)),
        }
    }

    /// Replaces the file at once, so that no other command reads half of it.
    pub(crate) fn save(&self) -> Result<(), Error> {
        let path =
            path().ok_or_else(|| failure("there is no directory for the cluster's context", "set HOME"))?;
        let write = || {
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            let text = serde_json::to_string_pretty(self)? + "\n";
            overlay_files::replace(&path, 0o666, |file| file.write_all(text.as_bytes()))
        };
        write().map_err(|error| files::write_error(&path, error))
    }

    /// The name of the cluster to which commands go.
    pub(crate) fn current(&self) -> Option<String> {
        self.current.clone().filter(|name| self.clusters.contains_key(name))
    }

    pub(crate) fn choose(&mut self, name: &str) {
        self.current = Some(name.to_owned());
    }

    /// The name of the cluster that has one of these nodes.
    pub(crate) fn name_of(&self, ids: &[NodeId]) -> Option<String> {
        let has_one = |nodes: &[KnownNode]| nodes.iter().any(|node| ids.contains(&node.id));
        self.clusters.iter().find(|(_, nodes)| has_one(nodes)).map(|(name, _)| name.clone())
    }

    pub(crate) fn nodes(&self, name: &str) -> Result<&[KnownNode], Error> {
        self.clusters.get(name).map(Vec::as_slice).ok_or_else(|| {
            let hint = "`overlayctl context ls` lists the names, and `overlayctl context create NAME USER@HOST` adds one";
            failure(format!("no cluster is remembered as {name}"), hint)
        })
    }

    /// A cluster may be remembered once for each account, so a context with the login `entry` comes first.
    pub(crate) fn login_of(&self, id: NodeId, entry: Option<&Destination>) -> Option<Destination> {
        let entry = entry.map(Destination::to_string);
        let own =
            self.clusters.values().filter(|nodes| nodes.iter().any(|it| Some(&it.login) == entry.as_ref()));
        own.chain(self.clusters.values()).flatten().find(|node| node.id == id)?.login.parse().ok()
    }

    /// Adds `nodes` to a context, and drops the nodes of it that are not among the cluster's `members`.
    pub(crate) fn remember(&mut self, name: &str, nodes: Vec<KnownNode>, members: &[NodeId]) {
        let known = self.clusters.entry(name.to_owned()).or_default();
        known.retain(|old| members.contains(&old.id) && nodes.iter().all(|new| new.id != old.id));
        known.extend(nodes);
    }
}

fn path() -> Option<PathBuf> {
    let folder = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let settings = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(settings.join("overlay/contexts.json"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8, login: &str) -> KnownNode {
        KnownNode { id: format!("{number:032x}").parse().unwrap(), login: login.to_owned() }
    }

    #[test]
    fn a_context_follows_the_members_of_its_cluster() {
        let [first, removed, added] = [node(1, "ssh://a"), node(2, "ssh://b"), node(3, "ssh://me@c:2222")];
        let mut contexts = Contexts::default();
        contexts.remember("shop", vec![first.clone(), removed.clone()], &[]);
        contexts.remember("shop", vec![added.clone()], &[first.id, added.id]);
        assert_eq!(contexts.clusters["shop"], [first.clone(), added.clone()]);
        assert_eq!(contexts.name_of(&[removed.id, first.id]).unwrap(), "shop");
        assert_eq!(contexts.name_of(&[removed.id]), None);
        assert_eq!(contexts.login_of(added.id, None).unwrap().port, Some(2222));
    }

    /// Later releases must read this file too.
    #[test]
    fn the_first_format_of_the_file_is_read() {
        let text = r#"{"current": "shop", "clusters": {"shop": [{"id": "00000000000000000000000000000001", "login": "ssh://a"}]}}"#;
        let contexts: Contexts = serde_json::from_str(text).unwrap();
        assert_eq!(contexts.clusters[&contexts.current().unwrap()], [node(1, "ssh://a")]);
    }

    #[test]
    fn no_other_cluster_takes_the_place_of_a_forgotten_one() {
        let mut contexts = Contexts::default();
        contexts.remember("production", vec![node(1, "ssh://a")], &[]);
        contexts.remember("test", vec![node(2, "ssh://b")], &[]);
        contexts.choose("test");
        contexts.clusters.remove("test");
        assert_eq!(contexts.current(), None);
    }
}
