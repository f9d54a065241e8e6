//! The agent's side of the [flow table](overlay_abi::flow_table): it prepares the table, reads and deletes flows, and reads who has
//! lost some. Only programs store flows.

use std::collections::BTreeMap;
use std::mem::offset_of;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData, MapInfo};
use overlay_abi::LocalEndpoint;
use overlay_abi::flow_table::{FlowShare, FlowSlot, FlowTable, Stamp, flows_in};
use overlay_abi::map::{FLOW_ENTRIES, FLOW_SHARES, FLOW_TABLE};
use overlay_abi::notes::{FIRST_WAITING_ROW, NOTES, WAITING_ROWS};
use overlay_abi::services::{Flow, FlowKey, share};
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::flows::FlowUser;

use super::encode::Encode as _;
use super::{batch, mmap, pod};

/// How often an entry is read again while a program writes it.
const MAX_READS: usize = 1000;

/// Returns how many flows the table that is pinned in `maps` has room for, if there is one.
pub(super) fn pinned_size(maps: &Path) -> Option<u32> {
    Some(flows_in(MapInfo::from_pin(maps.join(FLOW_ENTRIES)).ok()?.max_entries()))
}

/// Lets the programs store new flows in the table that is pinned in `maps`, or keeps them from it. A new table gets its secret first.
pub(super) fn admit_new_flows(maps: &Path, admit: bool) -> Result<()> {
    let table = MapData::from_pin(maps.join(FLOW_TABLE))?;
    if mmap::holds(&table, offset_of!(FlowTable, buckets), &[0; 4])? {
        let flows = pinned_size(maps).with_context(|| format!("opening the BPF map {FLOW_ENTRIES}"))?;
        Array::try_from(Map::Array(MapData::from_pin(maps.join(FLOW_TABLE))?))?.set(
            0,
            FlowTable::new(flows, rand::random()),
            0,
        )?;
    }
    mmap::write(&table, offset_of!(FlowTable, admits), &u64::from(admit).to_ne_bytes())
}

/// A whole copy of a slot that has a flow. The flow may have expired.
pub(super) struct Entry<'a> {
    bytes: &'a [u8],
    pub(super) stamp: Stamp,
    present_stamp: &'a AtomicU64,
}

impl Entry<'_> {
    /// The key and the flow, in this build's layout.
    pub(super) fn read(&self) -> (FlowKey, Flow) {
        self.read_with(pod::read, pod::read)
    }

    /// The key and the flow, as these functions read them from the layout of any build.
    pub(super) fn read_with(
        &self,
        key: impl Fn(&[u8]) -> FlowKey,
        flow: impl Fn(&[u8]) -> Flow,
    ) -> (FlowKey, Flow) {
        let mut flow = flow(&self.bytes[offset_of!(FlowSlot, flow)..]);
        self.stamp.apply(&mut flow);
        (key(&self.bytes[offset_of!(FlowSlot, key)..]), flow)
    }

    /// Gives the flow another stamp. False if it has changed since it was read, if only in its time.
    pub(super) fn replace(&self, Stamp(new): Stamp) -> bool {
        self.present_stamp.compare_exchange(self.stamp.0, new, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Deletes the flow. False if another deletion or an eviction came first.
    pub(super) fn delete(&self) -> bool {
        let deleted = |present| {
            let present = Stamp(present);
            (present.has_flow() && self.stamp.is_unchanged_in(present)).then_some(present.without_flow().0)
        };
        self.present_stamp.try_update(Ordering::SeqCst, Ordering::SeqCst, deleted).is_ok()
    }
}

/// Calls `visit` for each flow in the map FLOW_ENTRIES. Flows that are stored or deleted meanwhile may be missed.
pub(super) fn for_each_entry(entries: &MapData, visit: impl FnMut(Entry<'_>) -> Result<()>) -> Result<()> {
    for_each_entry_where(entries, |_| true, visit)
}

/// Calls `visit` for each flow whose stamp `is_wanted`. The others cost little.
pub(super) fn for_each_entry_where(
    entries: &MapData,
    is_wanted: impl Fn(Stamp) -> bool,
    visit: impl FnMut(Entry<'_>) -> Result<()>,
) -> Result<()> {
    for_each_slot(entries, 0..u32::MAX, is_wanted, visit)
        .with_context(|| format!("reading the BPF map {FLOW_ENTRIES}"))
}

/// Calls `visit` for each flow in the waiting room.
pub(super) fn for_each_waiting(notes: &MapData, visit: impl FnMut(Entry<'_>) -> Result<()>) -> Result<()> {
    for_each_slot(notes, FIRST_WAITING_ROW..FIRST_WAITING_ROW + WAITING_ROWS, |_| true, visit)
        .with_context(|| format!("reading the BPF map {NOTES}"))
}

fn for_each_slot(
    array: &MapData,
    range: Range<u32>,
    is_wanted: impl Fn(Stamp) -> bool,
    mut visit: impl FnMut(Entry<'_>) -> Result<()>,
) -> Result<()> {
    let mut bytes = Vec::new();
    mmap::for_each_element(array, range, |words| match copy_whole(words, &is_wanted, &mut bytes) {
        Some(stamp) => visit(Entry { bytes: &bytes, stamp, present_stamp: &words[0] }),
        None => Ok(()),
    })
}

/// Copies a slot, and returns its stamp. `None` if it has no flow that is wanted.
fn copy_whole(slot: &[AtomicU64], is_wanted: impl Fn(Stamp) -> bool, bytes: &mut Vec<u8>) -> Option<Stamp> {
    for _ in 0..MAX_READS {
        let stamp = Stamp(slot[0].load(Ordering::Acquire));
        if !(stamp.is_busy() || stamp.has_flow() && is_wanted(stamp)) {
            break;
        }
        bytes.resize(size_of_val(slot), 0);
        for (to, word) in bytes.chunks_mut(8).zip(slot) {
            to.copy_from_slice(&word.load(Ordering::Relaxed).to_ne_bytes());
        }
        fence(Ordering::Acquire);
        if stamp.is_unchanged_in(Stamp(slot[0].load(Ordering::Relaxed))) {
            return Some(stamp);
        }
    }
    None
}

/// Returns how many flows were evicted while they were in use, by their users.
pub(super) fn evicted(shares: &MapData, endpoints: &MapData) -> Result<BTreeMap<FlowUser, u64>> {
    let shares: BTreeMap<u32, FlowShare> =
        mmap::read(shares).with_context(|| format!("reading the BPF map {FLOW_SHARES}"))?;
    let evicted = |index: u32| shares.get(&index).map_or(0, |share| share.evicted);
    let mut by_user = BTreeMap::from([
        (FlowUser::Anybody, evicted(share::ANYBODY)),
        (FlowUser::Clients, evicted(share::CLIENTS)),
    ]);
    batch::for_each_entry(endpoints, |ifindex: &u32, endpoint: &LocalEndpoint| {
        let user = FlowUser::Endpoint(Vni::decode(&endpoint.vni)?, MacAddr::decode(&endpoint.mac)?);
        by_user.insert(user, evicted(share::of_endpoint(*ifindex)));
        Ok(())
    })?;
    by_user.retain(|_, flows| *flows > 0);
    Ok(by_user)
}
