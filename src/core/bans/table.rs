//! Compiles all bans into the entries of the data path. Single bans change often, and lists are large. So each has a table of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Ban, Name, ServiceId};

use super::entries::{BanEntry, BanKey, BanTable};
use super::hosts::Hosts;
use super::index::{BanIndex, id};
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

/// The tables of a node.
#[derive(Debug, Clone, Default)]
pub struct BanTables {
    /// The entries of single bans.
    pub singles: Arc<BanTable>,
    /// The entries of lists.
    pub lists: Arc<BanTable>,
    index: BanIndex,
    /// Whether the node has no content at all for some list. The kernel may still have its entries.
    pub lacks_a_list: bool,
    basis: Basis,
}

/// What the tables were made from.
#[derive(Debug, Clone, Default)]
struct Basis {
    intent: Intent,
    sources: Arc<BanSources>,
    /// For each list, its id, its digest and the keys of its services.
    lists: Vec<(u32, String, Vec<[u8; 8]>)>,
    /// The cluster's own addresses, which the lists spare. A node or a bridge may be younger than a list's import.
    protected: Arc<Protected>,
    /// The time, and the first end of a ban, in seconds since the Unix epoch.
    now: u64,
    next_end: Option<u64>,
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
        // Somebody may have set the clock.
        let boot = now.saturating_sub(uptime).as_secs();
        let (boot, now) =
            (if boot.abs_diff(self.index.boot) > 1 { boot } else { self.index.boot }, now.as_secs());
        let is_protected_current = sources.lists.is_empty()
            || !former.sources.lists.is_empty()
                && sources.hosts == former.sources.hosts
                && (&intent.nodes, &intent.floating, &intent.networks)
                    == (&former.intent.nodes, &former.intent.floating, &former.intent.networks);
        if (&intent.bans, &intent.lifted_bans) == (&former.intent.bans, &former.intent.lifted_bans)
            && is_protected_current
            && Arc::ptr_eq(sources, &former.sources)
            && self.index.suits(intent, boot)
            && former.next_end.is_none_or(|end| now < end)
        {
            return None;
        }
        let protected = if is_protected_current {
            Arc::clone(&former.protected)
        } else {
            Arc::new(Protected::new(intent, std::iter::empty(), &sources.hosts.of_members(intent)))
        };
        let mut bans = intent.bans.clone();
        for (node, ban) in sources.local.in_force(intent, now) {
            // Two bans of a node have the same key once constraints have taken a service from one.
            bans.insert(format!("{node} {} {:?}", ban_key(ban), ban.until), ban.clone());
        }
        let basis = Basis {
            sources: Arc::clone(sources),
            protected,
            intent: intent.clone(),
            now,
            ..Basis::default()
        };
        let mut new = Self { basis, index: self.index.updated(&bans, intent, boot), ..Self::default() };
        let end = |entry: &BanEntry| boot + u64::from(entry.until);
        let singles = Vec::from_iter(new.index.singles.iter().filter(|(_, it)| now < end(it)).copied());
        let mut lists = Vec::new();
        for ban in new.index.lists().filter(|ban| !ban.has_ended(now)) {
            let (services, entry) = new.index.compile(ban);
            match ban.list().and_then(|(name, _)| sources.lists.get(name)) {
                Some(list) => {
                    lists.extend(services.iter().map(|service| (*service, list, entry)));
                    new.basis.lists.push((entry.id, list.digest.clone(), services));
                }
                None => new.lacks_a_list = true,
            }
        }
        let entries = singles.iter().map(|(_, entry)| entry).chain(lists.iter().map(|(.., entry)| entry));
        new.basis.next_end = entries.map(end).min();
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
        self.with_id(id(ban)).any(|it| it == ban)
    }

    /// The bans with this id. There is seldom more than one.
    pub fn with_id(&self, id: u32) -> impl Iterator<Item = &Ban> {
        self.index.with_id(id).filter(|ban| !ban.has_ended(self.basis.now))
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
