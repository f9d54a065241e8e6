//! A project's record. It has names and numbers, and never a setting's value, because all nodes read it.
//!
//! The footprints say which members have containers and data. The record adds what they cannot say: how many containers
//! should run, what they need, and what the removed nodes had.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay_api::model::{Name, NodeId};
use serde::{Deserialize, Serialize};

use super::Footprint;
use crate::cluster::model::Node;

/// What a project should run, and where its data is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectRecord {
    /// Of several copies, the one with the highest number counts.
    pub(in crate::cluster) serial: u64,
    /// The services that are deployed.
    pub services: BTreeMap<String, WantedService>,
    /// The data on members, and on nodes that have been removed.
    pub data: Vec<DataPlace>,
    /// The volumes and paths that do not go with a host, such as those of a file server.
    pub shared: BTreeSet<String>,
    /// The directory that `~` stands for in the project's mounts, whoever deploys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The fingerprint of the image that each name stands for, by the hosts' architecture.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: ImageDigests,
    /// The digests of the genuine histories of releases, by their serial numbers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<u64, String>,
}

/// Fingerprints of images, by name and architecture.
pub type ImageDigests = BTreeMap<String, BTreeMap<String, String>>;

/// What should run of one service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WantedService {
    /// How many containers each node should run. A node with 0 has containers that a command could not remove.
    pub homes: BTreeMap<NodeId, u16>,
    /// How many more the file asks for, which no longer fit on the hosts.
    pub unplaced: u16,
    /// Whether it runs on each host, so that a removed node leaves no gap.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_global: bool,
    /// The nodes that did not answer, and in whose place a deployment has started it elsewhere.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<NodeId>,
    /// The services that it cannot do without.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub needs: BTreeSet<String>,
    /// How long its containers should run.
    pub lifetime: Lifetime,
    /// Whether `compose stop` has stopped it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Whether that is unknown, because an `overlayctl` of 0.3.0 has had the project's lock since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_be_stopped: bool,
    /// One of its networks of the cluster. Without any, no agent sees its containers.
    pub network: Option<Name>,
    /// The cluster's service of which its containers are backends.
    pub front: Option<Name>,
}

/// How long the containers of a service should run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifetime {
    /// Until a command stops them.
    Permanent,
    /// Until they exit. Only the exit code tells a failure from finished work.
    MayFinish,
    /// Until they have done their work.
    Job,
    /// Only the footprints know the service, as after an `overlayctl` of 0.3.0. Its numbers are guesses.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The data of one service on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPlace {
    /// The node, which need not be a member any more.
    pub node: NodeId,
    /// Its host name.
    pub host: String,
    /// The service.
    pub service: String,
    /// The names of the volumes and directories. Anonymous volumes have none.
    pub stores: BTreeSet<String>,
}

impl WantedService {
    /// How many containers should run now.
    pub fn count(&self) -> usize {
        if self.stopped || self.lifetime == Lifetime::Job {
            return 0;
        }
        self.homes.values().copied().chain([self.unplaced]).map(usize::from).sum()
    }
}

impl DataPlace {
    /// Whether a service with these volumes and directories would use this data. The service may have a new name.
    pub fn is_for(&self, service: &str, stores: &BTreeSet<String>) -> bool {
        let overlap = |one: &String, other: &String| {
            Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
        };
        self.service == service
            || self.stores.iter().any(|one| stores.iter().any(|other| overlap(one, other)))
    }

    /// The data, as words.
    pub fn describe(&self) -> String {
        if self.stores.is_empty() {
            return "an anonymous volume".to_owned();
        }
        overlay_api::text::list(&Vec::from_iter(&self.stores), 3)
    }
}

impl ProjectRecord {
    /// The services that should run, and need this one directly or through others.
    pub fn dependents<'a>(&'a self, service: &'a str) -> Vec<&'a str> {
        let mut found = BTreeSet::new();
        let mut open = vec![service];
        while let Some(needed) = open.pop() {
            let users = self.services.iter().filter(|(_, it)| it.needs.contains(needed) && it.count() > 0);
            open.extend(
                users.map(|(name, _)| name.as_str()).filter(|name| *name != service && found.insert(*name)),
            );
        }
        found.into_iter().collect()
    }

    /// Records that no container of these services should run, also on a host that does not answer.
    pub fn take_down(&mut self, is_among: impl Fn(&str) -> bool) {
        for (_, service) in self.services.iter_mut().filter(|(name, _)| is_among(name)) {
            service.homes.values_mut().for_each(|count| *count = 0);
            service.unplaced = 0;
        }
    }

    /// Takes over what the members' footprints say, because a command may end before it has written the record.
    pub(super) fn follow(&mut self, footprints: &[(&Node, &Footprint)], members: &BTreeSet<NodeId>) {
        let mut hosts = BTreeMap::<&String, BTreeSet<NodeId>>::new();
        for (node, footprint) in footprints {
            for name in &footprint.services {
                hosts.entry(name).or_default().insert(node.id);
                let service = self.services.entry(name.clone()).or_default();
                // A host that was left out has a footprint of an earlier release.
                if footprint.completed.contains(name) && service.homes.get(&node.id) != Some(&0) {
                    service.lifetime = Lifetime::Job;
                }
            }
        }
        self.services.retain(|name, service| {
            let hosts = hosts.remove(name).unwrap_or_default();
            let is_guess = service.lifetime == Lifetime::Unknown;
            // A move takes the containers from one member to another.
            let mut moved = 0;
            service.homes.retain(|node, count| {
                if members.contains(node) && !hosts.contains(node) {
                    moved = moved.max(*count);
                }
                hosts.contains(node) || !members.contains(node) && *count > 0 && !is_guess
            });
            for node in hosts {
                service
                    .homes
                    .entry(node)
                    .or_insert_with(|| if is_guess { 1 } else { std::mem::take(&mut moved) });
            }
            service.replaced.retain(|node| service.homes.get(node) == Some(&0));
            !service.homes.is_empty()
        });
        self.follow_data(footprints, members);
    }

    /// The data of a removed node counts until its service has begun on another one.
    fn follow_data(&mut self, footprints: &[(&Node, &Footprint)], members: &BTreeSet<NodeId>) {
        let (known, mut removed): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.data).into_iter().partition(|it| members.contains(&it.node));
        let known = BTreeSet::from_iter(known.iter().map(|it| (it.node, &it.service)));
        for (node, footprint) in footprints {
            for (service, all) in &footprint.data {
                let stores = all - &self.shared;
                if stores.is_empty() && !all.is_empty() {
                    continue;
                }
                if !known.contains(&(node.id, service)) {
                    removed.retain(|it| it.service != *service);
                }
                self.data.push(DataPlace {
                    node: node.id,
                    host: node.hostname.clone(),
                    service: service.clone(),
                    stores,
                });
            }
        }
        self.data.append(&mut removed);
        self.data.sort_by(|one, other| (&one.service, one.node).cmp(&(&other.service, other.node)));
        self.shared.retain(|store| {
            footprints.iter().flat_map(|(_, it)| it.data.values()).any(|it| it.contains(store))
        });
    }
}
