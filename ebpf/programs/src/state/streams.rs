//! What this node's endpoints send on their busy TCP connections. That tells which are worth [direct routing](crate::tunnel::direct_routing),
//! and whether it carries them.
//!
//! Each connection has a credit. New data raises it, and time and retransmissions lower it. A busy connection keeps its element, and one
//! without an element stays in VXLAN.

use aya_ebpf::programs::TcContext;
use overlay_abi::direct_routing::BUSY;
use overlay_packet::transport::{quick_hash, tcp};
use overlay_packet::{ethernet, ip};

use super::notes::STREAMS;
use crate::clock::{MILLISECOND, since};
use crate::shared::{Shared, field};

/// The most credit, in bytes. With more, a connection that meets a new filter would go on for long.
const MAX_CREDIT: u64 = 8 << 20;
/// A byte of credit lasts for so many nanoseconds. A connection that sends less than 250 KB a second is thus never busy.
const BYTE_TIME: u64 = 4096;
/// A repeated byte costs the credit of so many new ones: in the first segment after a loss, and in the rest of its window. Congestion
/// loses seldom, but then up to half a window, as at the end of slow start.
const FIRST_LOSS_FACTOR: u64 = 16;
const LOSS_FACTOR: u64 = 2;
/// No connection on a LAN has so many bytes in flight.
const MAX_WINDOW: u32 = 64 << 20;
/// A retransmission after such a silence comes from a timer: nothing has arrived.
const TIMEOUT: u64 = 100 * MILLISECOND;

/// Two CPUs may write one at once, and a segment then takes the other way at worst.
#[repr(C)]
pub struct Stream {
    hash: u32,
    /// The sequence number of the first byte that has not been sent.
    next: u32,
    /// When the latest data left.
    seen: u64,
    credit: u32,
    /// What `next` was when the latest loss was noticed (`recover` in RFC 6582).
    recover: u32,
    /// 1 if the latest new data has left by the direct way.
    is_direct: u64,
}

/// What a segment is to its connection.
pub enum Segment {
    /// It has new data of a busy connection.
    Busy(&'static Shared<Stream>),
    /// It repeats data that the direct way does not carry.
    Lost,
}

/// Notes a TCP segment without IP options that leaves for a peer. `None` if it has no data, if its connection is not busy, or if it
/// makes up for an ordinary loss.
#[inline(always)]
pub fn note(ctx: &TcContext, header: &ip::Header, now: u64) -> Option<Segment> {
    let at = ethernet::LEN + header.length();
    let [ports, sequence, _, rest] = ctx.load::<[u32; 4]>(at).ok()?;
    let [words, flags, ..] = rest.to_ne_bytes();
    let length = ctx.len().saturating_sub(at as u32 + u32::from(words >> 4) * 4);
    if length == 0 && flags & tcp::SYN == 0 {
        return None;
    }
    let hash = quick_hash(&header.source(), &header.destination(), ports);
    let (stream, start) = (STREAMS.by_hash::<Stream>(hash)?, u32::from_be(sequence));
    let silence = since(field!(stream.seen).get(), now);
    let mut credit = u64::from(field!(stream.credit).get()).saturating_sub(silence / BYTE_TIME);
    let is_known = field!(stream.hash).get() == hash;
    if !is_known && credit >= BUSY {
        return None;
    }
    if !is_known || flags & tcp::SYN != 0 {
        field!(stream.hash).set(hash);
        field!(stream.next).set(start);
        field!(stream.is_direct).set(0);
        credit = 0;
    }
    let segment = if start.wrapping_sub(field!(stream.next).get()).cast_signed() >= 0 {
        let was_busy = credit >= BUSY;
        credit = MAX_CREDIT.min(credit + u64::from(length));
        field!(stream.next).set(start.wrapping_add(length));
        was_busy.then_some(Segment::Busy(stream))
    } else {
        let is_new_loss = !(1..MAX_WINDOW).contains(&field!(stream.recover).get().wrapping_sub(start));
        if is_new_loss {
            field!(stream.recover).set(field!(stream.next).get());
        }
        let factor = if is_new_loss { FIRST_LOSS_FACTOR } else { LOSS_FACTOR };
        credit = if silence < TIMEOUT { credit.saturating_sub(factor * u64::from(length)) } else { 0 };
        (credit < BUSY && field!(stream.is_direct).get() != 0).then(|| {
            stream.set_direct(false);
            Segment::Lost
        })
    };
    field!(stream.credit).set(credit as u32);
    field!(stream.seen).set(now);
    segment
}

impl Shared<Stream> {
    /// Notes the way that new data takes.
    #[inline(always)]
    pub fn set_direct(&self, is_direct: bool) {
        field!(self.is_direct).set(is_direct.into());
    }
}
