//! Reads the data that BPF programs write all the time: flows and counters. This runs in parallel to the reconciler,
//! because it takes too long for the event loop.

mod attempts;
mod direct_routes;
mod policers;
mod sweep;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use aya::Ebpf;
use aya::maps::{Array, Map, MapData};
use overlay_abi::DropReason;
use overlay_abi::attempts::map::{ANSWERS, ATTEMPTS, ENDPOINT_DROPS};
use overlay_abi::bans::map::BAN_DROPS;
use overlay_abi::cache::map::SCRATCH;
use overlay_abi::direct_routing::map::DIRECT_ROUTES;
use overlay_abi::flow_table::FlowTable;
use overlay_abi::map::{
    BACKENDS, COUNTERS, ENDPOINTS, FLOW_ENTRIES, FLOW_SHARES, FLOW_TABLE, SERVICE_DROPS, SERVICES,
};
use overlay_abi::notes::{Count, NOTES};
use overlay_abi::policies::map::{GUARDS, LIMITS};
use overlay_abi::services::{Counter, Flow, FlowKey, scope};
use overlay_api::model::ServiceId;
use overlay_api::{Counts, FlowState};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::{Backend, BackendIndex, FlowCount, FlowEntry, FlowUser, is_live};
use overlay_core::datapath::reconcile::tables::{BackendEntry, ServiceEntry};
use overlay_core::datapath::traffic::Traffic;
use overlay_core::services::lb::{BackendSlot, ServiceSlot};
use parking_lot::Mutex;

pub use self::usage::{CacheLookups, MapUsage, Shortages};
use super::encode::{Encode, decode_flow, decode_slot, liveness};
use super::mmap::Elements;
use super::notes::Notes;
use super::{flow_table, tables};
use crate::clock;

/// Reads flows and counters, and deletes flows. Its methods block, for up to a second.
pub struct Observer {
    maps: Mutex<Arc<Maps>>,
    /// The flows that sweeps have ended.
    swept: AtomicU64,
    /// The flows that were deleted on request.
    flushed: AtomicU64,
}

struct Maps {
    flows: MapData,
    flow_table: Map,
    notes: Notes,
    waiting_room: MapData,
    flow_shares: MapData,
    endpoints: MapData,
    guards: MapData,
    limits: MapData,
    services: MapData,
    backends: Map,
    counters: Map,
    service_drops: Map,
    ban_drops: Map,
    attempts: Elements<overlay_abi::attempts::Attempt>,
    answers: MapData,
    endpoint_drops: MapData,
    direct_routes: MapData,
    scratch: MapData,
    hash_maps: Vec<MapData>,
}

impl Maps {
    fn of(ebpf: &Ebpf) -> Result<Self> {
        let data = |name| tables::duplicate(ebpf, name);
        Ok(Self {
            flows: data(FLOW_ENTRIES)?,
            flow_table: Map::Array(data(FLOW_TABLE)?),
            notes: Notes::of(ebpf)?,
            waiting_room: data(NOTES)?,
            flow_shares: data(FLOW_SHARES)?,
            endpoints: data(ENDPOINTS)?,
            guards: data(GUARDS)?,
            limits: data(LIMITS)?,
            services: data(SERVICES)?,
            backends: Map::Array(data(BACKENDS)?),
            counters: Map::PerCpuArray(data(COUNTERS)?),
            service_drops: Map::PerCpuHashMap(data(SERVICE_DROPS)?),
            ban_drops: Map::PerCpuHashMap(data(BAN_DROPS)?),
            attempts: Elements::open(&data(ATTEMPTS)?)?,
            answers: data(ANSWERS)?,
            endpoint_drops: data(ENDPOINT_DROPS)?,
            direct_routes: data(DIRECT_ROUTES)?,
            scratch: data(SCRATCH)?,
            hash_maps: usage::hash_maps(ebpf)?,
        })
    }
}

impl Observer {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        Ok(Self { maps: Mutex::new(Arc::new(Maps::of(ebpf)?)), swept: 0.into(), flushed: 0.into() })
    }

    /// Reads the maps of this object from now on.
    pub(super) fn follow(&self, ebpf: &Ebpf) -> Result<()> {
        *self.maps.lock() = Arc::new(Maps::of(ebpf)?);
        Ok(())
    }

    fn maps(&self) -> Arc<Maps> {
        Arc::clone(&self.maps.lock())
    }

    /// Returns the size and state of the flow table. This does not block.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn flow_table(&self) -> Result<FlowTable> {
        Ok(Array::try_from(&self.maps().flow_table)?.get(&0, 0)?)
    }

    /// Reads the backends to which flows can refer.
    ///
    /// # Errors
    /// A map cannot be read, or holds a value that no agent of this version writes.
    pub fn backends(&self) -> Result<BackendIndex> {
        Ok(BackendIndex::new(&self.service_ids()?, &self.backend_entries()?))
    }

    /// Returns the traffic that clients sent through this node, for each service and backend, and the dropped packets
    /// of each service. Counting starts when a service or backend gets its slot in the tables.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn traffic(&self) -> Result<Traffic> {
        let services = self.service_ids()?;
        let backends = self.backend_entries()?;
        let mut traffic = Traffic::default();
        let counters = self.counters(backends.keys().copied())?;
        for (slot, counter) in counters.into_iter().filter(|(_, counter)| *counter != Counter::default()) {
            let entry = &backends[&slot];
            let Some(service) = services.get(&entry.service) else { continue };
            let backend = Backend { service: *service, endpoint: entry.endpoint };
            let Counter { flows, packets, bytes } = counter;
            *traffic.backends.entry(backend).or_default() += Counts { flows, packets, bytes };
        }
        for ((slot, reason), packets) in self.service_drops()? {
            if let Some(service) = services.get(&slot) {
                traffic.drops.insert((*service, reason.name().to_owned()), packets);
            }
        }
        for (key, packets) in tables::ban_drops(&self.maps().ban_drops)? {
            if let Some(service) = services.get(&decode_slot(key.service)?) {
                traffic.banned.insert((*service, key.ban), packets);
            }
        }
        Ok(traffic)
    }

    /// Returns the traffic that clients sent to these backends through this node, summed over all CPUs, since each
    /// backend got its slot.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn counters(
        &self,
        slots: impl IntoIterator<Item = BackendSlot>,
    ) -> Result<BTreeMap<BackendSlot, Counter>> {
        tables::counters(&self.maps().counters, slots)
    }

    /// Returns the number of packets that this node dropped, by service and reason, summed over all CPUs, since each
    /// service got its slot. [`super::DataPath::drops`] includes these packets.
    ///
    /// # Errors
    /// The map cannot be read, or holds a value that no program of this version writes.
    pub fn service_drops(&self) -> Result<BTreeMap<(ServiceSlot, DropReason), u64>> {
        tables::service_drops(&self.maps().service_drops)
    }

    fn service_ids(&self) -> Result<BTreeMap<ServiceSlot, ServiceId>> {
        tables::elements(&self.maps().services, SERVICES, tables::is_present, decode_slot, |raw| {
            Ok(ServiceEntry::decode(raw)?.service)
        })
    }

    fn backend_entries(&self) -> Result<BTreeMap<BackendSlot, BackendEntry>> {
        tables::elements(
            tables::data(&self.maps().backends)?,
            BACKENDS,
            tables::is_backend,
            decode_slot,
            BackendEntry::decode,
        )
    }

    /// Returns how many flows were evicted while they were in use, by their users, since the table was created.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn evicted_flows(&self) -> Result<BTreeMap<FlowUser, u64>> {
        flow_table::evicted(&self.maps().flow_shares, &self.maps().endpoints)
    }

    /// Returns how many new flows have found no slot in the table, and had to wait.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn refused_flows(&self) -> Result<u64> {
        self.maps().notes.read(Count::FlowsRefused)
    }

    /// Counts the flows, also those of policies.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn count_flows(&self, idle: &FlowTimeouts, backends: &BackendIndex) -> Result<FlowCount> {
        let mut count = FlowCount::default();
        let now = clock::since_boot();
        flow_table::for_each_entry(&self.maps().flows, |entry| {
            let (key, flow) = entry.read();
            if key.scope == scope::GUARDED {
                liveness(&key, &flow, now).map(|(state, idle_for)| _ = count.add_plain(state, idle_for, idle))
            } else {
                decode_flow(&key, &flow, now).map(|flow| count.add(&flow, idle, backends))
            }
        })?;
        Ok(count)
    }

    /// Calls `visit` for every flow of a service, also for expired ones.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn for_each_flow(&self, mut visit: impl FnMut(FlowEntry)) -> Result<()> {
        self.for_each_entry(|_, flow| visit(flow))
    }

    /// Calls `visit` for every flow of a service that the programs still follow.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn for_each_valid_flow(&self, idle: &FlowTimeouts, mut visit: impl FnMut(FlowEntry)) -> Result<()> {
        self.for_each_entry(|entry, flow| {
            let lingers = entry.stamp.lingers(entry.read().0.scope);
            if is_live(if lingers { FlowState::Established } else { flow.state }, flow.idle, idle) {
                visit(flow);
            }
        })
    }

    /// Deletes the flows for which `is_selected` returns true, and returns their number. The next packet of a deleted
    /// flow starts a new flow.
    ///
    /// # Errors
    /// As for [`Observer::backends`]. Some flows may be deleted already.
    pub fn delete_flows(&self, mut is_selected: impl FnMut(&FlowEntry) -> bool) -> Result<usize> {
        let mut deleted = 0;
        self.for_each_entry(|entry, flow| deleted += usize::from(is_selected(&flow) && entry.delete()))?;
        self.flushed.fetch_add(deleted as u64, Ordering::Relaxed);
        Ok(deleted)
    }

    /// Calls `visit` for every flow of a policy, also for expired ones.
    pub(super) fn for_each_guarded_flow(
        &self,
        mut visit: impl FnMut(&FlowKey, &Flow) -> Result<()>,
    ) -> Result<()> {
        flow_table::for_each_entry(&self.maps().flows, |entry| {
            let (key, flow) = entry.read();
            if key.scope == scope::GUARDED { visit(&key, &flow) } else { Ok(()) }
        })
    }

    fn for_each_entry(&self, mut visit: impl FnMut(&flow_table::Entry<'_>, FlowEntry)) -> Result<()> {
        let now = clock::since_boot();
        let mut decode = |entry: flow_table::Entry<'_>| {
            let (key, flow) = entry.read();
            if key.scope == scope::GUARDED {
                return Ok(());
            }
            decode_flow(&key, &flow, now).map(|flow| visit(&entry, flow))
        };
        flow_table::for_each_waiting(&self.maps().waiting_room, &mut decode)?;
        flow_table::for_each_entry(&self.maps().flows, decode)
    }
}
