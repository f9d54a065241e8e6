//! The table `inet overlay_docker`, which drops the clients that may not use the ports that Docker publishes. It exists only while
//! such a port has a list of clients or a ban.
//!
//! Its chain comes before Docker's DNAT, so it also guards the ports that `docker-proxy` serves. Bans may overlap and end at different
//! times, which a set of intervals does not allow. So there is a set for each length of prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Result;
use ipnet::IpNet;
use overlay_api::text::join;
use overlay_core::bans::BanTable;
use overlay_core::containers::docker_ports::PortGuard;

use super::nft::family;
use super::{nfnetlink, nft};
use crate::host_settings::first_ephemeral_port;
use crate::{clock, repairs};

pub(super) const TABLE: &str = "overlay_docker";
/// The counter of the packets that were dropped.
const DROPPED: &str = "dropped";
const DAY: u64 = 24 * 60 * 60;

/// The parameters of the table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortGuards {
    /// Without any, there is no table.
    pub guards: BTreeSet<PortGuard>,
    /// The single bans, and those of lists.
    pub bans: [Arc<BanTable>; 2],
    /// Whether all other machines must wait, because the node lacks a list of bans.
    pub is_closed: bool,
    /// The device from which the packets of this node's containers come.
    pub device: String,
}

/// What the bans of one set have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SetKey {
    /// The index in [`PortGuards::bans`].
    table: usize,
    scope: [u8; 8],
    mask: IpAddr,
}

/// The prefixes of each set, with their ends in seconds since the boot.
type Sets = BTreeMap<SetKey, Vec<(IpAddr, u32)>>;

/// The table as the agent has written it: its parameters, its sets, and its text.
#[derive(Default)]
pub(super) struct GuardTable(Option<(PortGuards, Sets, Option<String>)>);

impl GuardTable {
    /// Writes or removes the table, unless the kernel has it as `wanted`. A list takes seconds, so only sets that differ are written.
    pub(super) fn apply(&mut self, wanted: &PortGuards) -> Result<()> {
        if let Some((.., text)) = &self.0
            && *text != nft::table(TABLE)?
        {
            repairs::report(format!("the nftables table inet {TABLE}"));
            self.0 = None;
        }
        if self.0.as_ref().is_some_and(|(applied, ..)| applied == wanted) {
            return Ok(());
        }
        let (former, sets) = (self.0.take().map(|(_, sets, _)| sets), sets(wanted));
        if sets.is_empty() && wanted.guards.iter().all(|guard| guard.allowed.is_any() && !wanted.is_closed) {
            return remove();
        }
        nft::apply(&(write_sets(&sets, former.as_ref()) + &chains(wanted, &sets)))?;
        self.0 = Some((wanted.clone(), sets, nft::table(TABLE)?));
        Ok(())
    }
}

/// Whether the kernel has the table. This starts no program.
pub(super) fn exists() -> bool {
    nfnetlink::counted_packets(TABLE, DROPPED).is_some()
}

pub(super) fn remove() -> Result<()> {
    if exists() { nft::apply(&format!("delete table inet {TABLE}")) } else { Ok(()) }
}

impl SetKey {
    fn name(&self) -> String {
        let mask = self.mask.to_string().replace(':', "_");
        format!("bans{}_{:x}_{mask}", self.table, u64::from_be_bytes(self.scope))
    }
}

fn sets(PortGuards { guards, bans, .. }: &PortGuards) -> Sets {
    let scopes: BTreeSet<_> = guards.iter().flat_map(|guard| &guard.ban_scopes).collect();
    let mut sets = Sets::new();
    for (table, bans) in bans.iter().enumerate() {
        for (key, entry) in bans.entries().iter().filter(|(key, _)| scopes.contains(&key.service)) {
            let set = SetKey { table, scope: key.service, mask: key.prefix.netmask() };
            sets.entry(set).or_default().push((key.prefix.network(), entry.until));
        }
    }
    sets
}

/// Returns the script that leaves a table with these sets, and without rules. `former` are the sets that it has, if they are known.
fn write_sets(sets: &Sets, former: Option<&Sets>) -> String {
    let clear = if former.is_some() { "flush" } else { "delete" };
    let mut script = format!("table inet {TABLE}\n{clear} table inet {TABLE}\ntable inet {TABLE}\n");
    for (key, _) in former.into_iter().flatten().filter(|(key, bans)| sets.get(key) != Some(bans)) {
        let verb = if sets.contains_key(key) { "flush" } else { "delete" };
        let _ = writeln!(script, "{verb} set inet {TABLE} {}", key.name());
    }
    let now = clock::since_boot().as_secs();
    for (key, bans) in sets.iter().filter(|(key, bans)| former.and_then(|it| it.get(key)) != Some(bans)) {
        // The kernel ends a ban by itself, also while the agent is stopped.
        let element = |(address, until): &(IpAddr, u32)| match u64::from(*until).saturating_sub(now).max(1) {
            _ if *until == u32::MAX => address.to_string(),
            left => format!("{address} timeout {}d{}s", left / DAY, left % DAY),
        };
        let elements = bans.iter().map(element).collect::<Vec<_>>().join(",");
        let (name, version) = (key.name(), if key.mask.is_ipv4() { 4 } else { 6 });
        let _ = writeln!(script, "add set inet {TABLE} {name} {{ type ipv{version}_addr; flags timeout; }}");
        let _ = writeln!(script, "add element inet {TABLE} {name} {{ {elements} }}");
    }
    script
}

/// The host's own processes are always let in. So are the replies to a connection that happens to have left from such a port.
fn chains(PortGuards { guards, device, is_closed, .. }: &PortGuards, sets: &Sets) -> String {
    let (mut chains, mut jumps) = (String::new(), String::new());
    let deny = format!("counter name {DROPPED} drop");
    for (number, guard) in guards.iter().enumerate() {
        let mut rules =
            format!("iifname \"{device}\" {}\n", if guard.admits_node { "return" } else { &deny });
        for key in sets.keys().filter(|key| guard.ban_scopes.contains(&key.scope)) {
            let _ = writeln!(rules, "{} saddr & {} @{} {deny}", family(key.mask), key.mask, key.name());
        }
        for version in [4, 6].into_iter().filter(|_| *is_closed || !guard.allowed.is_any()) {
            let mut subnets = IpNet::aggregate(&guard.allowed.subnets().collect());
            subnets.retain(|subnet| subnet.addr().is_ipv4() == (version == 4) && !is_closed);
            let strangers = subnets.first().map_or(format!("meta nfproto ipv{version}"), |first| {
                format!("{} saddr != {{ {} }}", family(first.addr()), join(&subnets, ", "))
            });
            let _ = writeln!(rules, "{strangers} {deny}");
        }
        let _ = writeln!(chains, "chain container{number} {{\n{rules}}}");
        for (protocol, address, ports) in &guard.ports {
            let to =
                address.map_or("fib daddr type local".to_owned(), |at| format!("{} daddr {at}", family(at)));
            // Until Docker tells the port that it has chosen, new connections to all that it may choose are guarded.
            let ports = match ports.is_empty() {
                true => format!(">= {} ct state new", first_ephemeral_port().unwrap_or(1024)),
                false => format!("{{ {} }}", join(ports, ", ")),
            };
            let _ = writeln!(jumps, "meta l4proto {protocol} th dport {ports} {to} jump container{number}");
        }
    }
    format!(
        "table inet {TABLE} {{
            counter {DROPPED} {{ comment \"packets of clients that may not use a port of Docker\"; }}
            {chains}
            chain prerouting {{
                type filter hook prerouting priority mangle
                iifname \"lo\" accept
                ct direction reply accept
                {jumps}
            }}
        }}"
    )
}
