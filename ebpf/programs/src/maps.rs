//! The maps that several modules use. They are pinned, and so outlive the agent. Other maps stand in their module.
//!
//! The agent writes all of them but these, which the programs write: the counters, FRAGMENTS and AFFINITY.
//!
//! Hash maps are not preallocated. An update then replaces an entry as a whole and RCU frees the old one, so that a program
//! never reads a half-written entry.

use core::arch::asm;

use aya_ebpf::bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray, PerCpuHashMap};
use overlay_abi::layout::Field;
use overlay_abi::map::{
    AFFINITY_SIZE, BACKENDS_SIZE, BOUND_PORTS_SIZE, CLIENTS_SIZE, DROPS_SIZE, ENDPOINTS_SIZE, FDB_SIZE,
    FRAGMENTS_SIZE, HOST_ADDRESSES_SIZE, LAYOUT_SIZE, LOCAL_BACKENDS_SIZE, MAGLEV_SIZE, NEIGHBOURS_SIZE,
    NETWORKS_SIZE, PORTS_SIZE, SERVICE_DROPS_SIZE, SERVICES_SIZE, VIPS_SIZE, VTEPS_SIZE,
};
use overlay_abi::services::{
    Affinity, AffinityKey, Backend, BoundPortKey, ClientKey, Counter, FragmentKey, FragmentPorts,
    MaglevElement, Port, SLOTS_PER_ELEMENT, Service, ServiceDropKey, Table, Vip, node_flag, port_index,
};
use overlay_abi::{
    Address, Destination, DropReason, FdbKey, Idle, LocalEndpoint, Mac, Neighbour, NeighbourKey, Network,
    Node, Vtep, VtepKey,
};

#[map]
static NODE: Array<Node> = Array::pinned(1, 0);
#[map]
static NETWORKS: HashMap<u32, Network> = HashMap::pinned(NETWORKS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static FDB: HashMap<FdbKey, Destination> = HashMap::pinned(FDB_SIZE, BPF_F_NO_PREALLOC);
#[map]
static NEIGHBOURS: HashMap<NeighbourKey, Neighbour> = HashMap::pinned(NEIGHBOURS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static VTEPS: HashMap<VtepKey, Vtep> = HashMap::pinned(VTEPS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static ENDPOINTS: HashMap<u32, LocalEndpoint> = HashMap::pinned(ENDPOINTS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static PORTS: Array<Port> = Array::pinned(PORTS_SIZE, BPF_F_MMAPABLE);
#[map]
static BOUND_PORTS: HashMap<BoundPortKey, Port> = HashMap::pinned(BOUND_PORTS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static CLIENTS: LpmTrie<ClientKey, u32> = LpmTrie::pinned(CLIENTS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static VIPS: HashMap<NeighbourKey, Vip> = HashMap::pinned(VIPS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static SERVICES: Array<Service> = Array::pinned(SERVICES_SIZE, BPF_F_MMAPABLE);
#[map]
static BACKENDS: Array<Backend> = Array::pinned(BACKENDS_SIZE, BPF_F_MMAPABLE);
#[map]
static MAGLEV: Array<MaglevElement> = Array::pinned(MAGLEV_SIZE, BPF_F_MMAPABLE);
#[map]
static LOCAL_BACKENDS: HashMap<FdbKey, u32> = HashMap::pinned(LOCAL_BACKENDS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static HOST_ADDRESSES: HashMap<VtepKey, u32> = HashMap::pinned(HOST_ADDRESSES_SIZE, BPF_F_NO_PREALLOC);
#[map]
static FRAGMENTS: LruHashMap<FragmentKey, FragmentPorts> = LruHashMap::pinned(FRAGMENTS_SIZE, 0);
#[map]
static AFFINITY: LruHashMap<AffinityKey, Affinity> = LruHashMap::pinned(AFFINITY_SIZE, 0);
#[map]
static DROPS: PerCpuArray<u64> = PerCpuArray::pinned(DROPS_SIZE, 0);
#[map]
static COUNTERS: PerCpuArray<Counter> = PerCpuArray::pinned(BACKENDS_SIZE, 0);
#[map]
static SERVICE_DROPS: PerCpuHashMap<ServiceDropKey, u64> =
    PerCpuHashMap::pinned(SERVICE_DROPS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static LAYOUT: Array<Field> = Array::pinned(LAYOUT_SIZE, 0);
#[map]
static STAMP: Array<u64> = Array::with_max_entries(1, 0);

macro_rules! lookup {
    ($map:ident, $key:expr) => {
        // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
        unsafe { $map.get($key) }
    };
}

/// This node, if it is configured.
#[inline(always)]
pub fn node() -> Option<&'static Node> {
    NODE.get(0).filter(|node| node.underlay_ifindex != 0)
}

/// Whether any network of this node has a virtual address.
#[inline(always)]
pub fn has_vips() -> bool {
    node().is_some_and(|node| node.flags & node_flag::VIPS != 0)
}

/// The idle timeout at an offset in [`Idle`], if this node is configured.
#[inline(always)]
pub fn idle_timeout(mut offset: usize) -> Option<u32> {
    // SAFETY: this does nothing. But the compiler no longer knows the offset, and keeps the check that the verifier needs.
    unsafe { asm!("{0} = {0}", inout(reg) offset, options(nomem, nostack, pure)) };
    let idle = core::ptr::from_ref(&node()?.idle);
    // SAFETY: the number is inside of the struct, and the offsets of its fields are aligned.
    (offset <= size_of::<Idle>() - size_of::<u32>())
        .then(|| unsafe { idle.byte_add(offset).cast::<u32>().read() })
}

#[inline(always)]
pub fn network(vni: u32) -> Option<&'static Network> {
    lookup!(NETWORKS, &vni)
}

/// The place of the endpoint with this MAC address.
#[inline(always)]
pub fn destination(vni: u32, mac: Mac) -> Option<&'static Destination> {
    lookup!(FDB, &FdbKey::new(vni, mac))
}

/// The MAC address that belongs to an IP address.
#[inline(always)]
pub fn neighbour(vni: u32, address: Address) -> Option<&'static Mac> {
    lookup!(NEIGHBOURS, &NeighbourKey::new(vni, address)).map(|neighbour| &neighbour.mac)
}

/// The peer with this VTEP.
#[inline(always)]
pub fn vtep(address: Address) -> Option<&'static Vtep> {
    lookup!(VTEPS, &VtepKey { address })
}

/// The endpoint behind a host device.
#[inline(always)]
pub fn endpoint(ifindex: u32) -> Option<&'static LocalEndpoint> {
    lookup!(ENDPOINTS, &ifindex)
}

/// A port, if it is published on this address.
#[inline(always)]
pub fn port(udp: bool, port: u16, address: &Address) -> Option<&'static Port> {
    let index = port_index(udp, port);
    PORTS.get(index).filter(|port| port.service != 0).or_else(|| bound_port(index, address))
}

/// Not inlined, since few packets need it.
#[inline(never)]
fn bound_port(index: u32, address: &Address) -> Option<&'static Port> {
    if node()?.flags & node_flag::BOUND_PORTS == 0 {
        return None;
    }
    lookup!(BOUND_PORTS, &BoundPortKey { address: address.copy_by_words(), port: index })
}

/// Whether a client may use the ports of a service that are open to some clients only.
#[inline(never)]
pub fn is_allowed(service: u32, client: &Address) -> bool {
    let key =
        Key::new(8 * size_of::<ClientKey>() as u32, ClientKey { service, client: client.copy_by_words() });
    CLIENTS.get(&key).is_some()
}

/// The virtual address of a service.
#[inline(always)]
pub fn vip(vni: u32, address: Address) -> Option<&'static Vip> {
    lookup!(VIPS, &NeighbourKey::new(vni, address))
}

#[inline(always)]
pub fn service(slot: u32) -> Option<&'static Service> {
    SERVICES.get(slot)
}

#[inline(always)]
pub fn backend(slot: u32) -> Option<&'static Backend> {
    BACKENDS.get(slot)
}

/// The backend in a slot, if the slot is in use.
#[inline(always)]
pub fn live_backend(slot: u32) -> Option<&'static Backend> {
    backend(slot).filter(|backend| backend.generation != 0)
}

/// The slot of the backend that a Maglev table has for a flow's hash, or 0.
#[inline(always)]
pub fn maglev_slot(table: &Table, hash: u32) -> u32 {
    if table.size == 0 {
        return 0;
    }
    let entry = table.offset + hash % table.size;
    match MAGLEV.get(entry / SLOTS_PER_ELEMENT) {
        Some(element) => u32::from(element[(entry % SLOTS_PER_ELEMENT) as usize]),
        None => 0,
    }
}

/// The slot of a backend on this node.
#[inline(always)]
pub fn local_backend(vni: u32, mac: Mac) -> Option<u32> {
    lookup!(LOCAL_BACKENDS, &FdbKey::new(vni, mac)).copied()
}

/// Whether the host has this address.
#[inline(always)]
pub fn is_host_address(address: Address) -> bool {
    // Most packets are for this one, which saves the lookup.
    node().is_some_and(|node| address == node.vtep) || lookup!(HOST_ADDRESSES, &VtepKey { address }).is_some()
}

/// The index of the VPN that has this address of the host, if the host's default route leads there.
#[inline(always)]
pub fn vpn(address: &Address) -> Option<u32> {
    // SAFETY: the key consists of the address. On Linux 6.1, the stack has no room for a copy.
    let key = unsafe { &*core::ptr::from_ref(address).cast::<VtepKey>() };
    lookup!(HOST_ADDRESSES, key).copied().filter(|index| *index != 0)
}

/// The ports of a fragmented packet.
#[inline(always)]
pub fn fragment_ports(key: &FragmentKey) -> Option<FragmentPorts> {
    // SAFETY: the memory stays until the program ends. If the kernel gives it to another packet meanwhile, this packet's
    // fragment goes astray at worst, as it may on any network.
    unsafe { FRAGMENTS.get(key) }.copied()
}

/// Stores the ports of a fragmented packet. They are not stored if the map has no room in spite of LRU.
#[inline(always)]
pub fn put_fragment_ports(key: &FragmentKey, ports: &FragmentPorts) {
    let _ = FRAGMENTS.insert(key, ports, 0);
}

/// The backend of a client's latest flow.
#[inline(always)]
pub fn affinity(client: &AffinityKey) -> Option<Affinity> {
    // SAFETY: the memory stays until the program ends. If the kernel gives it to another client meanwhile, the flow gets
    // another backend of the same service at worst.
    unsafe { AFFINITY.get(client) }.copied()
}

/// Stores the backend of a client's latest flow. It is not stored if the map has no room in spite of LRU.
#[inline(always)]
pub fn put_affinity(client: &AffinityKey, affinity: &Affinity) {
    let _ = AFFINITY.insert(client, affinity, 0);
}

/// Counts a dropped packet.
#[inline(always)]
pub fn count_drop(reason: DropReason) {
    if let Some(counter) = DROPS.get_ptr_mut(reason as u32) {
        // SAFETY: the pointer is into the map, and no other program uses this CPU's counter until this one ends.
        unsafe { *counter += 1 };
    }
}

/// Counts a new flow of a backend.
#[inline(always)]
pub fn count_flow(backend: u32) {
    if let Some(counter) = COUNTERS.get_ptr_mut(backend) {
        // SAFETY: as in `count_drop`.
        unsafe { (*counter).flows += 1 };
    }
}

/// Counts packets from a client to a backend.
#[inline(always)]
pub fn count_packets(backend: u32, packets: u64, bytes: u64) {
    if let Some(counter) = COUNTERS.get_ptr_mut(backend) {
        // SAFETY: as in `count_drop`.
        unsafe {
            (*counter).packets += packets;
            (*counter).bytes += bytes;
        }
    }
}

/// Counts a dropped packet of a service, in addition to [`count_drop`]. It is not counted if the map has no room.
#[inline(never)]
pub fn count_service_drop(service: u32, reason: DropReason) {
    // These are not the service's doing.
    if matches!(reason, DropReason::NoRoute | DropReason::Policy | DropReason::Bandwidth | DropReason::Banned)
    {
        return;
    }
    let key = ServiceDropKey { service, reason: reason as u32 };
    match SERVICE_DROPS.get_ptr_mut(key) {
        // SAFETY: as in `count_drop`.
        Some(counter) => unsafe { *counter += 1 },
        None => {
            let _ = SERVICE_DROPS.insert(key, 1, 0);
        }
    }
}
