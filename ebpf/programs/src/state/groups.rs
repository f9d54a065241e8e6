//! The networks with multicast: who gets each group's packets, and which addresses an endpoint may use beside its own.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use overlay_abi::multicast::map::{GROUPS_SIZE, SHARED_SIZE};
use overlay_abi::multicast::{EVERYBODY, Group, SharedKey};
use overlay_abi::{Address, Mac, NeighbourKey};

#[map]
static GROUPS: HashMap<NeighbourKey, Group> = HashMap::pinned(GROUPS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static SHARED: HashMap<SharedKey, u8> = HashMap::pinned(SHARED_SIZE, BPF_F_NO_PREALLOC);

#[inline(always)]
pub fn find(vni: u32, address: Address) -> Option<&'static Group> {
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    unsafe { GROUPS.get(NeighbourKey::new(vni, address)) }
}

#[inline(never)]
pub fn has_multicast(vni: u32) -> bool {
    is_multicast_network(vni)
}

#[inline(always)]
fn is_multicast_network(vni: u32) -> bool {
    find(vni, EVERYBODY).is_some()
}

/// Whether this is the endpoint's link-local address in a network with multicast, or an address that is shared with it.
#[inline(never)]
pub fn may_use(vni: u32, address: &Address, mac: &Mac) -> bool {
    may_use_without_call(vni, address, mac)
}

/// [`may_use`] for a caller at the end of the longest chain of calls that the kernel allows.
#[inline(always)]
pub fn may_use_without_call(vni: u32, address: &Address, mac: &Mac) -> bool {
    if address.is_link_local6() {
        address.link_local_mac() == Some(*mac) && is_multicast_network(vni)
    } else {
        has_share(vni, address, mac)
    }
}

#[inline(always)]
pub fn is_shared(vni: u32, address: &Address) -> bool {
    is_shared_with(vni, address, &[0; 6])
}

#[inline(never)]
pub fn is_shared_with(vni: u32, address: &Address, mac: &Mac) -> bool {
    has_share(vni, address, mac)
}

#[inline(always)]
fn has_share(vni: u32, address: &Address, mac: &Mac) -> bool {
    SHARED.get_ptr(SharedKey { vni, address: address.copy_by_words(), mac: *mac, padding: [0; 2] }).is_some()
}
