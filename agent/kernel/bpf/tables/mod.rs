//! Reads and writes the maps.

mod counters;
mod services;

pub(super) use counters::{counters, counters_for_cpus, service_drops};
pub(super) use services::{
    apply as apply_service, elements, holds_table, is_backend, is_present, observe as observe_services,
};

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::AsFd as _;

use anyhow::{Context as _, Result};
use aya::maps::{Array, HashMap, Map, MapData, MapError};
use aya::{Ebpf, Pod};
use overlay_abi::map::{ENDPOINTS, FDB, NEIGHBOURS, NETWORKS, NODE, PEER_VPNS, TUNNEL, VTEPS};
use overlay_abi::services::node_flag;
use overlay_abi::{self as abi, Neighbour, VtepKey};
use overlay_core::datapath::reconcile::tables::{NodeEntry, TableAction, Tables, VtepEntry};

use super::batch;
use super::encode::{Encode, decode_tunnel, encode_tunnel};

/// Returns a map of the BPF object.
pub(super) fn map<'a>(ebpf: &'a Ebpf, name: &str) -> Result<&'a Map> {
    ebpf.map(name).with_context(|| format!("the BPF object has no map {name}"))
}

/// Returns the kernel's id of a map.
pub(super) fn id(map: &Map) -> Result<u32> {
    Ok(data(map)?.info()?.id())
}

pub(super) fn data(map: &Map) -> Result<&MapData> {
    match map {
        Map::Array(data)
        | Map::HashMap(data)
        | Map::LruHashMap(data)
        | Map::LpmTrie(data)
        | Map::RingBuf(data)
        | Map::PerCpuArray(data)
        | Map::PerCpuHashMap(data) => Ok(data),
        other => anyhow::bail!("the data path has no maps of this kind: {other:?}"),
    }
}

/// Opens a map of the BPF object a second time, so that another owner can read and write it.
pub(super) fn duplicate(ebpf: &Ebpf, name: &str) -> Result<MapData> {
    let fd = data(map(ebpf, name)?)?.fd().as_fd().try_clone_to_owned()?;
    MapData::from_fd(fd).with_context(|| format!("opening the BPF map {name} a second time"))
}

pub(super) fn observe(ebpf: &Ebpf) -> Result<Tables> {
    let node: Array<_, abi::Node> = Array::try_from(map(ebpf, NODE)?)?;
    let node = node.get(&0, 0)?;
    let tunnel = decode_tunnel(&node, &Array::try_from(map(ebpf, TUNNEL)?)?.get(&0, 0)?);
    Ok(Tables {
        node: if node.underlay_ifindex == 0 {
            None
        } else {
            Some(NodeEntry { tunnel, ..NodeEntry::decode(&node)? })
        },
        networks: entries(ebpf, NETWORKS, Encode::decode, Encode::decode)?,
        fdb: entries(ebpf, FDB, Encode::decode, Encode::decode)?,
        neighbours: entries(ebpf, NEIGHBOURS, Encode::decode, |value: &Neighbour| {
            Encode::decode(&value.mac)
        })?,
        vteps: vteps(ebpf)?,
        sources: entries(ebpf, ENDPOINTS, |key: &u32| Ok(*key), Encode::decode)?,
    })
}

fn vteps(ebpf: &Ebpf) -> Result<BTreeMap<IpAddr, VtepEntry>> {
    let address = |key: &VtepKey| IpAddr::decode(&key.address);
    let vpns = entries(ebpf, PEER_VPNS, address, |vpn: &u32| Ok(*vpn))?;
    let mut vteps = entries(ebpf, VTEPS, address, VtepEntry::decode)?;
    for (address, entry) in &mut vteps {
        entry.vpn = vpns.get(address).copied();
    }
    Ok(vteps)
}

pub(super) fn apply(ebpf: &mut Ebpf, action: &TableAction) -> Result<()> {
    match action {
        TableAction::PutNode(entry) => {
            let tunnel = ebpf.map_mut(TUNNEL).context("the BPF object has no map TUNNEL")?;
            Array::try_from(tunnel)?.set(0, encode_tunnel(entry.tunnel), 0)?;
            let new = entry.encode();
            change_node(ebpf, |node| {
                *node = abi::Node { flags: node.flags & !node_flag::TUNNEL | new.flags, ..new }
            })
        }
        TableAction::PutNetwork(vni, network) => put(ebpf, NETWORKS, vni.encode(), network.encode()),
        TableAction::DeleteNetwork(vni) => delete::<_, abi::Network>(ebpf, NETWORKS, vni.encode()),
        TableAction::PutFdb(vni, mac, destination) => {
            put(ebpf, FDB, (*vni, *mac).encode(), destination.encode())
        }
        TableAction::DeleteFdb(vni, mac) => delete::<_, abi::Destination>(ebpf, FDB, (*vni, *mac).encode()),
        TableAction::PutNeighbour(vni, address, mac) => {
            let neighbour = Neighbour { mac: mac.encode(), padding: [0; 2] };
            put(ebpf, NEIGHBOURS, (*vni, *address).encode(), neighbour)
        }
        TableAction::DeleteNeighbour(vni, address) => {
            delete::<_, Neighbour>(ebpf, NEIGHBOURS, (*vni, *address).encode())
        }
        TableAction::PutVtep(address, vtep) => {
            let key = VtepKey { address: address.encode() };
            match vtep.vpn {
                Some(vpn) => put(ebpf, PEER_VPNS, key, vpn)?,
                None => delete::<_, u32>(ebpf, PEER_VPNS, key)?,
            }
            put(ebpf, VTEPS, key, vtep.encode())
        }
        TableAction::DeleteVtep(address) => {
            let key = VtepKey { address: address.encode() };
            delete::<_, abi::Vtep>(ebpf, VTEPS, key)?;
            delete::<_, u32>(ebpf, PEER_VPNS, key)
        }
        TableAction::PutSource(ifindex, source) => put(ebpf, ENDPOINTS, *ifindex, source.encode()),
        TableAction::DeleteSource(ifindex) => delete::<_, abi::LocalEndpoint>(ebpf, ENDPOINTS, *ifindex),
    }
}

/// Changes the node's entry. Its flags about services are written with the service tables, and all else with the node.
fn change_node(ebpf: &mut Ebpf, change: impl FnOnce(&mut abi::Node)) -> Result<()> {
    let map = ebpf.map_mut(NODE).context("the BPF object has no map NODE")?;
    let mut array: Array<_, abi::Node> = Array::try_from(map)?;
    let mut node = array.get(&0, 0)?;
    change(&mut node);
    array.set(0, node, 0).context("writing to the BPF map NODE")
}

fn put<K: Pod, V: Pod>(ebpf: &mut Ebpf, name: &str, key: K, value: V) -> Result<()> {
    hash_map(ebpf, name)?.insert(key, value, 0).with_context(|| format!("writing to the BPF map {name}"))
}

fn delete<K: Pod, V: Pod>(ebpf: &mut Ebpf, name: &str, key: K) -> Result<()> {
    let removed = unless_missing(hash_map::<K, V>(ebpf, name)?.remove(&key));
    removed.with_context(|| format!("removing from the BPF map {name}"))
}

/// The result of a removal. It is no error if the entry does not exist.
fn unless_missing(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(super) fn hash_map<'a, K: Pod, V: Pod>(
    ebpf: &'a mut Ebpf,
    name: &str,
) -> Result<HashMap<&'a mut MapData, K, V>> {
    let map = ebpf.map_mut(name).with_context(|| format!("the BPF object has no map {name}"))?;
    Ok(HashMap::try_from(map)?)
}

/// Reads and decodes all entries of a hash map.
fn entries<KI: Pod + Default, VI: Pod + Default, K: Ord, V>(
    ebpf: &Ebpf,
    name: &str,
    key: impl Fn(&KI) -> Result<K>,
    value: impl Fn(&VI) -> Result<V>,
) -> Result<BTreeMap<K, V>> {
    let mut entries = BTreeMap::new();
    let read = batch::for_each_entry(data(map(ebpf, name)?)?, |raw_key, raw_value| {
        entries.insert(key(raw_key)?, value(raw_value)?);
        Ok(())
    });
    read.with_context(|| format!("reading the BPF map {name}"))?;
    Ok(entries)
}
