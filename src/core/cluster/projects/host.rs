//! The rows of the table of projects that belong to one node. Only managers write them, so no worker can make another node start
//! a container.

use std::collections::BTreeMap;

use overlay_api::model::{Labels, NodeId};
use serde::{Deserialize, Serialize};

use super::Footprint;
use crate::cluster::model::release::Mark;

/// What all projects have on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostProjects {
    /// The projects by their names.
    pub projects: BTreeMap<String, ProjectOnHost>,
    /// The locks that this manager has granted, each with its deadline in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub locks: BTreeMap<String, u64>,
}

/// What one project has on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectOnHost {
    /// Its containers and data.
    pub footprint: Option<Footprint>,
    /// The serial number of the footprint's last write.
    pub serial: Option<u64>,
    /// Whether the footprint's writer has not kept the project's record, as an `overlayctl` of 0.3.0 does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outdates_record: bool,
    /// What the node's spares are for, by their services.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub spares: BTreeMap<String, Assignment>,
    /// The [current releases](Mark) of the services whose deployment has missed the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub current: BTreeMap<String, String>,
    /// The serial number of the history after which an `up` has begun and not succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    /// The labels that could not be translated. What they say is unknown, so they are kept.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreadable: Labels,
}

/// What the spare of one service on one node is for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The service's *homes*: the nodes with its regular containers, and how many each has.
    pub homes: BTreeMap<NodeId, u16>,
    /// Whether `compose stop` has stopped the service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

/// A change of a [`ProjectOnHost`]. `None` removes the value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostChange {
    /// Sets the footprint and its serial number. An empty footprint is removed.
    Footprint(Box<Footprint>, u64),
    /// Sets the assignment of a service's spare.
    Spare(String, Option<Assignment>),
    /// Sets the current releases of a service.
    Current(String, Option<String>),
    /// Sets [`ProjectOnHost::attempt`].
    Attempt(Option<u64>),
}

impl HostProjects {
    /// The rows of a node without projects.
    pub const NONE: Self = Self { projects: BTreeMap::new(), locks: BTreeMap::new() };

    /// Returns the row of a project, which is added if it is missing.
    pub fn row(&mut self, project: &str) -> &mut ProjectOnHost {
        self.projects.entry(project.to_owned()).or_default()
    }

    /// The footprints by their projects.
    pub fn footprints(&self) -> impl Iterator<Item = (&str, &Footprint)> {
        self.projects.iter().filter_map(|(name, project)| Some((name.as_str(), project.footprint.as_ref()?)))
    }

    /// The assignment for `PROJECT/SERVICE`.
    pub fn assignment(&self, service: &str) -> Option<&Assignment> {
        let (project, service) = service.split_once('/')?;
        self.projects.get(project)?.spares.get(service)
    }

    /// All assignments, by `PROJECT/SERVICE`.
    pub fn assignments(&self) -> impl Iterator<Item = (String, &Assignment)> {
        self.projects.iter().flat_map(|(name, project)| {
            project.spares.iter().map(move |(service, assignment)| (format!("{name}/{service}"), assignment))
        })
    }
}

impl<'a> Mark<'a> {
    /// The mark of a service on a node.
    pub fn of(host: &'a HostProjects, project: &str, service: &str) -> Option<Self> {
        Self::parse(host.projects.get(project)?.current.get(service)?)
    }
}

impl ProjectOnHost {
    pub(super) fn change(&mut self, change: HostChange) {
        match change {
            HostChange::Footprint(footprint, serial) => {
                self.footprint = footprint.is_worth_keeping().then_some(*footprint);
                self.serial = self.footprint.as_ref().map(|_| serial);
                (self.outdates_record, self.unreadable) = (false, Labels::new());
            }
            HostChange::Spare(service, Some(spare)) => _ = self.spares.insert(service, spare),
            HostChange::Spare(service, None) => _ = self.spares.remove(&service),
            HostChange::Current(service, Some(mark)) => _ = self.current.insert(service, mark),
            HostChange::Current(service, None) => _ = self.current.remove(&service),
            HostChange::Attempt(serial) => self.attempt = serial,
        }
    }
}

impl Assignment {
    /// The homes whose containers should run, with their numbers.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.homes.iter().filter(|_| !self.stopped).map(|(node, count)| (*node, usize::from(*count)))
    }
}
