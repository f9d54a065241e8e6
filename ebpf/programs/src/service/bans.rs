//! Drops the packets of banned clients. Each packet is checked, so a ban needs no flow to end a connection, and no agent to end itself.
//!
//! A lookup among 200,000 prefixes misses the CPU's caches many times. So the verdict on a client is remembered, under a hash with the
//! agent's secret. Nobody can choose an address that has another one's verdict, and a new secret voids all verdicts. In XDP, a busy flow
//! needs no verdict at all: it would not have stayed young if its client were banned.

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

/// A verdict has the end of a ban in its upper half, and the ban's id in its lower one. This one has neither.
const NOT_BANNED: u64 = 0;
/// So many admitted clients can share an element of the notes.
const WAYS: usize = 4;

/// Whether there is any ban. Without one, a packet costs the reading of this number.
#[inline(always)]
pub fn exist() -> bool {
    notes::read(Count::BanSalt) != 0
}

/// Whether the present bans have admitted a packet that has passed at this time.
#[inline(always)]
pub fn have_admitted(passed: u64) -> bool {
    passed >= notes::read(Count::BansHoldSince)
}

/// Returns the id of the ban that keeps a client from the service in a slot, or 0.
///
/// This and the next functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn find_ban(client: *const Address, service: u32, now: u64) -> u32 {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(client) = (unsafe { client.as_ref() }) else { return 0 };
    let tag = tag(client, service, notes::read(Count::BanSalt));
    let Some(admitted) = notes::ADMITTED_CLIENTS.by_key::<[u64; WAYS]>(tag) else { return 0 };
    if admitted.iter().any(|it| it.get() == tag) {
        return 0;
    }
    let ban = judge_client(client, service, now, tag);
    if ban == 0 {
        // The oldest one goes.
        (1..WAYS).rev().for_each(|way| admitted.at(way).set(admitted.at(way - 1).get()));
        admitted.at(0).set(tag);
    }
    ban
}

/// As [`find_ban`], for a client that is not known to be admitted.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn judge_client(client: *const Address, service: u32, now: u64, tag: u64) -> u32 {
    let Some(note) = notes::BANNED_CLIENTS.by_key::<[u64; 2]>(tag) else { return 0 };
    // Two CPUs may write at once. A verdict beside another one's tag then fails this test.
    let verdict = note.at(1).get();
    if note.at(0).get() == tag ^ verdict && now < (verdict >> 32) * SECOND {
        return verdict as u32;
    }
    // The agent changes the secret last. So a verdict from its former entries never has the new one.
    atomic::fence();
    let verdict = look_up_ban(client, service, now);
    if verdict != NOT_BANNED {
        note.at(0).set(tag ^ verdict);
        note.at(1).set(verdict);
    }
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
    let id = maps::service(service).and_then(|service| service.id.first_chunk().copied());
    let mut look_up = |kind, service: [u8; 8]| {
        (key.data.kind, key.data.service) = (family | kind, service);
        let ban = BANS.get(&key).filter(|ban| now < u64::from(ban.until) * SECOND)?;
        Some(u64::from(ban.until) << 32 | u64::from(ban.id))
    };
    let mut of_kind = |kind| look_up(kind, [0; 8]).or_else(|| look_up(kind, id?));
    // The lookup in a long list takes most time.
    of_kind(0).or_else(|| of_kind(kind::LIST)).unwrap_or(NOT_BANNED)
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
