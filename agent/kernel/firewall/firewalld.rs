//! Keeps firewalld from rejecting endpoints' packets, and VXLAN from the tunnel.
//!
//! It rejects what the host forwards unless one of its zones accepts it, and no rule elsewhere can override that. So
//! the device behind which the host sees endpoints belongs into the zone that accepts everything. A reload of firewalld
//! may remove it again.

use std::io::ErrorKind;

use anyhow::{Context as _, Result, ensure};
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::nftables::TableName;

use super::table::{Table, TableOwner};
use crate::process::host_program;

/// The zone that accepts all packets.
const ZONE: &str = "trusted";

/// With its backend iptables, each version of firewalld has one of these chains.
const CHAINS: [&str; 3] = ["FORWARD_IN_ZONES", "FORWARD_ZONES", "FORWARD_POLICIES"];

/// Puts the device into the zone, if firewalld runs. Returns whether that has changed the rules.
///
/// # Errors
/// firewalld refuses, or its program `firewall-cmd` is missing.
pub(super) fn accept<'a>(tables: impl IntoIterator<Item = &'a Table>, device: &str) -> Result<bool> {
    let Some(table) = tables.into_iter().find(|table| is_in_zone(table, device) == Some(false)) else {
        return Ok(false);
    };
    match run(&format!("--change-interface={device}")) {
        // People save its rules of iptables and then do without it. These are like any others.
        Err(error) if matches!(table.source, TableOwner::Iptables(_)) => {
            tracing::debug!(
                error = format!("{error:#}"),
                "iptables has rules of firewalld, which does not answer"
            );
            Ok(false)
        }
        result => result.map(|()| true),
    }
}

/// Removes the device from the zone.
///
/// # Errors
/// As for [`accept`].
pub(super) fn remove(tables: &[Table], device: &str) -> Result<()> {
    let is_there = tables.iter().any(|table| is_in_zone(table, device) == Some(true));
    if is_there { run(&format!("--remove-interface={device}")) } else { Ok(()) }
}

/// What to do if a chain of firewalld's table in nftables drops VXLAN from the tunnel, although its device is in the zone. Zones that
/// name addresses come before those that name devices.
pub(super) fn hint_for_tunnel(chain: &str, port: u16) -> String {
    let change = if chain.ends_with("PREROUTING") {
        "set IPv6_rpfilter=no in /etc/firewalld/firewalld.conf".to_owned()
    } else {
        format!(
            "run `firewall-cmd --permanent --zone=ZONE --add-port={port}/udp` for the zone of the other nodes' addresses"
        )
    };
    format!("{change}, then run `firewall-cmd --reload`")
}

/// Whether the device is in the zone; `None` if the table is not firewalld's.
fn is_in_zone(table: &Table, device: &str) -> Option<bool> {
    let is_of_firewalld = match &table.source {
        TableOwner::Iptables(_) => CHAINS.iter().any(|chain| table.rules.has_chain(chain)),
        TableOwner::Nftables { name, .. } => is_its_table(name),
    };
    is_of_firewalld.then(|| table.rules.leads_to(device, &format!("_{ZONE}")))
}

/// Whether this is the table with firewalld's zones.
pub(super) fn is_its_table(name: &TableName) -> bool {
    name.family == "inet" && name.name == "firewalld"
}

fn run(action: &str) -> Result<()> {
    let zone = format!("--zone={ZONE}");
    let output = match host_program::run("firewall-cmd", &[&zone, action], "") {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let hint = "install it, or remove the table `inet firewalld` if firewalld is gone";
            return Err(
                Hinted::new("firewall-cmd is not installed, but there are rules of firewalld", hint).into()
            );
        }
        output => output.context("firewall-cmd")?,
    };
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "firewall-cmd {zone} {action}: {}", error.trim());
    Ok(())
}
