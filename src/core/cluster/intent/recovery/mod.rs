//! Brings an old intent up to date with the replicas of the nodes, before a backup or a lagging manager starts a new epoch.
//!
//! A node that hands over its replica is a *witness*. Witnesses lag, and one of them may lie. So one witness's word
//! brings back networks, services and its own addresses, and never a member, a role or another node's address.
//!
//! | module | decides |
//! |---|---|
//! | `sources` | which witnesses count, and which version of a thing wins |
//! | `nodes` | who is a member |
//! | `labels` | the nodes' labels, and with them the projects |
//! | `grants` | which node has which addresses |
//! | `restrictions` | what one witness cannot widen, and what late nodes had of it |
//! | `narrowing` | which restrictions come back on one node's word |
//! | `losses` | what users are told that the recovery takes back |
//! | `leftovers` | what a node keeps for its endpoints although the new epoch lacks it |
//! | `takeover` | when a worker may become the manager without a backup, and when a node may follow it |

mod grants;
mod labels;
mod leftovers;
mod losses;
mod narrowing;
mod nodes;
mod restrictions;
mod sources;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub(crate) use self::labels::report_projects_of;
pub use self::leftovers::Leftovers;
pub(crate) use self::losses::report_if_unknown;
pub use self::restrictions::{LostRestrictions, Restrictions};
pub use self::sources::Witness;
pub use self::takeover::{Testimony, check_successor, check_takeover, take_over};
use overlay_api::model::{Level, Name, NodeId, Subnet};
use overlay_api::{RecoveryReport, hex};

use self::sources::{CONFIRMED, Candidate, Sources};
use super::{AbsentNodes, Encryption, Intent, Revision, SharedMap, services, subnets};
use crate::cluster::migrations;
use crate::cluster::model::{Network, Service};

/// The result of [`recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The intent from which the new epoch starts.
    pub intent: Intent,
    /// The new epoch. It is higher than that of every witness, whatever the clocks say.
    pub epoch: u64,
    /// The newest revision that the old intent or a witness had.
    pub newest: Revision,
    /// The nodes that may become members as soon as they show their certificates.
    pub vouched: BTreeSet<NodeId>,
    /// The records of those of these nodes that have not answered, as far as two witnesses agree on them.
    pub absent: AbsentNodes,
    /// What differs from the old intent.
    pub report: RecoveryReport,
}

/// Merges the replicas of `witnesses` into `old`. The node `me` becomes the only manager, so its own replica needs no
/// second witness. `now` is in seconds since the Unix epoch.
pub fn recover(old: &Intent, me: NodeId, witnesses: &[Witness], now: u64) -> Recovered {
    let mut intent = Intent { mark: None, ..old.clone() };
    migrations::nodes::move_fields_to_labels(&mut intent);
    let witnesses = sources::rank_lost_history_first(old, witnesses);
    let mut report = RecoveryReport::default();
    let mut witnesses: Vec<&Witness> = witnesses.iter().filter(|it| it.is_usable(old, now)).collect();
    let vouched = nodes::vouched_for(old, me, &witnesses);
    nodes::recover(&mut intent, me, &witnesses, &vouched, &mut report);
    witnesses.retain(|witness| intent.nodes.contains_key(&witness.node));
    let sources = Sources::new(old, me, &witnesses);

    intent.services.clear();
    recover_networks(&mut intent, &sources, &mut report);
    let services = sources.candidates(|intent| &intent.services);
    grants::recover(&mut intent, &sources, &services, &mut report);
    recover_services(&mut intent, &sources, &services, &mut report);
    recover_whole(&mut intent.policies, |it| &it.policies, "policies", &sources, &mut report);
    recover_whole(&mut intent.floating, |it| &it.floating, "floating IPs", &sources, &mut report);
    recover_whole(&mut intent.bans, |it| &it.bans, "bans", &sources, &mut report);
    recover_whole(&mut intent.lifted_bans, |it| &it.lifted_bans, "bans", &sources, &mut report);
    recover_level(&mut intent, &sources);
    labels::recover(&mut intent, me, &sources, &mut report);
    nodes::recover_availability(&mut intent, &sources);
    nodes::recover_tunnels(&mut intent, &sources);
    // The leader chooses again, so users need not hear of a change that is lost.
    recover_whole(
        &mut intent.witnesses,
        |it| &it.witnesses,
        "witnesses",
        &sources,
        &mut RecoveryReport::default(),
    );
    migrations::projects::move_to_table(&mut intent);
    migrations::nodes::derive_fields(&mut intent);
    recover_gossip_keys(&mut intent, &sources);
    recover_encryption(&mut intent, &sources, &mut report);
    if intent.level() > old.level().max(Level::SEVENTH) {
        report.recovered.push(format!("level {}, which older versions do not support", intent.level()));
    }
    // An option may need a higher level than the old intent has, and a worker may have invented it.
    for (option, value) in sources.best().options().with_defaults().differing_from(&old.options()).given() {
        let meaning = option.meaning;
        let flag = option.flag;
        report
            .unrecovered
            .push(format!("{meaning}; if it is right, run `overlayctl cluster update --{flag} {value}`"));
    }

    losses::report(&intent, me, &sources, &mut report);

    compare(&mut report, "network", &old.networks, &intent.networks, |network| &network.name);
    compare(&mut report, "service", &old.services, &intent.services, |service| &service.name);
    compare(&mut report, "policy", &old.policies, &intent.policies, |policy| &policy.name);
    compare(&mut report, "address", &old.floating, &intent.floating, |address| &address.name);
    let revisions = || sources.all().map(|source| Revision::of(source.intent));
    intent.version = revisions().map(|revision| revision.version).max().unwrap_or(old.version);
    let newest = revisions().max().unwrap_or_default();
    let absent = nodes::records(&intent, &vouched, &sources);
    Recovered { intent, epoch: now.max(newest.epoch + 1), newest, vouched, absent, report }
}

/// Takes the highest level that the witnesses confirm. One word alone must not lock out the nodes that lack a level.
fn recover_level(intent: &mut Intent, sources: &Sources<'_>) {
    let mut levels = (Level::BASE.0..=Level::SUPPORTED.0).map(Level);
    let confirmed = levels.rfind(|level| sources.confirm(|it| it.level() >= *level));
    if let (Some(cluster), Some(confirmed)) = (&mut intent.cluster, confirmed) {
        cluster.level = cluster.level.max(confirmed);
    }
}

fn recover_networks(intent: &mut Intent, sources: &Sources<'_>, report: &mut RecoveryReport) {
    intent.networks.clear();
    for candidate in sources.candidates(|intent| &intent.networks) {
        let network = candidate.item;
        if intent.networks.contains_key(&network.id) {
            continue;
        }
        let old = sources.old().networks.get(&network.id);
        match check_network(intent, old, network) {
            Ok(()) => {
                let mut network = network.clone();
                if let Some(old) = old.filter(|_| candidate.weight < CONFIRMED) {
                    restrictions::keep_constraints(
                        &mut network.options.constraints,
                        &old.options.constraints,
                    );
                }
                intent.networks.insert(network.id, network);
            }
            Err(cause) => add_conflict(report, intent, "network", &network.name, &candidate, &cause),
        }
    }
}

/// Checks that a network could have been created beside the others. `old` is its version in the old intent.
fn check_network(intent: &Intent, old: Option<&Network>, network: &Network) -> Result<(), String> {
    let is_valid = match old {
        Some(old) => (old.vni, &old.subnets) == (network.vni, &network.subnets),
        None => {
            let families: BTreeSet<bool> = network.subnets.iter().map(|it| it.gateway.is_ipv4()).collect();
            let is_subnet = |it: &Subnet| Subnet::new(it.net, Some(it.gateway)).is_ok_and(|new| new == *it);
            !families.is_empty()
                && families.len() == network.subnets.len()
                && network.subnets.iter().all(is_subnet)
        }
    };
    if !is_valid || network.options.mtu.is_some_and(|mtu| !network.mtu_range().contains(&mtu)) {
        return Err("its settings are invalid".to_owned());
    }
    let overlaps = |node: &&_| old.is_none() && subnets::underlay_overlap(&network.subnets, node).is_some();
    if let Some(node) = intent.nodes.values().find(overlaps) {
        return Err(format!("it overlaps a subnet of {}", node.hostname));
    }
    let conflicts = |other: &&Network| {
        let may_overlap = network.options.allow_overlap || other.options.allow_overlap;
        other.name == network.name || other.vni == network.vni || !may_overlap && other.overlaps(network)
    };
    match intent.networks.values().find(conflicts) {
        Some(other) => Err(format!("the network {} has its name, its VNI or its subnet", other.name)),
        None => Ok(()),
    }
}

fn recover_services(
    intent: &mut Intent,
    sources: &Sources<'_>,
    candidates: &[Candidate<'_, Service>],
    report: &mut RecoveryReport,
) {
    for candidate in candidates {
        let mut service = candidate.item.clone();
        if let Some(old) = sources.old().services.get(&service.id).filter(|_| candidate.weight < CONFIRMED) {
            restrictions::keep_narrower(&mut service, old);
        }
        if !intent.services.contains_key(&service.id)
            && let Err(cause) = services::put_back(intent, service.clone()).map_err(|error| error.to_string())
        {
            add_conflict(report, intent, "service", &service.name, candidate, &cause);
        }
    }
}

/// Recovers a part of the intent as one. One witness among several could open what was closed, cut everybody off, or have the nodes
/// take another machine's address. So its word alone changes nothing here.
fn recover_whole<T: Clone + PartialEq>(
    part: &mut T,
    of: fn(&Intent) -> &T,
    what: &str,
    sources: &Sources<'_>,
    report: &mut RecoveryReport,
) {
    let mut newest_first = Vec::from_iter(sources.all().map(|source| source.intent));
    newest_first.sort_by_key(|it| std::cmp::Reverse(Revision::of(it)));
    let is_confirmed = |one: &&&Intent| sources.confirm(|other| of(other) == of(one));
    if let Some(confirmed) = newest_first.iter().find(is_confirmed) {
        part.clone_from(of(confirmed));
    }
    if newest_first.first().is_some_and(|newest| of(newest) != part) {
        let command = if what == "bans" { "ban ls" } else { "export" };
        report.unrecovered.push(format!(
            "a change of {what} that only one node knows of; check them with `overlayctl {command}`"
        ));
    }
}

/// Takes the keys that the nodes use. With the old ones, those that have the new epoch could not hear the others.
fn recover_gossip_keys(intent: &mut Intent, sources: &Sources<'_>) {
    let Some(cluster) = &mut intent.cluster else { return };
    let Some(theirs) = &sources.best().cluster else { return };
    let keys = &theirs.gossip.keys;
    let are_valid = keys.len() <= 2
        && keys.contains_key(&theirs.gossip.current)
        && keys.values().all(|key| hex::decode::<32>(key).is_some());
    if are_valid && theirs.gossip != cluster.gossip {
        cluster.gossip = theirs.gossip.clone();
        cluster.gossip.wanted = true;
    }
}

/// A recovery never turns encryption off: the nodes would send in clear on the word of a witness, or of an old backup. Nor
/// does it turn encryption on if only one of several witnesses has it: nodes without WireGuard would be cut off.
fn recover_encryption(intent: &mut Intent, sources: &Sources<'_>, report: &mut RecoveryReport) {
    let theirs = sources.best().encryption();
    let Some(cluster) = &mut intent.cluster else { return };
    let is_news =
        theirs.needs_tunnel() && theirs != cluster.encryption && cluster.encryption != Encryption::ON;
    if is_news && !cluster.encryption.needs_tunnel() && !sources.confirm(|it| it.encryption().needs_tunnel())
    {
        let text =
            "encryption: only one node knows of it; if it is right, run `overlayctl cluster encryption on`";
        report.unrecovered.push(text.to_owned());
    } else if is_news {
        // Some nodes may not have reached the stage yet.
        cluster.encryption = Encryption { wanted: true, stage: theirs.stage, step: Some(0) };
        report.recovered.push("encryption".to_owned());
    }
    if !cluster.encryption.needs_tunnel() {
        intent.nodes.values_mut().for_each(|node| node.tunnel = None);
    }
}

/// Names a version that has lost against another one, if a node still has it.
fn add_conflict<T>(
    report: &mut RecoveryReport,
    intent: &Intent,
    kind: &str,
    name: &Name,
    it: &Candidate<'_, T>,
    cause: &str,
) {
    if let Some(holder) = it.holder {
        let holder = intent.hostname(holder);
        report.unrecovered.push(format!(
            "the {kind} {name} as {holder} has it: {cause}; endpoints that use it keep running"
        ));
    }
}

fn compare<K: Ord, T: PartialEq>(
    report: &mut RecoveryReport,
    kind: &str,
    old: &SharedMap<K, T>,
    new: &SharedMap<K, T>,
    name: impl Fn(&T) -> &Name,
) {
    for (id, item) in new {
        match old.get(id) {
            None => report.recovered.push(format!("{kind} {}", name(item))),
            Some(old) if old != item => report.recovered.push(format!("changes of {kind} {}", name(item))),
            Some(_) => {}
        }
    }
    let removed = old.iter().filter(|(id, _)| !new.contains_key(id));
    report.removed.extend(removed.map(|(_, item)| format!("{kind} {}", name(item))));
}
