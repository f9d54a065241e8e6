//! Copies what the programs remember from one set of former maps: flows, session affinity, the ports of fragments, names, and
//! egress clients.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapData;
use aya::{Ebpf, Pod};
use overlay_abi::floating::map::GUESTS;
use overlay_abi::flow_table::{FlowTable, Stamp, flows_in};
use overlay_abi::layout::Described;
use overlay_abi::map::{AFFINITY, BACKENDS, FLOW_ENTRIES, FRAGMENTS, LAYOUT};
use overlay_abi::policies::map::NAMED;
use overlay_abi::services::{
    Affinity, AffinityKey, Backend, Flow, FlowKey, FragmentKey, FragmentPorts, state,
};
use overlay_api::FlowState;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::is_live;
use tracing::{info, warn};

use super::layout::Layout;
use super::{find_flow, store_flow};
use crate::bpf::encode::liveness;
use crate::bpf::{NamedAddresses, batch, flow_table, mmap, pod, tables};
use crate::clock;

/// A flow that is otherwise unchanged is copied again if its latest packet is so many nanoseconds later.
const SEEN_TOLERANCE: u64 = 5_000_000_000;

/// The number of flows in the agent's memory at once, if the present table has room for all.
const BATCH: usize = 1 << 14;

/// Pinned maps of another version or size.
pub(super) struct FormerMaps {
    folder: PathBuf,
    layout: Layout,
    /// The present backends with their slots, by their former slots and generations.
    backends: HashMap<(u32, u32), (u32, Backend)>,
    /// The digests of the flows that were copied, with the time of their latest packet then.
    copied: HashMap<u64, u64>,
}

impl FormerMaps {
    pub(super) fn open(folder: PathBuf) -> Result<Self> {
        let layout = Layout::read(MapData::from_pin(folder.join(LAYOUT))?)?;
        let layout = layout.context("the maps do not describe their layout")?;
        Ok(Self { folder, layout, backends: HashMap::new(), copied: HashMap::new() })
    }

    /// Lets the former programs store new flows, or keeps them from it.
    pub(super) fn admit_new_flows(&self, admit: bool) -> Result<()> {
        if self.layout.has_own::<FlowTable>() {
            flow_table::admit_new_flows(&self.folder, admit)
        } else {
            Ok(())
        }
    }

    /// Finds the slots that the backends have in the present maps.
    pub(super) fn match_backends(&mut self, ebpf: &Ebpf) -> Result<()> {
        let identity = |backend: &Backend| (backend.endpoint, backend.generation);
        let present = mmap::read::<Backend>(tables::data(tables::map(ebpf, BACKENDS)?)?)?;
        let present: HashMap<_, _> = present
            .into_iter()
            .filter(|(_, backend)| tables::is_backend(backend))
            .map(|(slot, backend)| (identity(&backend), (slot, backend)))
            .collect();
        let read = self.layout.reader::<Backend>();
        let empty = vec![0; size_of::<Backend>()];
        self.backends.clear();
        batch::for_each_raw_entry(&self.map(BACKENDS)?, |slot, bytes| {
            if bytes != empty {
                let former = read(bytes);
                let key = (u32::from_ne_bytes(slot.try_into()?), former.generation);
                self.backends.extend(present.get(&identity(&former)).map(|present| (key, *present)));
            }
            Ok(())
        })
    }

    /// Copies the flows that are new or have changed since the last call.
    pub(super) fn copy_flows(&mut self, ebpf: &Ebpf, idle: &FlowTimeouts) -> Result<()> {
        let size = flows_in(tables::data(tables::map(ebpf, FLOW_ENTRIES)?)?.info()?.max_entries());
        let has_room = flow_table::pinned_size(&self.folder).is_some_and(|former| former <= size);
        let mut copied = std::mem::take(&mut self.copied);
        let (mut batch, mut flows, mut without_slot) = (Vec::new(), 0, 0);
        let result = self.for_each_live_flow(idle, |key, flow| {
            if copied.get(&digest(&key, &flow)).is_none_or(|seen| flow.seen > seen + SEEN_TOLERANCE) {
                batch.push((key, flow));
                flows += 1;
            }
            if has_room && batch.len() == BATCH {
                without_slot += store_batch(ebpf, &mut batch, &mut copied)?;
            }
            Ok(())
        });
        self.copied = copied;
        result?;
        without_slot += store_batch(ebpf, &mut batch, &mut self.copied)?;
        info!(flows, from = %self.folder.display(), "carried flows over");
        if without_slot > 0 {
            warn!(
                flows = without_slot,
                hint = "raise max_flows",
                "the flow table has no room for some flows"
            );
        }
        Ok(())
    }

    /// Calls `visit` with each flow that has not expired, as the present maps need it.
    fn for_each_live_flow(
        &self,
        idle: &FlowTimeouts,
        mut visit: impl FnMut(FlowKey, Flow) -> Result<()>,
    ) -> Result<()> {
        let now = clock::since_boot();
        self.for_each_flow(|key, mut flow| {
            flow.seen = Stamp::round(flow.seen);
            // If the backend is gone, no slot has the flow's generation, and the client gets its reset.
            if let Some((slot, backend)) = self.backends.get(&(flow.backend, flow.generation)) {
                flow.backend = *slot;
                flow.generation = backend.generation;
            }
            let lingers = Stamp(0).with(&flow).lingers(key.scope);
            let lives = liveness(&key, &flow, now).is_ok_and(|(state, idle_for)| {
                is_live(if lingers { FlowState::Established } else { state }, idle_for, idle)
            });
            if lives { visit(key, flow) } else { Ok(()) }
        })
    }

    pub(super) fn copy_affinity(&self, ebpf: &mut Ebpf) -> Result<()> {
        let mut present = tables::hash_map::<AffinityKey, Affinity>(ebpf, AFFINITY)?;
        self.for_each(AFFINITY, |client: AffinityKey, affinity: Affinity| {
            let Some(&(backend, Backend { service, generation, .. })) =
                self.backends.get(&(affinity.backend, affinity.generation))
            else {
                return Ok(());
            };
            let client = AffinityKey { service, ..client };
            if !present.get(&client, 0).is_ok_and(|own| own.seen >= affinity.seen) {
                present.insert(client, Affinity { backend, generation, ..affinity }, 0)?;
            }
            Ok(())
        })
    }

    pub(super) fn copy_fragments(&self, ebpf: &mut Ebpf) -> Result<()> {
        if !self.folder.join(FRAGMENTS).exists() {
            return Ok(());
        }
        let mut present = tables::hash_map(ebpf, FRAGMENTS)?;
        self.for_each(FRAGMENTS, |key: FragmentKey, ports: FragmentPorts| Ok(present.insert(key, ports, 0)?))
    }

    pub(super) fn copy_names(&self, ebpf: &Ebpf) -> Result<()> {
        if !self.folder.join(NAMED).exists() {
            return Ok(());
        }
        NamedAddresses::of(tables::duplicate(ebpf, NAMED)?)?.copy_from(&NamedAddresses::of(self.map(NAMED)?)?)
    }

    /// Without its entry, an egress client that only listens would get no more replies.
    pub(super) fn copy_egress_clients(&self, ebpf: &Ebpf) -> Result<()> {
        let (former, present) = (self.map(GUESTS)?, tables::data(tables::map(ebpf, GUESTS)?)?);
        ensure!(former.info()?.value_size() == present.info()?.value_size(), "{GUESTS} has another layout");
        batch::read_all(&former)?.write_to(present).with_context(|| format!("copying the BPF map {GUESTS}"))
    }

    fn for_each_flow(&self, mut visit: impl FnMut(FlowKey, Flow) -> Result<()>) -> Result<()> {
        let read_key = self.layout.reader();
        let read_flow = self.layout.reader();
        flow_table::for_each_entry(&self.map(FLOW_ENTRIES)?, |entry| {
            let (key, flow) = entry.read_with(&read_key, &read_flow);
            visit(key, flow)
        })
    }

    fn for_each<K: Described + Pod + Default, V: Described + Pod + Default>(
        &self,
        name: &str,
        mut visit: impl FnMut(K, V) -> Result<()>,
    ) -> Result<()> {
        let read_key = self.layout.reader();
        let read_value = self.layout.reader();
        batch::for_each_raw_entry(&self.map(name)?, |key, value| visit(read_key(key), read_value(value)))
            .with_context(|| format!("copying the BPF map {name}"))
    }

    fn map(&self, name: &str) -> Result<MapData> {
        let pin = self.folder.join(name);
        MapData::from_pin(&pin).with_context(|| format!("opening {}", pin.display()))
    }
}

/// Moves these flows to the present table, and returns how many it has not taken.
fn store_batch(
    ebpf: &Ebpf,
    batch: &mut Vec<(FlowKey, Flow)>,
    copied: &mut HashMap<u64, u64>,
) -> Result<usize> {
    // In a table that is too small, later flows take the slots of earlier ones.
    batch.sort_unstable_by_key(|(_, flow)| (state::is_living(flow.state), flow.seen));
    let mut without_slot = 0;
    for (key, flow) in batch.drain(..) {
        // What the present programs have made of the flow since then stays.
        let is_later = |own: Flow| own.seen >= flow.seen && !copied.contains_key(&digest(&key, &own));
        if !find_flow(ebpf, key)?.is_some_and(is_later) {
            without_slot += usize::from(!store_flow(ebpf, key, flow)?);
        }
        copied.insert(digest(&key, &flow), flow.seen);
    }
    Ok(without_slot)
}

/// A digest of a flow without the time of its latest packet.
fn digest(key: &FlowKey, flow: &Flow) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(pod::bytes(key));
    hasher.write(pod::bytes(&Flow { seen: 0, ..*flow }));
    hasher.finish()
}
