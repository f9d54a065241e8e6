//! The clusters that this machine remembers. A context is a list of logins on a cluster's nodes, so it has no secret.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs, io, process};

use overlay_api::model::NodeId;
use overlay_api::{Majority, Status, routes};
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::error::{Error, failure};
use crate::files;
use crate::output::{printable, warn};
use crate::ssh::{Destination, Session};

/// A host without power must not hold a command up for long.
const CONNECT_TIMEOUT: &str = "-oConnectTimeout=7";

/// A cluster has at most so many managers, and they come first in the list.
const MAX_ATTEMPTS: usize = 5;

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
        match fs::read_to_string(&path) {
            Ok(text) => serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
                let hint = "delete the file, and run `overlayctl cluster create` with the same servers again";
                failure(format!("{} is not valid: {error}", path.display()), hint)
            }),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Self::default()),
            Err(error) => Err(files::read_error(&path, error)),
        }
    }

    /// Replaces the file at once, so that no other command reads half of it.
    pub(crate) fn save(&self) -> Result<(), Error> {
        let path =
            path().ok_or_else(|| failure("there is no folder for the cluster's context", "set HOME"))?;
        let write = || {
            let temporary = path.with_extension(process::id().to_string());
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            fs::write(&temporary, serde_json::to_string_pretty(self)? + "\n")?;
            fs::rename(temporary, &path)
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

    pub(crate) fn login_of(&self, id: NodeId) -> Option<Destination> {
        self.clusters.values().flatten().find(|node| node.id == id)?.login.parse().ok()
    }

    /// Adds `nodes` to a context, and drops the nodes of it that are not among the cluster's `members`.
    pub(crate) fn remember(&mut self, name: &str, nodes: Vec<KnownNode>, members: &[NodeId]) {
        let known = self.clusters.entry(name.to_owned()).or_default();
        known.retain(|old| members.contains(&old.id) && nodes.iter().all(|new| new.id != old.id));
        known.extend(nodes);
    }

    /// Logs in on a manager that has a majority, or else on any node that answers. The next command tries that manager first.
    pub(crate) fn connect(&mut self, name: &str, ssh_options: &[String]) -> Result<Client, Error> {
        if self.clusters.len() > 1 {
            writeln!(io::stderr(), "Using the cluster {}.", printable(name)).ok();
        }
        let options = [ssh_options, &[CONNECT_TIMEOUT.to_owned()]].concat();
        let nodes = self.clusters.entry(name.to_owned()).or_default();
        let mut fallback = None;
        for index in 0..nodes.len().min(MAX_ATTEMPTS) {
            match nodes[index].connect(&options) {
                Ok((client, status)) if can_change_cluster(&status) => {
                    if index > 0 {
                        nodes[..=index].rotate_right(1);
                        // The order only saves time.
                        self.save().ok();
                    }
                    return Ok(client);
                }
                Ok((client, _)) => fallback = fallback.or(Some(client)),
                Err(error) => warn(&[printable(&error.to_string())], &mut io::stderr())?,
            }
        }
        fallback.ok_or_else(|| {
            failure(
                format!("no node of the remembered cluster {name} answers"),
                format!(
                    "name a node with `-H ssh://USER@HOST`, or forget the cluster with `overlayctl context rm {name}`"
                ),
            )
        })
    }
}

impl KnownNode {
    /// A server may have been installed anew, and be in another cluster by now.
    fn connect(&self, ssh_options: &[String]) -> Result<(Client, Status), Error> {
        let destination =
            self.login.parse().map_err(|_| failure(format!("{} is no login", self.login), ""))?;
        let client = Client::over(Arc::new(Session::open(&destination, ssh_options)?));
        let status = client.watchful().call(routes::STATUS.request())?;
        if status.node != Some(self.id) {
            return Err(failure(format!("{destination} is no longer the node {}", self.id), ""));
        }
        Ok((client, status))
    }
}

fn can_change_cluster(status: &Status) -> bool {
    let has_majority = status
        .manager
        .as_ref()
        .is_some_and(|it| it.reachable && !matches!(it.majority, Majority::Lost { .. }));
    has_majority && status.manager_role.as_ref().is_some_and(|role| role.running)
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
        assert_eq!(contexts.login_of(added.id).unwrap().port, Some(2222));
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
