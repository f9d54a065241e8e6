//! Compiles all bans into the entries of the data path. Single bans change often, and lists are large. So each has a table of its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{Ban, Name, ServiceId};
use siphasher::sip::SipHasher13;

use super::hosts::Hosts;
use super::list::BanList;
use super::local::LocalBans;
use super::protected::Protected;
use crate::cluster::intent::{Intent, ban_key};

/// What a node has of the bans, beside the intent.
#[derive(Debug, Clone, Default)]
pub struct BanSources {
    /// The bans that nodes have made without the managers.
    pub local: Arc<LocalBans>,
    /// The addresses and bridges of the nodes' hosts.
    pub hosts: Hosts,
    /// The content of each list. It is a former one until the node has got the present one.
    pub lists: BTreeMap<Name, Arc<BanList>>,
    /// Why the node cannot get a list.
    pub failure: Option<String>,
}

/// A banned prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BanKey {
    /// The start of the id of its service, or zeros for all services.
    pub service: [u8; 8],
    /// The clients.
    pub prefix: IpNet,
}

/// The ban of a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BanEntry {
    /// A hash that is the same on all nodes, and never 0.
    pub id: u32,
    /// When it ends, in seconds since the host's boot.
    pub until: u32,
}

/// A write to a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Adds or replaces an entry.
    Put(BanKey, BanEntry),
    /// Removes an entry.
    Delete(BanKey),
}

/// Entries in the order of their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BanTable {
    entries: Vec<(BanKey, BanEntry)>,
    prefix_lengths: BTreeSet<u8>,
}

/// The tables of a node.
#[derive(Debug, Clone, Default)]
pub struct BanTables {
    /// The entries of single bans.
    pub singles: Arc<BanTable>,
    /// The entries of lists.
    pub lists: Arc<BanTable>,
    /// The bans in the order of their ids. Two may have the same.
    bans: Vec<(u32, Arc<Ban>)>,
    /// Whether the node has no content at all for some list. The kernel may still have its entries.
    pub lacks_a_list: bool,
    basis: Basis,
}

/// What the tables were made from.
#[derive(Debug, Clone, Default)]
struct Basis {
    intent: Intent,
    sources: Arc<BanSources>,
    /// The ids of the services that bans name. A ban also holds for a later service of that name.
    services: BTreeMap<Name, Option<ServiceId>>,
    /// For each list, its id, its digest and the keys of its services.
    lists: Vec<(u32, String, Vec<[u8; 8]>)>,
    /// The cluster's own addresses, which the lists spare. A node or a bridge may be younger than a list's import.
    protected: Arc<Protected>,
    /// The time of the host's boot, and the first end of a ban, in seconds since the Unix epoch.
    boot: u64,
    next_end: Option<u64>,
}

impl BanKey {
    /// The value of [`BanKey::service`] for a service.
    pub fn of_service(service: ServiceId) -> [u8; 8] {
        service.as_bytes().first_chunk().copied().unwrap_or_default()
    }
}

impl BanTable {
    /// Takes the entries that the kernel has.
    pub fn from_entries(mut entries: Vec<(BanKey, BanEntry)>) -> Self {
        entries.sort_by_key(|(key, entry)| (*key, Reverse(entry.until)));
        let mut prefix_lengths = BTreeSet::new();
        prefix_lengths.extend(entries.iter().map(|(key, _)| key.prefix.prefix_len()));
        Self { entries, prefix_lengths }
    }

    /// The kernel finds only the longest prefix, and its ban may have ended. So an entry is left out unless it outlasts all around it.
    fn compile(entries: Vec<(BanKey, BanEntry)>) -> Self {
        let mut table = Self::from_entries(entries);
        let mut around: Vec<(BanKey, u32)> = Vec::new();
        table.entries.retain(|(key, entry)| {
            while around
                .pop_if(|(outer, _)| outer.service != key.service || !outer.prefix.contains(&key.prefix))
                .is_some()
            {}
            let outlasts = around.last().is_none_or(|(_, until)| entry.until > *until);
            around.extend(outlasts.then_some((*key, entry.until)));
            outlasts
        });
        table
    }

    /// Returns a table with the entries of both.
    #[must_use]
    pub fn joined(&self, other: &Self) -> Self {
        Self::compile([&self.entries[..], &other.entries].concat())
    }

    /// Its entries.
    pub fn entries(&self) -> &[(BanKey, BanEntry)] {
        &self.entries
    }

    /// Whether it has no entry.
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The steps that lead here from `before`. Entries come before others go, so nobody gets in who is banned before and after.
    pub fn steps_from(&self, before: &Self) -> Vec<Step> {
        let (mut puts, mut deletes) = (Vec::new(), Vec::new());
        let mut former = before.entries.iter().peekable();
        for (key, entry) in &self.entries {
            while let Some((gone, _)) = former.next_if(|(old, _)| old < key) {
                deletes.push(Step::Delete(*gone));
            }
            if former.next_if(|(old, _)| old == key).is_none_or(|(_, old)| old != entry) {
                puts.push(Step::Put(*key, *entry));
            }
        }
        puts.into_iter().chain(deletes).chain(former.map(|(gone, _)| Step::Delete(*gone))).collect()
    }

    fn find(&self, service: [u8; 8], client: IpAddr) -> Option<BanEntry> {
        self.prefix_lengths.iter().rev().find_map(|length| {
            let key = BanKey { service, prefix: IpNet::new(client, *length).ok()?.trunc() };
            Some(self.entries[self.entries.binary_search_by_key(&key, |(key, _)| *key).ok()?].1)
        })
    }
}

impl BanSources {
    /// Whether this node has some version of each list that the intent names.
    pub fn has_lists_of(&self, intent: &Intent) -> bool {
        intent.bans.values().filter_map(Ban::list).all(|(name, _)| self.lists.contains_key(name))
    }
}

impl BanTables {
    /// Returns the tables for this state, unless they are these. `now` is the time since the Unix epoch, and `uptime` that since the boot.
    pub fn updated(
        &self,
        intent: &Intent,
        sources: &Arc<BanSources>,
        now: Duration,
        uptime: Duration,
    ) -> Option<Self> {
        let former = &self.basis;
        let id_of = |name: &Name| intent.service_named(name).map(|service| service.id);
        // Somebody may have set the clock.
        let boot = now.saturating_sub(uptime).as_secs();
        let (boot, now) = (if boot.abs_diff(former.boot) > 1 { boot } else { former.boot }, now.as_secs());
        let is_protected_current = sources.lists.is_empty()
            || !former.sources.lists.is_empty()
                && sources.hosts == former.sources.hosts
                && (&intent.nodes, &intent.floating, &intent.networks)
                    == (&former.intent.nodes, &former.intent.floating, &former.intent.networks);
        if (&intent.bans, &intent.lifted_bans, boot)
            == (&former.intent.bans, &former.intent.lifted_bans, former.boot)
            && is_protected_current
            && Arc::ptr_eq(sources, &former.sources)
            && former.services.iter().all(|(name, id)| id_of(name) == *id)
            && former.next_end.is_none_or(|end| now < end)
        {
            return None;
        }
        let protected = if is_protected_current {
            Arc::clone(&former.protected)
        } else {
            Arc::new(Protected::new(intent, std::iter::empty(), &sources.hosts.of_members(intent)))
        };
        let basis = Basis {
            sources: Arc::clone(sources),
            protected,
            intent: intent.clone(),
            boot,
            ..Basis::default()
        };
        let mut new = Self { basis, ..Self::default() };
        let (mut singles, mut lists) = (Vec::new(), Vec::new());
        let of_managers = intent.bans.shared().filter(|(_, ban)| !ban.has_ended(now));
        let of_nodes =
            sources.local.in_force(intent, now).map(|(_, ban)| (id(&ban_key(ban)), Arc::new(ban.clone())));
        new.bans = of_managers.map(|(key, ban)| (id(key), Arc::clone(ban))).chain(of_nodes).collect();
        for (id, ban) in &new.bans {
            new.basis.services.extend(ban.services.iter().map(|name| (name.clone(), id_of(name))));
            let services = ban.services.iter().filter_map(id_of).map(BanKey::of_service);
            let services = services.chain(ban.services.is_empty().then_some([0; 8]));
            let until = ban.until.and_then(|until| until.saturating_sub(boot).try_into().ok());
            let entry = BanEntry { id: *id, until: until.unwrap_or(u32::MAX) };
            if let Some(prefix) = ban.prefix() {
                singles.extend(services.map(|service| (BanKey { service, prefix }, entry)));
            } else if let Some(list) = ban.list().and_then(|(name, _)| sources.lists.get(name)) {
                new.basis.lists.push((entry.id, list.digest.clone(), services.clone().collect()));
                lists.extend(services.map(|service| (service, list, entry)));
            } else {
                new.lacks_a_list = true;
            }
        }
        new.basis.next_end = new.bans.iter().filter_map(|(_, ban)| ban.until).min();
        new.bans.sort_unstable_by_key(|(id, _)| *id);
        new.singles = Arc::new(BanTable::compile(singles));
        let protected = &new.basis.protected;
        let spares_the_same = |list: &BanList| {
            is_protected_current || protected.spare(&list.prefixes).eq(former.protected.spare(&list.prefixes))
        };
        new.lists =
            if new.basis.lists == former.lists && lists.iter().all(|(_, list, _)| spares_the_same(list)) {
                Arc::clone(&self.lists)
            } else {
                let entries = lists.iter().flat_map(|&(service, list, entry)| {
                    protected.spare(&list.prefixes).map(move |prefix| (BanKey { service, prefix }, entry))
                });
                Arc::new(BanTable::compile(entries.collect()))
            };
        Some(new)
    }

    /// Whether the tables have this ban.
    pub fn has(&self, ban: &Ban) -> bool {
        self.with_id(id(&ban_key(ban))).any(|it| it == ban)
    }

    /// The bans with this id. There is seldom more than one.
    pub fn with_id(&self, id: u32) -> impl Iterator<Item = &Ban> {
        let from_first = &self.bans[self.bans.partition_point(|(other, _)| *other < id)..];
        from_first.iter().take_while(move |(other, _)| *other == id).map(|(_, ban)| &**ban)
    }

    /// Whether the entries of the list with this digest are in the tables.
    pub fn has_list(&self, digest: &str) -> bool {
        self.basis.lists.iter().any(|(_, present, _)| present == digest)
    }

    /// The ban that keeps a client from a service, or from all of them. As in the data path, single bans come before lists.
    pub fn find(&self, client: IpAddr, service: Option<ServiceId>) -> Option<&Ban> {
        let services = || [[0; 8]].into_iter().chain(service.map(BanKey::of_service));
        let mut tables = [&self.singles, &self.lists].into_iter();
        let entry = tables.find_map(|table| services().find_map(|service| table.find(service, client)))?;
        self.with_id(entry.id).find(|ban| ban.prefix().is_none_or(|prefix| prefix.contains(&client)))
    }
}

/// The id of the ban with this [key](ban_key).
fn id(key: &str) -> u32 {
    let mut hasher = SipHasher13::new();
    key.hash(&mut hasher);
    hasher.finish() as u32 | 1
}
