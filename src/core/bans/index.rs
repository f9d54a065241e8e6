//! Finds bans by their ids, and keeps the entries of the single ones. There may be many thousands, so only those that change are compiled.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash as _, Hasher as _};

use imbl::OrdSet;
use overlay_api::model::{Ban, Name, ServiceId};
use siphasher::sip::SipHasher13;

use super::entries::{BanEntry, BanKey};
use crate::cluster::intent::{Intent, ban_key};
use crate::cluster::shared::SharedMap;

/// Bans of the managers and of nodes, also those that have ended.
#[derive(Debug, Clone, Default)]
pub(super) struct BanIndex {
    bans: SharedMap<String, Ban>,
    /// The id and the key of each ban. Two may have the same id.
    ids: OrdSet<(u32, String)>,
    /// The keys of the bans that are lists.
    lists: BTreeSet<String>,
    /// The entries of all other bans, in order.
    pub(super) singles: Vec<(BanKey, BanEntry)>,
    /// The ids of the services that bans have named. A ban also holds for a later service of that name.
    services: BTreeMap<Name, Option<ServiceId>>,
    /// The time of the host's boot, in seconds since the Unix epoch.
    pub(super) boot: u64,
}

impl BanIndex {
    /// Whether its entries are right for these services and this time of the boot.
    pub(super) fn suits(&self, intent: &Intent, boot: u64) -> bool {
        boot == self.boot && self.services.iter().all(|(name, id)| service_id(intent, name) == *id)
    }

    /// Returns the index of these bans.
    pub(super) fn updated(&self, bans: &SharedMap<String, Ban>, intent: &Intent, boot: u64) -> Self {
        let mut index =
            if self.suits(intent, boot) { self.clone() } else { Self { boot, ..Self::default() } };
        let former = std::mem::replace(&mut index.bans, bans.clone());
        let order = |(key, entry): &(BanKey, BanEntry)| (*key, Reverse(entry.until), entry.id);
        let mut added = Vec::new();
        for (key, before, after) in bans.changes_since(&former) {
            if let Some(ban) = before {
                index.ids.remove(&(id(ban), key.clone()));
                index.lists.remove(key);
                for entry in index.entries_of(ban) {
                    if let Ok(position) = index.singles.binary_search_by_key(&order(&entry), order) {
                        index.singles.remove(position);
                    }
                }
            }
            if let Some(ban) = after {
                index.ids.insert((id(ban), key.clone()));
                index.lists.extend(ban.prefix().is_none().then(|| key.clone()));
                index.services.extend(ban.services.iter().map(|it| (it.clone(), service_id(intent, it))));
                added.extend(index.entries_of(ban));
            }
        }
        index.singles.append(&mut added);
        index.singles.sort_by_key(order);
        index
    }

    /// The bans with this id.
    pub(super) fn with_id(&self, id: u32) -> impl Iterator<Item = &Ban> {
        let keys = self.ids.range((id, String::new())..).take_while(move |(other, _)| *other == id);
        keys.filter_map(|(_, key)| self.bans.get(key))
    }

    /// The bans that are lists.
    pub(super) fn lists(&self) -> impl Iterator<Item = &Ban> {
        self.lists.iter().filter_map(|key| self.bans.get(key))
    }

    /// The values of [`BanKey::service`] for a ban, and its entry under each of them.
    pub(super) fn compile(&self, ban: &Ban) -> (Vec<[u8; 8]>, BanEntry) {
        let services =
            ban.services.iter().filter_map(|name| *self.services.get(name)?).map(BanKey::of_service);
        let until = ban.until.and_then(|until| until.saturating_sub(self.boot).try_into().ok());
        let entry = BanEntry { id: id(ban), until: until.unwrap_or(u32::MAX) };
        (services.chain(ban.services.is_empty().then_some([0; 8])).collect(), entry)
    }

    fn entries_of(&self, ban: &Ban) -> Vec<(BanKey, BanEntry)> {
        let (services, entry) = self.compile(ban);
        services
            .into_iter()
            .filter_map(|service| Some((BanKey { service, prefix: ban.prefix()? }, entry)))
            .collect()
    }
}

fn service_id(intent: &Intent, name: &Name) -> Option<ServiceId> {
    intent.service_named(name).map(|service| service.id)
}

/// The value of [`BanEntry::id`].
pub(super) fn id(ban: &Ban) -> u32 {
    let mut hasher = SipHasher13::new();
    ban_key(ban).hash(&mut hasher);
    hasher.finish() as u32 | 1
}
