//! The addresses that containers know by DNS names. The agent and its standby both write them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Map, MapData};
use overlay_abi::policies::map::GUARDS_SIZE;
use overlay_abi::policies::{MAX_NAME_IDS, MAX_NAMES_LENGTH, Named, NamedKey};
use overlay_core::policies::{MAX_NAMED, NameList, NamedEntry, NamedTable, Tenure};
use parking_lot::Mutex;

use super::encode::Encode as _;
use crate::clock;

/// A container gets so many addresses more than it keeps, before its oldest go all at once.
const SURPLUS: usize = MAX_NAMED / 4;
/// [`Named::expires`] for [`Tenure::Resolved`], and what it adds to the time of [`Tenure::Used`]. Both lie decades after a boot, so
/// the data path lets no such address expire.
const RESOLVED: u32 = 1 << 30;
const USED: u32 = 1 << 31;

/// A handle to the map NAMED.
pub struct NamedAddresses {
    id: u32,
    state: Mutex<State>,
}

struct State {
    trie: LpmTrie<MapData, NamedKey, Named>,
    /// How many addresses each container has got from this process since the last trimming.
    added: BTreeMap<u32, usize>,
}

impl NamedAddresses {
    pub(super) fn of(map: MapData) -> Result<Self> {
        let id = map.info()?.id();
        Ok(Self {
            id,
            state: Mutex::new(State { trie: Map::LpmTrie(map).try_into()?, added: BTreeMap::new() }),
        })
    }

    /// Opens the map that another process has told the [id](NamedAddresses::id) of.
    ///
    /// # Errors
    /// The map is gone or has another layout, or the process lacks `CAP_SYS_ADMIN`.
    pub fn open(id: u32) -> Result<Self> {
        Self::of(MapData::from_id(id)?).context("opening the BPF map NAMED")
    }

    /// The kernel's id of the map.
    pub const fn id(&self) -> u32 {
        self.id
    }

    /// Records that a container has got an address for a name in lower case.
    ///
    /// # Errors
    /// The map is full.
    pub fn add(&self, container: u32, name: &str, address: IpAddr, ttl: u32, opens: bool) -> Result<()> {
        let key = key(container, address);
        let mut state = self.state.lock();
        let mut entry =
            NamedEntry { names: [name.to_owned()].into(), opens, tenure: Tenure::after_use(now(), ttl) };
        match state.get(&key) {
            Some(earlier) => {
                entry.names = [entry.names, earlier.names].concat().into();
                entry.tenure = entry.tenure.max(earlier.tenure);
            }
            None => state.make_room(container),
        }
        state.put(&key, &entry)
    }

    /// Records that a container has connected to an address, if that has a name.
    pub fn note_use(&self, container: u32, address: IpAddr) {
        let key = key(container, address);
        let mut state = self.state.lock();
        if let Some(entry) = state.get(&key) {
            let tenure = entry.tenure.max(Tenure::after_use(now(), 0));
            // A full map refuses this on some kernels. The entry then stays as it is.
            drop(state.put(&key, &NamedEntry { tenure, ..entry }));
        }
    }

    /// The names under which a container knows an address.
    pub fn names(&self, container: u32, address: IpAddr) -> Option<NamedEntry> {
        self.state.lock().get(&key(container, address))
    }

    /// Reads all entries. This blocks.
    pub fn observe(&self) -> NamedTable {
        let mut table = NamedTable::new();
        for (key, named) in self.state.lock().trie.iter().flatten() {
            let NamedKey { container, address } = key.data();
            table.entry(container).or_default().insert(address.into(), decode(&named));
        }
        table
    }

    /// Changes what differs between the tables. Returns false if it has left an entry alone, because that has changed since it was
    /// observed. This blocks.
    ///
    /// # Errors
    /// The map is full.
    pub fn change(&self, observed: &NamedTable, desired: &NamedTable) -> Result<bool> {
        // Removals come first, and make room.
        let removed = keys(observed)
            .filter(|(container, address)| desired.get(container).is_none_or(|it| !it.contains_key(address)));
        let mut is_complete = true;
        for (container, address) in removed.chain(keys(desired)) {
            let [before, after] = [observed, desired].map(|table| table.get(&container)?.get(&address));
            if before != after {
                is_complete &= self.state.lock().swap(&key(container, address), before, after)?;
            }
        }
        Ok(is_complete)
    }

    /// Adds all entries of another such map.
    pub(super) fn copy_from(&self, former: &Self) -> Result<()> {
        let trie = &mut self.state.lock().trie;
        for (key, named) in former.state.lock().trie.iter().flatten() {
            if trie.get(&key, 0).is_err() {
                trie.insert(&key, named, 0)?;
            }
        }
        Ok(())
    }
}

impl State {
    fn get(&self, key: &Key<NamedKey>) -> Option<NamedEntry> {
        self.trie.get(key, 0).ok().as_ref().map(decode)
    }

    fn put(&mut self, key: &Key<NamedKey>, entry: &NamedEntry) -> Result<()> {
        self.trie.insert(key, encode(entry), 0).context("writing to the BPF map NAMED")
    }

    /// Returns false, and changes nothing, unless the entry is still `before`.
    fn swap(
        &mut self,
        key: &Key<NamedKey>,
        before: Option<&NamedEntry>,
        after: Option<&NamedEntry>,
    ) -> Result<bool> {
        if self.get(key).as_ref() != before {
            return Ok(false);
        }
        match after {
            Some(entry) => self.put(key, entry)?,
            // The other process may have been faster.
            None => drop(self.trie.remove(key)),
        }
        Ok(true)
    }

    /// Counts a new address. A container may get many between two upkeeps, and the standby does no upkeep at all.
    fn make_room(&mut self, container: u32) {
        let added = self.added.entry(container).or_default();
        *added += 1;
        if *added < SURPLUS && self.added.len() <= GUARDS_SIZE as usize {
            return;
        }
        let mut containers = BTreeMap::<u32, Vec<_>>::new();
        for (key, named) in self.trie.iter().flatten() {
            containers.entry(key.data().container).or_default().push((named.expires, key));
        }
        for mut entries in containers.into_values() {
            entries.sort_by_key(|(expires, _)| std::cmp::Reverse(*expires));
            entries.iter().skip(MAX_NAMED).for_each(|(_, key)| drop(self.trie.remove(key)));
        }
        self.added.clear();
    }
}

fn key(container: u32, address: IpAddr) -> Key<NamedKey> {
    Key::new(8 * size_of::<NamedKey>() as u32, NamedKey { container, address: address.encode() })
}

fn keys(table: &NamedTable) -> impl Iterator<Item = (u32, IpAddr)> {
    table.iter().flat_map(|(container, addresses)| addresses.keys().map(|address| (*container, *address)))
}

fn encode(entry: &NamedEntry) -> Named {
    let expires = match entry.tenure {
        Tenure::Until(time) => time,
        Tenure::Resolved => RESOLVED,
        Tenure::Used(time) => USED + time,
    };
    let list = NameList::of(entry.names.iter().map(String::as_str), (MAX_NAME_IDS, MAX_NAMES_LENGTH));
    let mut named = Named { expires, ids: [0; _], names: [0; _] };
    named.ids.iter_mut().zip(list.ids).filter(|_| entry.opens).for_each(|(slot, id)| *slot = id);
    named.names.iter_mut().zip(list.text.bytes()).for_each(|(slot, byte)| *slot = byte);
    named
}

fn decode(named: &Named) -> NamedEntry {
    let tenure = match named.expires {
        ..RESOLVED => Tenure::Until(named.expires),
        RESOLVED..USED => Tenure::Resolved,
        USED.. => Tenure::Used(named.expires - USED),
    };
    let text = str::from_utf8(&named.names).unwrap_or_default().trim_end_matches('\0');
    NamedEntry { names: text.split(' ').map(str::to_owned).collect(), opens: named.ids[0] != 0, tenure }
}

fn now() -> u32 {
    clock::since_boot().as_secs() as u32
}
