//! Reads the tables of nftables. Those that belong to iptables are read by its program, because nft cannot tell what their rules do.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use overlay_core::datapath::firewall::Family;
use overlay_core::datapath::firewall::nftables::{self, Listed, TableName};

use super::iptables::{self, BASE_CHAINS, Backend, Listing};
use super::table::{Table, TableOwner};
use super::{legacy, nft, own_table};

/// The families whose chains see IP packets.
pub(super) const FAMILIES: [(&str, Option<Family>); 3] =
    [("inet", None), ("ip", Some(Family::V4)), ("ip6", Some(Family::V6))];

/// Reads the tables of others that see endpoints' packets.
///
/// # Errors
/// A program fails.
pub(super) fn read(device: &str) -> Result<Vec<Table>> {
    let mut outline = parse(&nft::chains_json()?)?;
    outline.retain(|name, _| match &*name.family {
        "inet" => ![own_table::TABLE, super::docker_ports::TABLE].contains(&&*name.name),
        _ => name.name != super::screen::TABLE,
    });
    let mut tables = Vec::new();
    for (family_name, family) in FAMILIES {
        // It is read only if needed: with kube-proxy, it has many thousand rules that do not matter here.
        let mut ruleset = None;
        for (name, outline) in outline.iter_mut().filter(|(name, _)| name.family == family_name) {
            let like_iptables = legacy::TABLES.into_iter().find(|table| *table == name.name).zip(family);
            let like_iptables =
                like_iptables.filter(|_| BASE_CHAINS.iter().any(|it| outline.base_chains().contains(it)));
            let listing =
                like_iptables.map(|(table, family)| iptables::read(Backend::Nftables, family, table, device));
            let (mut read_chains, mut may_be_of_iptables) = (Vec::new(), false);
            match listing.transpose()? {
                Some(Listing::Read(program, rules)) => {
                    read_chains.extend(BASE_CHAINS.into_iter().filter(|chain| rules.has_chain(chain)));
                    outline.ignore(&read_chains);
                    tables.push(Table { source: TableOwner::Iptables(program), family, rules });
                }
                Some(Listing::NoProgram) => may_be_of_iptables = true,
                Some(Listing::Incompatible) | None => {}
            }
            if outline.base_chains().is_empty() {
                continue;
            }
            let ruleset = match &mut ruleset {
                Some(ruleset) => ruleset,
                none => none.insert(parse(&nft::ruleset_json(family_name)?)?),
            };
            let Some(mut listed) = ruleset.remove(name) else { continue };
            if listed.has_garbled_flag {
                let text = nft::ruleset(family_name)?;
                if nftables::has_flag(&text, name, "dormant") {
                    continue;
                }
                listed.is_owned = nftables::has_flag(&text, name, "owner");
            }
            listed.ignore(&read_chains);
            // A rule that nft has written would make iptables refuse the chain, also the copy that k3s brings along.
            let has_chain_of_iptables = BASE_CHAINS.iter().any(|it| listed.base_chains().contains(it));
            may_be_of_iptables |= listed.has_xtables && like_iptables.is_some() && has_chain_of_iptables;
            let source = TableOwner::Nftables {
                name: name.clone(),
                is_writable: !listed.is_owned && !may_be_of_iptables,
            };
            tables.push(Table { source, family, rules: listed.table });
        }
    }
    Ok(tables)
}

fn parse(json: &str) -> Result<BTreeMap<TableName, Listed>> {
    nftables::parse(json).context("reading the output of nft --json")
}
