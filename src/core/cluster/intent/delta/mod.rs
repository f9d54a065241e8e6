//! The difference between two intents. Managers send it to the other nodes, so a small change of a large intent needs
//! little traffic.
//!
//! The difference does not depend on the commands in between. It compares the two intents, so it also works after a
//! backup was restored.

mod changes;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use overlay_api::model::{Ban, FloatingAddress, Name, NetworkId, NodeId, Policy, ServiceId, serde_as_text};
use serde::{Deserialize, Serialize};

use self::changes::{MapDelta, SetDelta};
use super::{Block, Cluster, Grants, Intent, Mark, WitnessSets};
use crate::cluster::migrations;
use crate::cluster::model::{Network, Node, Service};
use crate::cluster::projects::{HostProjects, ProjectRecord};

/// The revision of an intent, written `EPOCH.VERSION`. Within a history, intents of the same revision are equal, and
/// the one with the higher revision is newer. A [`Mark`] identifies the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The cluster's [`epoch`](Cluster::epoch); 0 before the cluster exists.
    pub epoch: u64,
    /// The intent's [`version`](Intent::version).
    pub version: u64,
}

impl Revision {
    /// The revision of `intent`.
    pub fn of(intent: &Intent) -> Self {
        let epoch = intent.cluster.as_ref().map_or(0, |cluster| cluster.epoch);
        Self { epoch, version: intent.version }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.version)
    }
}

/// The error for text that is not a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a revision has the form EPOCH.VERSION")]
pub struct InvalidRevision;

impl FromStr for Revision {
    type Err = InvalidRevision;

    fn from_str(text: &str) -> Result<Self, InvalidRevision> {
        let (epoch, version) = text.split_once('.').ok_or(InvalidRevision)?;
        let number = |text: &str| text.parse().map_err(|_| InvalidRevision);
        Ok(Self { epoch: number(epoch)?, version: number(version)? })
    }
}

serde_as_text!(Revision);

/// The error for a delta that was applied to an intent of the wrong revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a change from revision {from} does not apply to revision {actual}")]
pub struct WrongBase {
    /// The revision that the delta applies to.
    pub from: Revision,
    /// The revision of the intent that it was applied to.
    pub actual: Revision,
}

/// The difference between two intents. Fields that did not change are left out of the serialized form, so the format
/// must name its fields, as JSON does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentDelta {
    from: Revision,
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<Mark>,
    /// The new value, if it changed. `Some(None)` means that the new intent has no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "changes::nullable")]
    cluster: Option<Option<Cluster>>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    nodes: MapDelta<NodeId, Node>,
    #[serde(default, skip_serializing_if = "SetDelta::is_empty")]
    removed: SetDelta<NodeId>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    networks: MapDelta<NetworkId, Network>,
    /// The changed blocks of each network, by their first addresses. Each network in this map has an entry in the new
    /// intent's grants, even if that entry is empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    grants: BTreeMap<NetworkId, MapDelta<IpAddr, Block>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    grants_gone: BTreeSet<NetworkId>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    services: MapDelta<ServiceId, Service>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    policies: MapDelta<Name, Policy>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    floating: MapDelta<Name, FloatingAddress>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    bans: MapDelta<String, Ban>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    lifted_bans: MapDelta<String, Ban>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    project_records: MapDelta<String, ProjectRecord>,
    #[serde(default, skip_serializing_if = "MapDelta::is_empty")]
    project_hosts: MapDelta<NodeId, HostProjects>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    witnesses: Option<WitnessSets>,
}

impl IntentDelta {
    /// Computes the difference from `old` to `new`. What both share costs no time.
    pub fn between(old: &Intent, new: &Intent) -> Self {
        Self {
            from: Revision::of(old),
            version: new.version,
            mark: new.mark,
            cluster: (old.cluster != new.cluster).then(|| new.cluster.clone()),
            nodes: MapDelta::between(&old.nodes, &new.nodes),
            removed: SetDelta::between(&old.removed, &new.removed),
            networks: MapDelta::between(&old.networks, &new.networks),
            grants: changed_grants(old, new),
            grants_gone: new
                .grants
                .changes_since(&old.grants)
                .filter_map(|(id, _, now)| now.is_none().then_some(*id))
                .collect(),
            services: MapDelta::between(&old.services, &new.services),
            policies: MapDelta::between(&old.policies, &new.policies),
            floating: MapDelta::between(&old.floating, &new.floating),
            bans: MapDelta::between(&old.bans, &new.bans),
            lifted_bans: MapDelta::between(&old.lifted_bans, &new.lifted_bans),
            project_records: MapDelta::between(&old.project_table.records, &new.project_table.records),
            project_hosts: MapDelta::between(&old.project_table.hosts, &new.project_table.hosts),
            witnesses: (old.witnesses != new.witnesses).then(|| new.witnesses.clone()),
        }
    }

    /// Applies the delta, which turns the old intent into the new one.
    ///
    /// # Errors
    /// [`WrongBase`] if `intent` does not have the revision that the delta applies to. It is unchanged then.
    pub fn apply_to(self, intent: &mut Intent) -> Result<(), WrongBase> {
        let actual = Revision::of(intent);
        if actual != self.from {
            return Err(WrongBase { from: self.from, actual });
        }
        intent.version = self.version;
        intent.mark = self.mark;
        if let Some(cluster) = self.cluster {
            intent.cluster = cluster;
        }
        let has_new_nodes = !self.nodes.is_empty();
        self.nodes.apply_to(&mut intent.nodes);
        self.removed.apply_to(&mut intent.removed);
        self.networks.apply_to_indexed(&mut intent.networks);
        for id in self.grants_gone {
            intent.grants.remove(&id);
        }
        for (id, changes) in self.grants {
            changes.apply_to_grants(intent.grants.entry(id).or_default());
        }
        self.services.apply_to_indexed(&mut intent.services);
        self.policies.apply_to(&mut intent.policies);
        self.floating.apply_to(&mut intent.floating);
        self.bans.apply_to(&mut intent.bans);
        self.lifted_bans.apply_to(&mut intent.lifted_bans);
        self.project_records.apply_to(&mut intent.project_table.records);
        self.project_hosts.apply_to(&mut intent.project_table.hosts);
        if let Some(witnesses) = self.witnesses {
            intent.witnesses = witnesses;
        }
        if has_new_nodes || intent.labelled_projects.is_some() {
            migrations::nodes::derive_fields(intent);
        }
        Ok(())
    }
}

/// The changed blocks of each network. They are compared one by one, because a large network has many blocks and
/// usually only one of them changes.
fn changed_grants(old: &Intent, new: &Intent) -> BTreeMap<NetworkId, MapDelta<IpAddr, Block>> {
    let empty = Grants::default();
    let changes = new.grants.changes_since(&old.grants);
    changes
        .filter_map(|(id, before, now)| Some((*id, MapDelta::between_grants(before.unwrap_or(&empty), now?))))
        .collect()
}
