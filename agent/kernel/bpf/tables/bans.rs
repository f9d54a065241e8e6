//! The maps of bans.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Map, PerCpuHashMap};
use ipnet::IpNet;
use overlay_abi::bans::map::{BAN_DROPS, BANS};
use overlay_abi::bans::{self as abi, BAN_BITS, BanDropKey, kind};
use overlay_abi::notes::Count;
use overlay_core::bans::{BanEntry, BanKey, BanTable, Step};

use super::policies::{MAPPED_BITS, trie};
use super::{map, unless_missing};
use crate::bpf::DataPath;
use crate::bpf::encode::Encode as _;
use crate::bpf::notes::Notes;
use crate::clock;

impl DataPath {
    /// Reads the entries of single bans, and those of lists.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn observe_bans(&self) -> Result<[BanTable; 2]> {
        let mut tables = [Vec::new(), Vec::new()];
        for entry in LpmTrie::<_, abi::BanKey, abi::Ban>::try_from(map(&self.ebpf, BANS)?)?.iter() {
            let (key, abi::Ban { id, until }) =
                entry.with_context(|| format!("reading the BPF map {BANS}"))?;
            let abi::BanKey { service, kind, client } = key.data();
            let length =
                key.prefix_len().checked_sub(bits_before(client.is_v4())).context("a prefix is too short")?;
            let prefix = IpNet::new(IpAddr::from(client), length.try_into()?)?;
            tables[usize::from(kind & kind::LIST != 0)]
                .push((BanKey { service, prefix }, BanEntry { id, until }));
        }
        Ok(tables.map(BanTable::from_entries))
    }

    /// Takes steps on the entries of single bans or of lists. Clients that the programs know may see them only after
    /// [`DataPath::enforce_bans`].
    ///
    /// # Errors
    /// The kernel refuses, for example because it has no memory.
    pub fn write_bans<'a>(&mut self, steps: impl Iterator<Item = (bool, &'a Step)>) -> Result<()> {
        let mut change = self.ebpf.change();
        let mut entries = trie::<abi::BanKey, abi::Ban>(&mut change, BANS)?;
        for (is_list, step) in steps {
            let written = match *step {
                Step::Put(key, BanEntry { id, until }) => {
                    entries.insert(&encode(key, is_list), abi::Ban { id, until }, 0)
                }
                Step::Delete(key) => unless_missing(entries.remove(&encode(key, is_list))),
            };
            written.with_context(|| format!("writing to the BPF map {BANS}"))?;
        }
        Ok(())
    }

    /// Has all clients judged again, or none any more if there is no ban. Forgets the counters of the bans that do not `exist`.
    ///
    /// # Errors
    /// A map cannot be written.
    pub fn enforce_bans(&mut self, has_any: bool, exists: impl Fn(u32) -> bool) -> Result<()> {
        let mut change = self.ebpf.change();
        void_verdicts(&mut Notes::of(&change)?, has_any)?;
        let counters = change.map_mut(BAN_DROPS).context("the BPF object has no map BAN_DROPS")?;
        let mut counters: PerCpuHashMap<_, BanDropKey, u64> = PerCpuHashMap::try_from(counters)?;
        let ended: Vec<_> = counters.keys().flatten().filter(|key| !exists(key.ban)).collect();
        Ok(ended.iter().try_for_each(|key| unless_missing(counters.remove(key)))?)
    }
}

/// Has all clients judged again. The programs remember a verdict by the slot of its service.
pub(in crate::bpf) fn forget_verdicts(ebpf: &Ebpf) -> Result<()> {
    let mut notes = Notes::of(ebpf)?;
    if notes.read(Count::BanSalt)? == 0 { Ok(()) } else { void_verdicts(&mut notes, true) }
}

fn void_verdicts(notes: &mut Notes, has_bans: bool) -> Result<()> {
    notes.write(Count::BanSalt, if has_bans { rand::random::<u64>() | 1 } else { 0 })?;
    // A program has read its clock before it judges a packet, and that clock only lags.
    notes.write(Count::BansHoldSince, clock::since_boot().as_nanos() as u64)
}

/// The packets that each ban has dropped for each service, summed over all CPUs.
pub(in crate::bpf) fn ban_drops(map: &Map) -> Result<Vec<(BanDropKey, u64)>> {
    let map: PerCpuHashMap<_, BanDropKey, u64> = PerCpuHashMap::try_from(map)?;
    // The reconciler may remove an entry meanwhile.
    Ok(map.iter().flatten().map(|(key, counts)| (key, counts.iter().sum())).collect())
}

const fn bits_before(is_v4: bool) -> u32 {
    BAN_BITS + if is_v4 { MAPPED_BITS } else { 0 }
}

fn encode(BanKey { service, prefix }: BanKey, is_list: bool) -> Key<abi::BanKey> {
    let is_v4 = prefix.addr().is_ipv4();
    let kind = if is_list { kind::LIST } else { 0 } | if is_v4 { kind::V4 } else { 0 };
    Key::new(
        bits_before(is_v4) + u32::from(prefix.prefix_len()),
        abi::BanKey { service, kind, client: prefix.addr().encode() },
    )
}
