//! The tables `overlay_screen`, which hand a new client's packet back to the data path once the host's firewall has admitted it.
//! They are written as soon as a rule of others may drop what arrives.
//!
//! Operators save the output of `nft list ruleset`, and load it when the host boots. So the tables name no device but loopback.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_abi::SCREENED_PRIORITY;
use overlay_core::datapath::firewall::Destinations;

use super::{nft, ruleset};
use crate::repairs;

pub(super) const TABLE: &str = "overlay_screen";
/// The families of the tables, each with its loopback address. The family `inet` has no `dup`.
const FAMILIES: [(&str, &str); 2] = [("ip", "127.0.0.1"), ("ip6", "::1")];

/// For this time, rules that are gone count as present. A reload removes them for a moment.
const RELOAD_TIME: Duration = Duration::from_secs(10);

/// The table, and what the agent knows of the rules of others.
#[derive(Default)]
pub(super) struct ScreenTable {
    /// The addresses for which these rules may drop a packet.
    pub(super) guarded: Destinations,
    /// Since when they guard fewer.
    shrunk_at: Option<Instant>,
    /// The text of each table as the agent has written it.
    texts: [Option<String>; 2],
}

impl ScreenTable {
    /// Reads the rules of others, and writes the table if they need it. While they cannot be read, all addresses count as guarded.
    pub(super) fn apply(&mut self, device: &str) -> Result<()> {
        let tables =
            ruleset::read(device, &mut Vec::new()).inspect_err(|_| self.note(Destinations::all()))?;
        self.note(Destinations(tables.iter().flat_map(|table| table.rules.guarded().0).collect()));
        let is_needed = !self.guarded.0.is_empty();
        for ((family, loopback), text) in families().zip(&mut self.texts) {
            if !is_needed {
                *text = None;
            } else if text.is_none() || *text != nft::table_of(family, TABLE)? {
                if text.is_some() {
                    repairs::report(format!("the nftables table {family} {TABLE}"));
                }
                nft::apply(&(removal(family) + &rules(family, loopback)))?;
                *text = nft::table_of(family, TABLE)?;
            }
        }
        Ok(())
    }

    /// Whether rules have been gone for longer than a reload takes.
    pub(super) fn is_due(&self) -> bool {
        self.shrunk_at.is_some_and(|since| since.elapsed() >= RELOAD_TIME)
    }

    fn note(&mut self, found: Destinations) {
        if self.is_due() || self.guarded.0.is_subset(&found.0) {
            (self.guarded, self.shrunk_at) = (found, None);
        } else {
            self.guarded.0.extend(found.0);
            self.shrunk_at.get_or_insert_with(Instant::now);
        }
    }
}

pub(super) fn remove() -> Result<()> {
    nft::apply(&String::from_iter(families().map(|(family, _)| removal(family))))
}

/// The families that the kernel has.
fn families() -> impl Iterator<Item = (&'static str, &'static str)> {
    FAMILIES.into_iter().take(if Path::new("/proc/sys/net/ipv6").exists() { 2 } else { 1 })
}

fn removal(family: &str) -> String {
    format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n")
}

/// The last chain comes just before conntrack would confirm the connection.
fn rules(family: &str, loopback: &str) -> String {
    format!(
        "table {family} {TABLE} {{
            comment \"returns admitted clients to Overlay's published ports; overlayd replaces this table\"
            chain arrived {{
                type filter hook prerouting priority -1000
                meta priority {SCREENED_PRIORITY} meta pkttype broadcast meta pkttype set host
            }}
            chain admitted {{
                type filter hook input priority {last}
                meta priority {SCREENED_PRIORITY} dup to {loopback} device \"lo\" drop
            }}
        }}",
        last = i32::MAX - 1
    )
}
