//! The entries of bans as the data path has them, and the writes that lead from one table to the next.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::ServiceId;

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
    pub(super) fn compile(entries: Vec<(BanKey, BanEntry)>) -> Self {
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

    pub(super) fn find(&self, service: [u8; 8], client: IpAddr) -> Option<BanEntry> {
        self.prefix_lengths.iter().rev().find_map(|length| {
            let key = BanKey { service, prefix: IpNet::new(client, *length).ok()?.trunc() };
            Some(self.entries[self.entries.binary_search_by_key(&key, |(key, _)| *key).ok()?].1)
        })
    }
}
