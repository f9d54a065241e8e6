//! Which node has which addresses after a recovery. A node's own word gives it addresses that nobody else claims. It takes
//! two witnesses, or the old intent, to give addresses to another node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{NetworkId, NodeId};

use super::RecoveryReport;
use super::sources::{CONFIRMED, Candidate, Sources};
use crate::cluster::intent::{Block, Grants, Intent};
use crate::cluster::model::{Network, Service};

/// Why a block is believed, from the best reason to the weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    Witnesses,
    OldIntent,
    OwnWord,
}

pub(super) fn recover(
    intent: &mut Intent,
    sources: &Sources<'_>,
    services: &[Candidate<'_, Service>],
    report: &mut RecoveryReport,
) {
    let mut all = BTreeMap::new();
    for network in intent.networks.values() {
        let claims = claims(intent, sources, network);
        let vips = certain_vips(sources.old(), services, network.id);
        let mut grants = Grants::default();
        let mut losers = BTreeSet::new();
        for (evidence, block) in &claims {
            let is_contested = *evidence == Evidence::OwnWord
                && (vips.iter().any(|vip| block.contains(*vip))
                    || claims.iter().any(|(_, other)| other.node != block.node && other.overlaps(block)));
            if (is_contested || !grants.put_back(*block)) && *evidence == Evidence::OwnWord {
                losers.insert(intent.hostname(block.node));
            }
        }
        report.unrecovered.extend(losers.into_iter().map(|node| {
            format!(
                "some addresses of {node} in the network {}: others claim them too; the node asks again for those that \
                 it uses",
                network.name
            )
        }));
        let is_new = |block: &&Block| !is_granted_in(sources.old(), network.id, block);
        let owners: BTreeSet<String> =
            grants.blocks.iter().filter(is_new).map(|block| intent.hostname(block.node)).collect();
        if !owners.is_empty() {
            let owners = Vec::from_iter(owners).join(", ");
            report.recovered.push(format!("addresses of {owners} in network {}", network.name));
        }
        if !grants.blocks.is_empty() || intent.grants.contains_key(&network.id) {
            all.insert(network.id, grants);
        }
    }
    intent.grants = all.into_iter().collect();
}

/// The blocks of members that have some evidence, the best first.
fn claims(intent: &Intent, sources: &Sources<'_>, network: &Network) -> Vec<(Evidence, Block)> {
    let heard: BTreeSet<NodeId> = sources.all().flat_map(|source| source.nodes.iter().copied()).collect();
    // For each block: the weight of its witnesses, and whether its node is among them.
    let mut seen: BTreeMap<_, (Block, usize, bool)> = BTreeMap::new();
    for source in sources.all() {
        let blocks = source.intent.grants.get(&network.id).into_iter().flat_map(|grants| &grants.blocks);
        let blocks = blocks.filter(|block| block.fits(network) && intent.nodes.contains_key(&block.node));
        // A witness that repeats a block does not confirm it.
        let blocks: BTreeMap<_, _> =
            blocks.map(|it| ((it.first, it.count, it.node, it.granted), it)).collect();
        for (key, block) in blocks {
            let (_, weight, is_own) = seen.entry(key).or_insert((*block, 0, false));
            *weight += source.weight;
            *is_own |= source.nodes.contains(&block.node);
        }
    }
    let judge = |(block, weight, is_own): (Block, usize, bool)| {
        let evidence = match () {
            // The node has returned the block.
            () if heard.contains(&block.node) && !is_own => return None,
            () if weight >= CONFIRMED => Evidence::Witnesses,
            () if is_granted_in(sources.old(), network.id, &block) => Evidence::OldIntent,
            () if is_own => Evidence::OwnWord,
            () => return None,
        };
        Some((evidence, block))
    };
    let mut claims: Vec<_> = seen.into_values().filter_map(judge).collect();
    claims.sort_by_key(|(evidence, _)| *evidence);
    claims
}

fn is_granted_in(intent: &Intent, network: NetworkId, block: &Block) -> bool {
    intent.block_of(network, block.first).is_some_and(|whole| block.is_part_of(whole))
}

/// The virtual addresses that one node's word must not take away.
fn certain_vips(old: &Intent, services: &[Candidate<'_, Service>], network: NetworkId) -> Vec<IpAddr> {
    let is_certain = |candidate: &&Candidate<'_, Service>| {
        candidate.weight >= CONFIRMED || old.services.get(&candidate.item.id) == Some(candidate.item)
    };
    services.iter().filter(is_certain).flat_map(|it| it.item.vips_in(network)).collect()
}
