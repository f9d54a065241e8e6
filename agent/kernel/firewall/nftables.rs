//! Reads the tables of nftables. Those that belong to iptables are read by its program, because nft cannot tell what their rules do.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use overlay_core::datapath::firewall::Family;
use overlay_core::datapath::firewall::nftables::{self, Listed, TableName};

use super::iptables::{self, Backend, Listing};
use super::table::{Table, TableOwner};
use super::{legacy, nft, own_table};

/// The families whose chains see forwarded packets.
const FAMILIES: [(&str, Option<Family>); 3] =
    [("inet", None), ("ip", Some(Family::V4)), ("ip6", Some(Family::V6))];

/// The names that iptables gives to the base chains.
const OF_IPTABLES: [&str; 2] = ["FORWARD", "PREROUTING"];

/// Reads the tables of others that see endpoints' packets.
///
/// # Errors
/// A program fails.
pub(super) fn read(device: &str) -> Result<Vec<Table>> {
    let mut outline = parse(&nft::chains_json()?)?;
    outline.retain(|name, _| (&*name.family, &*name.name) != ("inet", own_table::TABLE));
    let mut tables = Vec::new();
    for (family_name, family) in FAMILIES {
        // It is read only if needed: with kube-proxy, it has many thousand rules that do not matter here.
        let mut ruleset = None;
        for (name, outline) in outline.iter_mut().filter(|(name, _)| name.family == family_name) {
            let like_iptables = legacy::TABLES.into_iter().find(|table| *table == name.name).zip(family);
            let like_iptables =
                like_iptables.filter(|_| OF_IPTABLES.iter().any(|it| outline.base_chains().contains(it)));
            let listing =
                like_iptables.map(|(table, family)| iptables::read(Backend::Nftables, family, table, device));
            let (mut is_read, mut may_be_of_iptables) = (false, false);
            match listing.transpose()? {
                Some(Listing::Read(program, rules)) => {
                    tables.push(Table { source: TableOwner::Iptables(program), family, rules });
                    outline.ignore(&OF_IPTABLES);
                    is_read = true;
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
            if is_read {
                listed.ignore(&OF_IPTABLES);
            } else {
                // A rule that nft has written would make iptables refuse the table, also the copy that k3s brings along.
                may_be_of_iptables |= listed.has_xtables && like_iptables.is_some();
            }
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
