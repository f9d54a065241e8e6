//! The label of a node with a spare. Only managers write labels, so no worker can make another node start a container.

use std::collections::BTreeMap;

use overlay_api::model::{Labels, NodeId};
use serde::{Deserialize, Serialize};

/// The label of a spare's container. Its value is the name that the container gets once it has all its files.
pub const SPARE_LABEL: &str = "overlay.compose.spare";

/// The start of an assignment's key.
const PREFIX: &str = "overlay.spare.";

/// What the spare of one service on one node is for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The service's *homes*: the nodes with its regular containers, and how many each has.
    pub homes: BTreeMap<NodeId, u16>,
    /// Whether `compose stop` has stopped the service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl Assignment {
    /// The key of the label for `PROJECT/SERVICE`. The name of a project has no dot.
    pub fn key(service: &str) -> String {
        format!("{PREFIX}{}", service.replacen('/', ".", 1))
    }

    /// The assignment for `PROJECT/SERVICE` in the labels of a node.
    pub fn of(labels: &Labels, service: &str) -> Option<Self> {
        serde_json::from_str(labels.get(&Self::key(service))?).ok()
    }

    /// All assignments in the labels of a node, by `PROJECT/SERVICE`.
    pub fn all(labels: &Labels) -> impl Iterator<Item = (String, Self)> {
        labels.iter().filter_map(|(key, text)| {
            let (project, service) = key.strip_prefix(PREFIX)?.split_once('.')?;
            Some((format!("{project}/{service}"), serde_json::from_str(text).ok()?))
        })
    }

    /// The value of the label.
    pub fn label(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The homes whose containers should run, with their numbers.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.homes.iter().filter(|_| !self.stopped).map(|(node, count)| (*node, usize::from(*count)))
    }
}

/// Whether an agent of this version starts spares.
pub fn can_run_spares(version: &str) -> bool {
    !["0.1.", "0.2."].iter().any(|older| version.starts_with(older))
}
