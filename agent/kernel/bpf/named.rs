//! The addresses that containers have got from DNS. The agent and its standby both write them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Map, MapData};
use overlay_abi::policies::{MAX_NAME_IDS, MAX_NAMES_LENGTH, NAME_LIFETIME, Named, NamedKey};
use overlay_core::policies::{MAX_NAMED, NameList};
use parking_lot::Mutex;

use super::encode::Encode as _;
use crate::clock;

/// The longest time to live that counts, in seconds.
const MAX_TTL: u32 = 86_400;
/// A container gets so many addresses more than it keeps, before its oldest go all at once.
const SURPLUS: usize = MAX_NAMED / 4;

/// A handle to the map NAMED.
pub struct NamedAddresses {
    id: u32,
    state: Mutex<State>,
}

struct State {
    trie: LpmTrie<MapData, NamedKey, Named>,
    /// How many addresses each container has got from this process since the last sweep.
    added: BTreeMap<u32, usize>,
}

/// The names of an address.
pub struct Names {
    /// The names, the latest first.
    pub names: Vec<String>,
    /// Whether a rule for one of them opens the address.
    pub opens: bool,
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
        let (key, state) = (key(container, address), &mut *self.state.lock());
        let earlier = state.trie.get(&key, 0).ok();
        let list = NameList::with(name, earlier.as_ref().map_or("", text), (MAX_NAME_IDS, MAX_NAMES_LENGTH));
        let expires = (seconds(clock::since_boot()) + ttl.clamp(NAME_LIFETIME, MAX_TTL))
            .max(earlier.map_or(0, |it| it.expires));
        let mut named = Named { expires, ids: [0; _], names: [0; _] };
        named.ids.iter_mut().zip(list.ids).filter(|_| opens).for_each(|(place, id)| *place = id);
        named.names.iter_mut().zip(list.text.bytes()).for_each(|(place, byte)| *place = byte);
        let added = state.added.entry(container).or_default();
        *added += usize::from(earlier.is_none());
        if *added >= SURPLUS {
            state.sweep(|_| true);
        }
        state.trie.insert(&key, named, 0).context("writing to the BPF map NAMED")
    }

    /// The names under which a container knows an address.
    pub fn names(&self, container: u32, address: IpAddr) -> Option<Names> {
        let named = self.state.lock().trie.get(&key(container, address), 0).ok()?;
        Some(Names { names: text(&named).split(' ').map(str::to_owned).collect(), opens: named.ids[0] != 0 })
    }

    /// Removes the addresses that have expired, and those of containers that are not kept. This blocks.
    pub fn sweep(&self, is_kept: impl Fn(u32) -> bool) {
        self.state.lock().sweep(is_kept);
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
    fn sweep(&mut self, is_kept: impl Fn(u32) -> bool) {
        let (now, mut containers) = (seconds(clock::since_boot()), BTreeMap::<u32, Vec<_>>::new());
        for (key, named) in self.trie.iter().flatten() {
            containers.entry(key.data().container).or_default().push((named.expires, key));
        }
        for (container, mut entries) in containers {
            entries.sort_by_key(|(expires, _)| std::cmp::Reverse(*expires));
            let kept = if is_kept(container) {
                entries.partition_point(|(expires, _)| *expires >= now).min(MAX_NAMED)
            } else {
                0
            };
            // The other process may have been faster.
            entries[kept..].iter().for_each(|(_, key)| drop(self.trie.remove(key)));
        }
        self.added.clear();
    }
}

fn key(container: u32, address: IpAddr) -> Key<NamedKey> {
    Key::new(8 * size_of::<NamedKey>() as u32, NamedKey { container, address: address.encode() })
}

fn text(named: &Named) -> &str {
    str::from_utf8(&named.names).unwrap_or_default().trim_end_matches('\0')
}

const fn seconds(time: Duration) -> u32 {
    time.as_secs() as u32
}
