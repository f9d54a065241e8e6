//! Reads and writes the maps of services.

use anyhow::{Context as _, Result};
use aya::maps::{Array, LpmTrie, MapData};
use aya::{Ebpf, Pod};
use overlay_abi::map::{
    BACKENDS, BOUND_PORTS, CLIENTS, HOST_ADDRESSES, LOCAL_BACKENDS, MAGLEV, NODE, PORTS, SERVICES, VIPS,
};
use overlay_abi::services::{
    self as abi, Backend, BoundPortKey, Port, Service, Vip, node_flag, port_index, service_flag,
};
use overlay_abi::{Node, VtepKey};
use overlay_api::model::Protocol;
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, Lookups, PortKey, ServiceAction, ServiceTables,
};
use overlay_core::services::lb::{BackendSlot, Region, Slot};

use super::super::encode::{Encode, decode_slot};
use super::super::mmap;
use super::{counters, data, delete, entries, map, put};

pub(in crate::bpf) fn observe(ebpf: &Ebpf) -> Result<ServiceTables> {
    let node: Array<_, Node> = Array::try_from(map(ebpf, NODE)?)?;
    let addresses = entries(
        ebpf,
        HOST_ADDRESSES,
        |key: &VtepKey| Encode::decode(&key.address),
        |vpn: &u32| Ok(AddressEntry { vpn: (*vpn != 0).then_some(*vpn) }),
    )?;
    let mut ports =
        elements(data(map(ebpf, PORTS)?)?, PORTS, |port: &Port| port.service != 0, port_of, Encode::decode)?;
    ports.extend(entries(
        ebpf,
        BOUND_PORTS,
        |key: &BoundPortKey| {
            Ok(PortKey { address: Some(Encode::decode(&key.address)?), ..port_of(key.port)? })
        },
        Encode::decode,
    )?);
    let clients: LpmTrie<_, abi::ClientKey, u32> = LpmTrie::try_from(map(ebpf, CLIENTS)?)?;
    let clients = clients.keys().map(|key| Encode::decode(&key?)).collect::<Result<_>>();
    Ok(ServiceTables {
        ports,
        clients: clients.context("reading the BPF map CLIENTS")?,
        vips: entries(ebpf, VIPS, Encode::decode, Encode::decode)?,
        services: elements(data(map(ebpf, SERVICES)?)?, SERVICES, is_present, decode_slot, Encode::decode)?,
        backends: elements(data(map(ebpf, BACKENDS)?)?, BACKENDS, is_backend, decode_slot, Encode::decode)?,
        local_backends: entries(ebpf, LOCAL_BACKENDS, Encode::decode, |slot: &u32| decode_slot(*slot))?,
        addresses,
        lookups: Lookups::decode(&node.get(&0, 0)?.flags)?,
    })
}

/// `flows_follow` says that flows are still to be carried over from former maps.
pub(in crate::bpf) fn apply(ebpf: &mut Ebpf, action: &ServiceAction, flows_follow: bool) -> Result<()> {
    match action {
        ServiceAction::PutBackend(slot, backend) => put_backend(ebpf, slot.get(), &backend.encode()),
        ServiceAction::DeleteBackend(slot) => set(ebpf, BACKENDS, slot.get(), Backend::default()),
        ServiceAction::WriteTable(region, slots) => write_table(ebpf, *region, slots),
        ServiceAction::PutService(slot, service) => {
            put_service(ebpf, slot.get(), &service.encode(), flows_follow)
        }
        ServiceAction::DeleteService(slot) => set(ebpf, SERVICES, slot.get(), Service::default()),
        ServiceAction::PutVip(vni, address, vip) => put(ebpf, VIPS, (*vni, *address).encode(), vip.encode()),
        ServiceAction::DeleteVip(vni, address) => delete::<_, Vip>(ebpf, VIPS, (*vni, *address).encode()),
        ServiceAction::PutPort(key, entry) => match bound_port(key) {
            Some(bound) => put(ebpf, BOUND_PORTS, bound, entry.encode()),
            None => set(ebpf, PORTS, port_map_index(key), entry.encode()),
        },
        ServiceAction::DeletePort(key) => match bound_port(key) {
            Some(bound) => delete::<_, Port>(ebpf, BOUND_PORTS, bound),
            None => set(ebpf, PORTS, port_map_index(key), Port::default()),
        },
        ServiceAction::PutClients(service, subnet) => {
            let key = (*service, *subnet).encode();
            clients(ebpf)?.insert(&key, 1, 0).context("writing to the BPF map CLIENTS")
        }
        ServiceAction::DeleteClients(service, subnet) => {
            super::unless_missing(clients(ebpf)?.remove(&(*service, *subnet).encode()))
                .context("removing from the BPF map CLIENTS")
        }
        ServiceAction::PutLocalBackend(vni, mac, slot) => {
            put(ebpf, LOCAL_BACKENDS, (*vni, *mac).encode(), slot.get())
        }
        ServiceAction::DeleteLocalBackend(vni, mac) => {
            delete::<_, u32>(ebpf, LOCAL_BACKENDS, (*vni, *mac).encode())
        }
        ServiceAction::PutAddress(address, entry) => {
            put(ebpf, HOST_ADDRESSES, VtepKey { address: address.encode() }, entry.vpn.unwrap_or(0))
        }
        ServiceAction::DeleteAddress(address) => {
            delete::<_, u32>(ebpf, HOST_ADDRESSES, VtepKey { address: address.encode() })
        }
        ServiceAction::SetLookups(lookups) => super::change_node(ebpf, |node| {
            node.flags = node.flags & node_flag::TUNNEL | lookups.encode();
        }),
    }
}

/// Writes a backend's slot. If another backend had the slot before, its counters are reset first.
fn put_backend(ebpf: &mut Ebpf, slot: u32, backend: &Backend) -> Result<()> {
    if get::<Backend>(ebpf, BACKENDS, slot)?.generation != backend.generation {
        counters::reset_backend_counters(ebpf, slot)?;
    }
    set(ebpf, BACKENDS, slot, *backend)
}

/// Writes a service's slot. If another service had the slot before, its drop counters are reset first.
fn put_service(ebpf: &mut Ebpf, slot: u32, service: &Service, flows_follow: bool) -> Result<()> {
    let former: Service = get(ebpf, SERVICES, slot)?;
    let is_new = former.id != service.id;
    if is_new {
        counters::reset_service_drops(ebpf, slot)?;
    }
    let had_snat = if is_new { flows_follow } else { former.flags & service_flag::NEVER_SNAT == 0 };
    let never_snat =
        if had_snat || service.flags & service_flag::SNAT != 0 { 0 } else { service_flag::NEVER_SNAT };
    set(ebpf, SERVICES, slot, Service { flags: service.flags | never_snat, ..*service })
}

pub(in crate::bpf) const fn is_backend(backend: &Backend) -> bool {
    backend.generation != 0
}

pub(in crate::bpf) const fn is_present(service: &Service) -> bool {
    service.flags & service_flag::PRESENT != 0
}

fn clients(ebpf: &mut Ebpf) -> Result<LpmTrie<&mut MapData, abi::ClientKey, u32>> {
    Ok(LpmTrie::try_from(ebpf.map_mut(CLIENTS).context("the BPF object has no map CLIENTS")?)?)
}

const fn port_map_index(key: &PortKey) -> u32 {
    port_index(matches!(key.protocol, Protocol::Udp), key.port)
}

/// Returns the key of a port that is open on one address.
fn bound_port(key: &PortKey) -> Option<BoundPortKey> {
    key.address.map(|address| BoundPortKey { address: address.encode(), port: port_map_index(key) })
}

/// Returns the port with an index in the map of ports.
fn port_of(index: u32) -> Result<PortKey> {
    let port = (index & u32::from(u16::MAX)) as u16;
    let keys = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortKey { protocol, port, address: None });
    let key = keys.into_iter().find(|key| port_map_index(key) == index);
    key.context("a map holds a port without a protocol")
}

fn write_table(ebpf: &Ebpf, region: Region, slots: &[BackendSlot]) -> Result<()> {
    mmap::write(data(map(ebpf, MAGLEV)?)?, region.offset() as usize * SLOT_SIZE, &table_bytes(slots)?)
        .context("writing to the BPF map MAGLEV")
}

pub(in crate::bpf) fn holds_table(ebpf: &Ebpf, region: Region, slots: &[BackendSlot]) -> Result<bool> {
    mmap::holds(data(map(ebpf, MAGLEV)?)?, region.offset() as usize * SLOT_SIZE, &table_bytes(slots)?)
        .context("reading the BPF map MAGLEV")
}

fn table_bytes(slots: &[BackendSlot]) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(slots.len() * SLOT_SIZE);
    for slot in slots {
        bytes.extend(u16::try_from(slot.get())?.to_ne_bytes());
    }
    Ok(bytes)
}

/// The size of one slot of a Maglev table, in bytes.
const SLOT_SIZE: usize = size_of::<abi::MaglevElement>() / abi::SLOTS_PER_ELEMENT as usize;

fn get<V: Pod>(ebpf: &Ebpf, name: &str, index: u32) -> Result<V> {
    let array: Array<_, V> = Array::try_from(map(ebpf, name)?)?;
    array.get(&index, 0).with_context(|| format!("reading the BPF map {name}"))
}

fn set<V: Pod>(ebpf: &mut Ebpf, name: &str, index: u32, value: V) -> Result<()> {
    let map = ebpf.map_mut(name).with_context(|| format!("the BPF object has no map {name}"))?;
    Array::try_from(map)?.set(index, value, 0).with_context(|| format!("writing to the BPF map {name}"))
}

/// Reads and decodes the elements of an array for which `is_used` returns true. `key` converts their index.
pub(in crate::bpf) fn elements<I: Pod, K: Ord, V>(
    array: &MapData,
    name: &str,
    is_used: impl Fn(&I) -> bool,
    key: impl Fn(u32) -> Result<K>,
    value: impl Fn(&I) -> Result<V>,
) -> Result<std::collections::BTreeMap<K, V>> {
    let read = || -> Result<_> {
        let used = mmap::read(array)?.into_iter().filter(|(_, raw)| is_used(raw));
        used.map(|(index, raw)| Ok((key(index)?, value(&raw)?))).collect()
    };
    read().with_context(|| format!("reading the BPF map {name}"))
}
