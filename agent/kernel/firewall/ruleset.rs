//! Keeps the tables of others from dropping endpoints' packets, and names the rules that do so all the same.

use anyhow::Result;
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::{Family, OwnRules, Route};

use super::iptables::{self, Backend, Listing};
use super::table::{Table, TableOwner};
use super::{Egress, firewalld, legacy, nftables, own_table};
use crate::repairs;

/// Accepts endpoints' packets before each catch-all. What still drops them is added to `problems`.
///
/// # Errors
/// A program fails. The other tables are changed all the same.
pub(super) fn accept(Egress { access, outside, .. }: &Egress, problems: &mut Vec<Hinted>) -> Result<()> {
    let device = &access.device;
    let mut tables = read(device, problems)?;
    let in_zone = firewalld::accept(&tables, device);
    if let Ok(true) = in_zone {
        tables = read(device, &mut Vec::new())?;
    }
    let mut result = in_zone.map(drop);
    let route = |(inside, outside): (_, &Option<String>)| Route {
        device: device.clone(),
        inside,
        outside: outside.clone(),
    };
    let routes: Vec<Route> = own_table::INSIDE.into_iter().zip(outside).map(route).collect();
    // On a host that has no route for a family, such as IPv6, it is no news that the firewall drops it.
    let is_used =
        |route: &&Route| route.outside.is_some() || (route.family() == Family::V4 && outside[1].is_none());
    for table in &tables {
        let mut routes = routes.clone();
        routes.retain(|route| table.family.is_none_or(|family| family == route.family()));
        let mut places = Vec::new();
        if table.is_writable() {
            places = table.rules.places(&routes);
            if !places.is_empty() {
                // Rules that only move follow those of others, which is no repair.
                repairs::check(table.own_rules(), 0, table.rules.has_own_rules());
            }
            if let Err(error) = table.write(OwnRules { device, lets_in: !access.routed.is_empty() }, &places)
            {
                places.clear();
                result = result.and(Err(error));
            }
        }
        for blocker in routes.iter().filter(is_used).flat_map(|route| table.rules.blockers(route, &places)) {
            let problem = table.describe(&blocker, device);
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
    }
    result
}

/// Removes the agent's rules.
///
/// # Errors
/// A program fails.
pub(super) fn remove(device: &str) -> Result<()> {
    let tables = read(device, &mut Vec::new())?;
    let own = OwnRules { device, lets_in: false };
    tables.iter().filter(|table| table.is_writable()).try_for_each(|table| table.write(own, &[]))?;
    firewalld::remove(&tables, device)
}

/// Reads the tables of others. `device` is the one that the agent's rules for endpoints name.
pub(super) fn read(device: &str, problems: &mut Vec<Hinted>) -> Result<Vec<Table>> {
    let mut tables = nftables::read(device)?;
    for (family, program) in [(Family::V4, "iptables-legacy"), (Family::V6, "ip6tables-legacy")] {
        for name in legacy::tables(family) {
            match iptables::read(Backend::Legacy, family, name, device)? {
                Listing::Read(program, rules) => {
                    tables.push(Table { source: TableOwner::Iptables(program), family: Some(family), rules });
                }
                _ if name == "filter" => problems.push(Hinted::new(
                    format!("{program} has a table {name} that may drop endpoints' packets, but the program is not installed"),
                    "install it, so that the agent can read the table",
                )),
                _ => {}
            }
        }
    }
    Ok(tables)
}
