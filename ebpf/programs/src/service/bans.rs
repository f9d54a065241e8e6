//! Drops the packets of banned clients. Each packet is checked, so a ban needs no flow to end a connection, and no agent to end itself.
//!
//! A lookup among 200,000 prefixes misses the CPU's caches many times. So the verdict on a client is remembered, under a hash with the
//! agent's secret. Nobody can choose an address that has another one's verdict, and a new secret voids all verdicts.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuHashMap;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use overlay_abi::Address;
use overlay_abi::bans::map::{BAN_DROPS_SIZE, BANS_SIZE};
use overlay_abi::bans::{Ban, BanDropKey, BanKey, kind};
use overlay_abi::notes::Count;

use crate::clock::SECOND;
use crate::state::notes;
use crate::{atomic, maps};

#[map]
static BANS: LpmTrie<BanKey, Ban> = LpmTrie::pinned(BANS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static BAN_DROPS: PerCpuHashMap<BanDropKey, u64> =
    PerCpuHashMap::with_max_entries(BAN_DROPS_SIZE, BPF_F_NO_PREALLOC);

/// A verdict has the end of a ban in its upper half, and the ban's id in its lower one. This one has no ban and no end.
const NOT_BANNED: u64 = (u32::MAX as u64) << 32;

/// Whether there is any ban. Without one, a packet costs the reading of this number.
#[inline(always)]
pub fn exist() -> bool {
    notes::read(Count::BanSalt) != 0
}

/// Returns the id of the ban that keeps a client from the service in a slot, or 0.
///
/// This and the next function without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn find_ban(client: *const Address, service: u32, now: u64) -> u32 {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(client) = (unsafe { client.as_ref() }) else { return 0 };
    let tag = tag(client, service, notes::read(Count::BanSalt));
    let Some(note) = notes::BAN_VERDICTS.by_key::<[u64; 2]>(tag) else {
        return 0;
    };
    // Two CPUs may write at once. A verdict beside another one's tag then fails this test.
    let verdict = note.at(1).get();
    if note.at(0).get() == tag ^ verdict && now < (verdict >> 32) * SECOND {
        return verdict as u32;
    }
    // The agent changes the secret last. So a verdict from its former entries never has the new one.
    atomic::fence();
    let verdict = look_up_ban(client, service, now);
    note.at(0).set(tag ^ verdict);
    note.at(1).set(verdict);
    verdict as u32
}

/// The hash NH of RFC 4418, which needs one multiplication for each two words.
#[inline(always)]
fn tag(client: &Address, service: u32, salt: u64) -> u64 {
    let [a, b, c, d] = *client.as_words();
    let pair = |one: u32, other: u32, key: u64| {
        u64::from(one.wrapping_add(key as u32)) * u64::from(other.wrapping_add((key >> 32) as u32))
    };
    let of_service = salt.wrapping_mul(u64::from(service) << 1 | 1);
    pair(a, b, salt).wrapping_add(pair(c, d, salt.wrapping_mul(notes::SPREAD))).wrapping_add(of_service)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn look_up_ban(client: *const Address, service: u32, now: u64) -> u64 {
    // SAFETY: as in `find_ban`.
    let Some(client) = (unsafe { client.as_ref() }) else { return NOT_BANNED };
    let family = if client.is_v4() { kind::V4 } else { 0 };
    let mut key = Key::new(
        8 * size_of::<BanKey>() as u32,
        BanKey { service: [0; 8], kind: 0, client: client.copy_by_words() },
    );
    let look_up = |key: &mut Key<BanKey>, kind| {
        key.data.kind = family | kind;
        let ban = BANS.get(&*key).filter(|ban| now < u64::from(ban.until) * SECOND)?;
        Some(u64::from(ban.until) << 32 | u64::from(ban.id))
    };
    if let Some(verdict) = look_up(&mut key, 0).or_else(|| look_up(&mut key, kind::LIST)) {
        return verdict;
    }
    let Some(id) = maps::service(service).and_then(|service| service.id.first_chunk()) else {
        return NOT_BANNED;
    };
    key.data.service = *id;
    look_up(&mut key, 0).or_else(|| look_up(&mut key, kind::LIST)).unwrap_or(NOT_BANNED)
}

/// Counts a packet that a ban has dropped. It is not counted if the map has no room.
#[inline(never)]
pub fn count_drop(service: u32, ban: u32) {
    let key = BanDropKey { service, ban };
    match BAN_DROPS.get_ptr_mut(key) {
        // SAFETY: the pointer is into the map, and no other program uses this CPU's counter until this one ends.
        Some(counter) => unsafe { *counter += 1 },
        None => _ = BAN_DROPS.insert(key, 1, 0),
    }
}
