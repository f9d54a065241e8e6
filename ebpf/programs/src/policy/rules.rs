//! Judges a connection by the rules that the agent has compiled. That takes a few lookups, however many rules there are.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::helpers::bpf_map_lookup_elem;
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use overlay_abi::Address;
use overlay_abi::policies::map::{NAMED_SIZE, TRIE_SIZE};
use overlay_abi::policies::{
    ANYBODY, FORWARDED_VNI, Guard, Id, NAME_LIFETIME, Named, NamedKey, RuleKey, SecurityIdentity,
    SecurityIdentityKey, direction, id_of_name, judged, mode, origin,
};

use super::{ends, openings};
use crate::atomic;
use crate::clock::SECOND;
use crate::packet::context::{self, PacketContext};
use crate::shared::{Shared, field};

#[map]
static CLASSES: LpmTrie<SecurityIdentityKey, SecurityIdentity> =
    LpmTrie::pinned(TRIE_SIZE, BPF_F_NO_PREALLOC);
#[map]
static RULES: LpmTrie<RuleKey, u32> = LpmTrie::pinned(TRIE_SIZE, BPF_F_NO_PREALLOC);
#[map]
static NAMED: LpmTrie<NamedKey, Named> = LpmTrie::pinned(NAMED_SIZE, BPF_F_NO_PREALLOC);

/// Gives the flow in the spare context its verdict, and tells the agent of the connection. See
/// [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn judge_connection(packet: *mut PacketContext, device: u32) -> u32 {
    // The agent changes the generation last. So a verdict from its former tables never has the new one.
    let generation = super::generation();
    atomic::fence();
    // SAFETY: the caller lends the spare context.
    let (Some(packet), Some(guard)) = (unsafe { context::spare_of_caller(packet) }, super::guard(device))
    else {
        return 0;
    };
    let before = packet.flow.judged;
    let security_identity = security_identity(guard, packet);
    let is_host = security_identity.is_some_and(|security_identity| security_identity.is_host != 0);
    packet.flow.judged = before & !(judged::HOST | judged::VERDICT) | if is_host { judged::HOST } else { 0 };
    let mode = guard.modes[usize::from(before & judged::DIRECTION)];
    let is_allowed = mode == mode::OPEN
        || before & judged::OWN != 0
        || security_identity.is_some_and(|security_identity| allows(guard, packet, &security_identity.id))
        || allows(guard, packet, &ANYBODY)
        || packet.flow.judged & (judged::DIRECTION | judged::ENDPOINT | judged::HOST) == direction::OUT
            && has_allowed_name(guard, packet, before & judged::VERDICT == 0);
    let verdict = match mode {
        _ if is_allowed => judged::ALLOWED,
        mode::AUDIT => judged::AUDITED,
        _ => judged::DENIED,
    };
    (packet.flow.judged, packet.flow.generation) = (packet.flow.judged | verdict, generation);
    if before & judged::GUESSED == 0 && packet.flow.origin != origin::UNKNOWN && guard.is_recorded != 0 {
        openings::count_judged(packet, verdict != before & judged::VERDICT);
    }
    1
}

#[inline(never)]
fn security_identity(guard: &Guard, packet: &PacketContext) -> Option<&'static SecurityIdentity> {
    let flow = &packet.flow;
    // An endpoint that is not known yet may be anybody but the outside.
    if flow.origin == origin::UNKNOWN {
        return None;
    }
    let vni = if flow.judged & judged::ENDPOINT != 0 { guard.vni } else { 0 };
    let mut key =
        whole(SecurityIdentityKey { epoch: guard.epoch, vni, address: flow.address.copy_by_words() });
    let found = CLASSES.get(&key)?;
    if found.is_host == 0 || flow.origin != origin::FORWARDED {
        return Some(found);
    }
    key.data.vni = FORWARDED_VNI;
    CLASSES.get(&key)
}

/// Whether packets for the address stay on this host.
#[inline(never)]
pub(super) fn is_near(guard: &Guard, address: &Address) -> bool {
    let key = SecurityIdentityKey { epoch: guard.epoch, vni: 0, address: address.copy_by_words() };
    CLASSES.get(&whole(key)).is_some_and(|security_identity| security_identity.is_near != 0)
}

/// Whether a rule for this other end allows the connection in the spare context.
#[inline(always)]
fn allows(guard: &Guard, packet: &PacketContext, peer: &Id) -> bool {
    has_rule(packet, guard.policy_set[0], guard.policy_set[1], peer[0], peer[1])
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn has_rule(
    packet: *const PacketContext,
    policy_set0: u32,
    policy_set1: u32,
    peer0: u32,
    peer1: u32,
) -> bool {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_ref() }) else { return false };
    let ((protocol, port), direction) = (ends::service(packet), packet.flow.judged & judged::DIRECTION);
    let (policy_set, peer) = ([policy_set0, policy_set1], [peer0, peer1]);
    RULES.get(&whole(RuleKey { policy_set, peer, direction, protocol, port: port.to_be_bytes() })).is_some()
}

/// Whether a rule allows one of the names under which the container knows the address. An open connection keeps its name.
#[inline(always)]
fn has_allowed_name(guard: &Guard, packet: &mut PacketContext, is_new: bool) -> bool {
    if packet.flow.name != 0 && allows(guard, packet, &id_of_name(packet.flow.name)) {
        return true;
    }
    let key = NamedKey { container: guard.container, address: packet.flow.address.copy_by_words() };
    let now = (packet.transport.now / SECOND) as u32;
    let Some(named) = names_of(&whole(key)).filter(|named| !is_new || now <= field!(named.expires).get())
    else {
        return false;
    };
    for name in field!(named.ids).iter().map(Shared::get).take_while(|name| *name != 0) {
        if allows(guard, packet, &id_of_name(name)) {
            packet.flow.name = name;
            // Programs such as nginx look a name up only once.
            let expires = field!(named.expires);
            expires.set(expires.get().max(now + NAME_LIFETIME));
            return true;
        }
    }
    false
}

/// An entry of NAMED. aya's own lookup returns a reference, through which no program may write.
#[inline(always)]
fn names_of(key: &Key<NamedKey>) -> Option<&'static Shared<Named>> {
    // SAFETY: the key has the map's type, and the helper returns null or a value of the map.
    unsafe {
        bpf_map_lookup_elem((&raw const NAMED).cast_mut().cast(), core::ptr::from_ref(key).cast())
            .cast::<Shared<Named>>()
            .as_ref()
    }
}

#[inline(always)]
fn whole<K>(key: K) -> Key<K> {
    Key::new(8 * size_of::<K>() as u32, key)
}
