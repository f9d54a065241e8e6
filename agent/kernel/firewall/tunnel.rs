//! Keeps the tables of others from dropping VXLAN that comes out of the tunnel, and names the rules that do so all the same.

use anyhow::Result;
use nix::net::if_::if_nametoindex;
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::{Blocker, TunnelInput, iptables, nftables};

use super::table::{Table, TableOwner};
use super::{firewalld, ruleset};
use crate::repairs;

/// Makes the rules for the tunnel `device` accept `wanted`, or removes them. What still drops the packets is added to `problems`.
///
/// # Errors
/// A program fails. The other tables are changed all the same.
pub(super) fn keep(device: &str, wanted: Option<&TunnelInput>, problems: &mut Vec<Hinted>) -> Result<()> {
    let wanted_of = |table: &Table| wanted.filter(|it| table.family.is_none_or(|family| family == it.family));
    // The rules for endpoints are in other chains, so they may pass for anybody's.
    let read = |problems: &mut Vec<Hinted>| ruleset::read(device, problems);
    let mut unreadable = Vec::new();
    let mut tables = read(&mut unreadable)?;
    problems.extend(unreadable.into_iter().filter(|_| wanted.is_some()));
    // firewalld has no rule for one port on one device, and makes no new zone without a reload. The BPF programs let only VXLAN
    // and the agent's own ports out of the tunnel.
    let needs_zone =
        |table: &Table| !table.is_writable() && !table.rules.tunnel_change(device, wanted).is_empty();
    let in_zone = match wanted {
        Some(_) => firewalld::accept(tables.iter().filter(|table| needs_zone(table)), device),
        None => firewalld::remove(&tables, device).map(|()| false),
    };
    if let Ok(true) = in_zone {
        tables = read(&mut Vec::new())?;
    }
    let mut result = in_zone.map(drop);
    for table in &tables {
        if table.is_writable() {
            let change = table.rules.tunnel_change(device, wanted_of(table));
            if let (Some(_), Ok(index)) = (wanted, if_nametoindex(device)) {
                repairs::check(format!("{} for the tunnel", table.own_rules()), index, change.is_empty());
            }
            match table.change(&change) {
                Ok(()) => continue,
                Err(error) => result = result.and(Err(error)),
            }
        }
        if let Some(tunnel) = wanted_of(table) {
            let blockers = table.rules.tunnel_blockers(tunnel);
            problems.extend(blockers.iter().map(|blocker| describe(table, blocker, tunnel)));
        }
    }
    result
}

fn describe(table: &Table, blocker: &Blocker, TunnelInput { device, port, .. }: &TunnelInput) -> Hinted {
    let add = |rule: String| format!("add the rule `{rule}` at the start of the chain");
    let hint = match &table.source {
        TableOwner::Iptables(_) => add(format!("{} -j ACCEPT", iptables::tunnel_matches(device, *port))),
        TableOwner::Nftables { name, .. } if firewalld::is_its_table(name) => {
            firewalld::hint_for_tunnel(&blocker.chain, *port)
        }
        TableOwner::Nftables { .. } => add(format!("{} accept", nftables::tunnel_matches(device, *port))),
    };
    let cause =
        format!("{} drops large packets from other nodes: UDP {port} on {device}", table.locate(blocker));
    Hinted::new(cause, hint)
}
