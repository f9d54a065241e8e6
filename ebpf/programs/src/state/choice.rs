//! The backend that a client of a published port gets without a flow.

use overlay_abi::Address;
use overlay_abi::services::{AffinityKey, Flow, FlowKey, Port, Service, port_flag, scope};
use overlay_packet::ip;
use overlay_packet::transport::{client_hash, flow_hash};

use super::{affinity, detour};
use crate::maps;

/// The hash that selects the backend of a new flow. With session affinity, all flows of a client have the same.
#[inline(always)]
pub fn hash(key: &FlowKey, service: &Service) -> u32 {
    if service.affinity != 0 {
        return client_hash(&key.source);
    }
    flow_hash(&key.source, &key.destination, ports(key), key.protocol)
}

/// The same [`hash`], from more code. For TCP over IPv4, the compiler knows two thirds of the input, and computes their part.
#[inline(always)]
pub fn hash_faster(key: &FlowKey, service: &Service) -> u32 {
    if service.affinity != 0
        || key.protocol != ip::protocol::TCP
        || !key.source.is_v4()
        || !key.destination.is_v4()
    {
        return hash(key, service);
    }
    let v4 = |address: &Address| Address::from_v4_word(address.as_words()[3]);
    flow_hash(&v4(&key.source), &v4(&key.destination), ports(key), ip::protocol::TCP)
}

#[inline(always)]
fn ports(key: &FlowKey) -> u32 {
    u32::from(key.source_port) << 16 | u32::from(key.destination_port)
}

/// The slot of the backend, or 0. `service` has the port's tables.
#[inline(always)]
pub fn backend(key: &FlowKey, port: &Port, service: &Service, hash: u32) -> u32 {
    let kept = if service.affinity == 0 { 0 } else { affinity::backend(&client(key, port)) };
    let usual = match kept {
        0 => by_maglev(key, port, service, hash),
        slot => slot,
    };
    detour::follow(usual, key, hash)
}

/// A port with its own tables finds no backend by this key: the client's usual one may not serve it. The hash of the client's
/// address selects one.
#[inline(always)]
pub fn client(key: &FlowKey, port: &Port) -> AffinityKey {
    AffinityKey { client: key.source, service: port.tables(), vni: 0, local: is_local_only(port).into() }
}

/// Whether a flow does nothing but name the backend of a client outside.
#[inline(always)]
pub const fn only_names_backend(key: &FlowKey, snat_port: u16) -> bool {
    key.scope == scope::INGRESS && snat_port == 0
}

/// Whether a connection would fare the same without this flow: its backend is gone, or would be chosen again.
///
/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn is_cheap_to_lose(key: *const FlowKey, flow: *const Flow) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(flow)) = (unsafe { (key.as_ref(), flow.as_ref()) }) else { return false };
    if flow.backend == 0 {
        return false;
    }
    if maps::backend(flow.backend).is_none_or(|backend| backend.generation != flow.generation) {
        return true;
    }
    if !only_names_backend(key, flow.port) {
        return false;
    }
    let port = maps::port(key.protocol == ip::protocol::UDP, key.destination_port, &key.destination);
    let Some(port) = port.filter(|port| port.flags & port_flag::SNAT == 0) else { return false };
    let Some(service) = maps::service(port.tables()) else { return false };
    let hash = hash(key, service);
    // Session affinity and detours end by themselves, so the choice must hold with and without them.
    by_maglev(key, port, service, hash) == flow.backend && backend(key, port, service, hash) == flow.backend
}

/// The [`Flow::name`] of a new flow at an ingress node. A [global](crate::packet::global) function, too.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn hash_to_keep(key: *const FlowKey, port: *const Port) -> u32 {
    // SAFETY: as in `is_cheap_to_lose`.
    let (Some(key), Some(port)) = (unsafe { (key.as_ref(), port.as_ref()) }) else { return 0 };
    let is_useful = key.protocol == ip::protocol::TCP && port.tables() == port.service;
    maps::service(port.service).filter(|_| is_useful).map_or(0, |service| hash(key, service))
}

/// Whether a flow leads to a backend on another node that the Maglev table no longer chooses. Unlike [`is_cheap_to_lose`], this needs
/// next to no stack.
#[inline(always)]
pub fn is_outdated(key: &FlowKey, flow: &Flow) -> bool {
    if key.scope != scope::INGRESS || flow.name == 0 {
        return false;
    }
    let backend =
        maps::backend(flow.backend).filter(|it| it.generation == flow.generation && it.ifindex == 0);
    let Some(service) = backend.and_then(|backend| maps::service(backend.service)) else { return false };
    maps::maglev_slot(&service.tables[Service::table(!key.source.is_v4(), false) & 1], flow.name)
        != flow.backend
}

#[inline(always)]
fn by_maglev(key: &FlowKey, port: &Port, service: &Service, hash: u32) -> u32 {
    maps::maglev_slot(&service.tables[Service::table(!key.source.is_v4(), is_local_only(port)) & 3], hash)
}

#[inline(always)]
fn is_local_only(port: &Port) -> bool {
    port.flags & port_flag::LOCAL_ONLY != 0
}
