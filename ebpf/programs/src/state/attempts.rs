//! Notes what becomes of attempts to open a TCP connection. Nothing here decides what becomes of a packet.
//!
//! A hash selects the slot of an attempt. One that waits keeps its slot until the agent has seen it, and a SYN that finds its
//! slot taken is not noted. So a flood costs neither memory nor writes. Two CPUs may write one slot at once, which spoils one
//! attempt.

use aya_ebpf::bindings::{__sk_buff, BPF_F_MMAPABLE, BPF_F_NO_PREALLOC};
use aya_ebpf::helpers::bpf_ktime_get_ns;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, PerCpuHashMap};
use aya_ebpf::programs::TcContext;
use overlay_abi::attempts::map::{ACCOUNTS_SIZE, ATTEMPTS_SIZE, PART_BITS};
use overlay_abi::attempts::{Account, Answers, Attempt, EndpointDropKey, Ends, PATIENCE, Way, mark, state};
use overlay_abi::services::{Flow, FlowKey};
use overlay_abi::{Address, DropReason, vni_of_gateway};
use overlay_packet::transport::{quick_hash, tcp};
use overlay_packet::{ethernet, ip};

use crate::clock::{self, MILLISECOND, SECOND, since};
use crate::packet::extension::UpperLayer;
use crate::packet::headers::Headers;
use crate::packet::skb;
use crate::scratch;
use crate::shared::{self, Shared, field};

const MICROSECOND: u64 = 1000;
/// How long an attempt that waits keeps its slot.
const KEPT: u64 = PATIENCE as u64 * MICROSECOND + 2 * SECOND;
/// A SYN that comes again within this time is the same packet, which XDP has left to tc.
const SAME_PACKET: u64 = 20 * MILLISECOND;
/// The shortest time after which any operating system repeats a SYN.
const SHORTEST_TIMEOUT: u64 = 200 * MILLISECOND;
/// How long Linux keeps a half-open connection whose SYN-ACKs get no answer (`tcp_synack_retries` in tcp(7)).
const HALF_OPEN: u64 = 64 * SECOND;
/// Operating systems send a TCP header of at least so many words in a SYN. Scanners send one option at most.
const USUAL_HEADER_WORDS: u8 = 7;

#[map]
static ATTEMPTS: Array<Attempt> = Array::with_max_entries(ATTEMPTS_SIZE, BPF_F_MMAPABLE);
#[map]
static ANSWERS: PerCpuHashMap<Account, Answers> =
    PerCpuHashMap::with_max_entries(ACCOUNTS_SIZE, BPF_F_NO_PREALLOC);
#[map]
static ENDPOINT_DROPS: PerCpuHashMap<EndpointDropKey, u64> =
    PerCpuHashMap::with_max_entries(ACCOUNTS_SIZE, BPF_F_NO_PREALLOC);

/// Which segments [`note_segment`] notes, as bits beside the number of the way.
const IS_V4: u32 = 1 << 8;
const ONLY_ANSWERS: u32 = 1 << 9;
/// The protocol in the IP header is above them.
const PROTOCOL_SHIFT: u32 = 16;

/// Notes a TCP segment that enters the endpoint behind a host device. The frame is final, and starts with its Ethernet header.
#[inline(always)]
pub fn enters(ctx: &TcContext, headers: &Headers, ifindex: u32) {
    let is_from_gateway = vni_of_gateway(headers.ethernet.source).is_some();
    note(ctx, headers, ifindex, if is_from_gateway { Way::Published } else { Way::Served } as u32, 0);
}

/// Notes an endpoint's packet before any change. Without a way, a SYN is left to a later call.
#[inline(always)]
pub fn leaves(ctx: &TcContext, headers: &Headers, way: Option<Way>, backend: u32) {
    if headers.may_open_or_reset(ctx) {
        let how = way.map_or(Way::Inside as u32 | ONLY_ANSWERS, |way| way as u32);
        note(ctx, headers, skb::metadata(ctx).ifindex, how, backend);
    }
}

#[inline(always)]
fn note(ctx: &TcContext, headers: &Headers, ifindex: u32, how: u32, backend: u32) {
    let header = &headers.ip;
    let how = how | u32::from(header.protocol()) << PROTOCOL_SHIFT;
    if !header.is_v4() {
        note_segment(ctx.skb.skb, ifindex, how, backend);
    } else if header.length() == ip::V4_LEN && !header.is_later_fragment() {
        note_segment(ctx.skb.skb, ifindex, how | IS_V4, backend);
    }
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn note_segment(skb: *mut __sk_buff, ifindex: u32, how: u32, backend: u32) -> u32 {
    read_segment(&TcContext::new(skb), ifindex, how, backend).is_ok().into()
}

#[inline(always)]
fn read_segment(ctx: &TcContext, at: u32, how: u32, backend: u32) -> Result<(), DropReason> {
    let (way, v4) = (how as u8, how & IS_V4 != 0);
    let ip_end = ethernet::LEN + if v4 { ip::V4_LEN } else { ip::V6_LEN };
    let first = UpperLayer { protocol: (how >> PROTOCOL_SHIFT) as u8, at: ip_end };
    let UpperLayer { protocol: ip::protocol::TCP, at: start } = first.behind_options(ctx, v4) else {
        return Ok(());
    };
    let [source_port, destination_port] = load::<[u16; 2]>(ctx, start)?.map(u16::from_be);
    let [header_length, flags] = skb::load(ctx, start + tcp::FLAGS_AT - 1)?;
    let is_syn = flags & (tcp::SYN | tcp::ACK) == tcp::SYN;
    if flags & (tcp::SYN | tcp::RST) == 0 || is_syn && how & ONLY_ANSWERS != 0 {
        return Ok(());
    }
    let (client_port, server_port) =
        if is_syn { (source_port, destination_port) } else { (destination_port, source_port) };
    // SAFETY: nothing that holds an earlier result calls this function.
    let Some(ends) = (unsafe { present_ends() }) else { return Ok(()) };
    (ends.client_port, ends.server_port, ends.at) = (client_port, server_port, at);
    // Both addresses end the IP header, the source first.
    let length = if v4 { 4 } else { 16 };
    let (source, destination) = (ip_end - 2 * length, ip_end - length);
    load_address(ctx, if is_syn { source } else { destination }, v4, &mut ends.client)?;
    load_address(ctx, if is_syn { destination } else { source }, v4, &mut ends.server)?;
    // SAFETY: the helper only reads the clock.
    let now = unsafe { bpf_ktime_get_ns() };
    if is_syn {
        open(ends, way, (load(ctx, start + tcp::SEQUENCE_AT)?, header_length), backend, now);
    } else {
        // What enters an endpoint answers what has left it, and the other way round.
        let asked = if Way::part(way) == Way::part(Way::Served as u8) { Way::Inside } else { Way::Served };
        answer(ends, asked, if flags & tcp::RST != 0 { state::REFUSED } else { state::ANSWERED }, now);
    }
    Ok(())
}

#[inline(always)]
fn load<T>(ctx: &TcContext, offset: usize) -> Result<T, DropReason> {
    ctx.load(offset).map_err(|_| DropReason::Truncated)
}

#[inline(always)]
fn load_address(ctx: &TcContext, offset: usize, v4: bool, to: &mut Address) -> Result<(), DropReason> {
    if v4 {
        *to = Address::from_v4_word(load(ctx, offset)?);
        return Ok(());
    }
    skb::load_into(ctx, offset, &mut to.0)
}

/// Notes a client's SYN for a published port. `header_length` is the byte of the TCP header that has it.
///
/// This and the next one are [global](crate::packet::global) functions, so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn client_asks(
    key: *const FlowKey,
    sequence: u32,
    header_length: u32,
    backend: u32,
    now: u64,
) -> u32 {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(key) = (unsafe { key.as_ref() }) else { return 0 };
    // In a flood, nearly every SYN ends here.
    if slot_of_client(key).is_none_or(|attempt| {
        field!(attempt.ends.client_port).get() != key.source_port && keeps_slot(attempt, now)
    }) {
        return 0;
    }
    let Some(ends) = ends_of(key) else { return 0 };
    open(ends, Way::Ingress as u8, (sequence, header_length as u8), backend, now);
    1
}

/// Notes that the attempt of a published port's client has got this [`state`].
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn client_knows(key: *const FlowKey, state: u32) -> u32 {
    // SAFETY: as in `client_asks`.
    let Some(ends) = unsafe { key.as_ref() }.and_then(ends_of) else { return 0 };
    answer(ends, Way::Ingress, state as u8, clock::now());
    1
}

/// Notes that a backend has refused an endpoint, although the reset is held back. `key` and `replies` are the flow of the replies
/// from a virtual address.
#[inline(never)]
pub fn reset_is_held(key: &FlowKey, replies: &Flow) {
    // SAFETY: nothing that holds an earlier result calls this function.
    let Some(ends) = (unsafe { present_ends() }) else { return };
    (ends.client, ends.server) = (key.destination.copy_by_words(), replies.address.copy_by_words());
    ends.client_port = if replies.client_port == 0 { key.destination_port } else { replies.client_port };
    (ends.server_port, ends.at) = (replies.port, replies.endpoint);
    answer(ends, Way::Inside, state::REFUSED, clock::now());
}

/// Brings the slot that [`client_asks`] will read into the CPU's cache.
#[inline(always)]
pub fn prefetch(key: &FlowKey) {
    if let Some(attempt) = slot_of_client(key) {
        field!(attempt.began).get();
    }
}

#[inline(always)]
fn slot_of_client(key: &FlowKey) -> Option<&'static Shared<Attempt>> {
    let (client, server) = ((&key.source, key.source_port), (&key.destination, key.destination_port));
    slot_between(client, server, key.destination_port.into(), Way::Ingress as u8)
}

#[inline(always)]
fn ends_of(key: &FlowKey) -> Option<&'static Ends> {
    // SAFETY: nothing that holds an earlier result calls this function.
    let ends = unsafe { present_ends() }?;
    (ends.client, ends.server) = (key.source.copy_by_words(), key.destination.copy_by_words());
    (ends.client_port, ends.server_port) = (key.source_port, key.destination_port);
    ends.at = key.destination_port.into();
    Some(ends)
}

/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
unsafe fn present_ends<'a>() -> Option<&'a mut Ends> {
    // SAFETY: this slot of the scratch memory is used only here, and zeros are valid ends.
    unsafe { scratch::ATTEMPT.get() }
}

#[inline(always)]
fn slot(ends: &Ends, way: u8) -> Option<&'static Shared<Attempt>> {
    slot_between((&ends.client, ends.client_port), (&ends.server, ends.server_port), ends.at, way)
}

#[inline(always)]
fn slot_between(
    (client, client_port): (&Address, u16),
    (server, server_port): (&Address, u16),
    at: u32,
    way: u8,
) -> Option<&'static Shared<Attempt>> {
    let ports = u32::from(server_port) << 16 | u32::from(client_port);
    let hash = quick_hash(client, server, ports ^ at.rotate_left(20));
    let index = Way::part(way) << PART_BITS | hash >> (u32::BITS - PART_BITS);
    shared::element(&ATTEMPTS, index)
}

#[inline(always)]
fn keeps_slot(attempt: &Shared<Attempt>, now: u64) -> bool {
    field!(attempt.state).get() == state::WAITING && since(field!(attempt.began).get(), now) < KEPT
}

#[inline(always)]
fn open(ends: &Ends, way: u8, (sequence, header_length): (u32, u8), backend: u32, now: u64) {
    let Some(attempt) = slot(ends, way) else { return };
    let age = since(field!(attempt.began).get(), now);
    let has_same_ends = field!(attempt.ends).equals(ends);
    if has_same_ends && field!(attempt.sequence).get() == sequence {
        return repeat(attempt, age);
    }
    // `doctor` traces what has failed, and would keep its own finding alive.
    if keeps_slot(attempt, now) || super::events::is_probe(ends.client_port) {
        return;
    }
    field!(attempt.ends).copy_from(ends);
    field!(attempt.sequence).set(sequence);
    field!(attempt.backend).set(backend as u16);
    // A server that still waits for the end of a handshake between these ports accepts no other SYN (RFC 9293, section 3.10.7.4).
    // Operating systems take a new port for each connection.
    let keeps_its_port = has_same_ends && age < HALF_OPEN && way == Way::Published as u8;
    let is_crafted = header_length >> 4 < USUAL_HEADER_WORDS || keeps_its_port;
    field!(attempt.marks).set(if is_crafted { mark::CRAFTED } else { 0 });
    field!(attempt.way).set(way);
    set_state(attempt, state::WAITING, PATIENCE);
    field!(attempt.began).set(now);
}

#[inline(always)]
fn set_state(attempt: &Shared<Attempt>, state: u8, took: u32) {
    field!(attempt.state).set(state);
    field!(attempt.took).set(took);
}

#[inline(always)]
fn repeat(attempt: &Shared<Attempt>, age: u64) {
    let is_of_client = Way::part(field!(attempt.way).get()) == Way::part(Way::Inside as u8);
    // A server that has answered was not late, whatever has become of its answer.
    if age < SAME_PACKET || !is_of_client && field!(attempt.state).get() != state::WAITING {
        return;
    }
    let marks = field!(attempt.marks);
    marks.set(marks.get() | if age < SHORTEST_TIMEOUT { mark::CRAFTED } else { mark::REPEATED });
    // The answer may have crossed the repeated SYN.
    let has_had_time = age > u64::from(field!(attempt.took).get()) * MICROSECOND + SHORTEST_TIMEOUT;
    if is_of_client && field!(attempt.state).get() == state::ANSWERED && has_had_time {
        set_state(attempt, state::IGNORED, (age / MICROSECOND) as u32);
    }
}

#[inline(always)]
fn answer(ends: &Ends, way: Way, state: u8, now: u64) {
    let Some(attempt) = slot(ends, way as u8) else { return };
    let took = since(field!(attempt.began).get(), now) / MICROSECOND;
    if field!(attempt.state).get() != state::WAITING
        || took >= u64::from(PATIENCE)
        || !field!(attempt.ends).equals(ends)
    {
        return;
    }
    set_state(attempt, state, took as u32);
    count(Account { at: ends.at, way: field!(attempt.way).get().into() }, state, took);
}

#[inline(always)]
fn count(account: Account, state: u8, took: u64) {
    let found = ANSWERS.get_ptr_mut(account).or_else(|| {
        let _ = ANSWERS.insert(account, Answers::default(), 0);
        ANSWERS.get_ptr_mut(account)
    });
    // SAFETY: the entry stays until the program ends, and no other program uses this CPU's counters until then.
    let Some(answers) = found.map(|answers| unsafe { &mut *answers }) else { return };
    if state == state::REFUSED {
        answers.refused += 1;
    } else {
        (answers.answered, answers.micros) = (answers.answered + 1, answers.micros + took);
    }
}

/// Counts a dropped packet of an endpoint. It is not counted if the map has no room.
#[inline(never)]
pub fn count_drop(ifindex: u32, reason: DropReason) {
    let key = EndpointDropKey::new(ifindex, reason);
    match ENDPOINT_DROPS.get_ptr_mut(key) {
        // SAFETY: as in `count`.
        Some(packets) => unsafe { *packets += 1 },
        None => {
            let _ = ENDPOINT_DROPS.insert(key, 1, 0);
        }
    }
}
