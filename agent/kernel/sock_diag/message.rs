//! Reads the kernel's message about one socket: `struct inet_diag_msg` and its attributes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_core::diagnosis::doctor::{AcceptQueue, Phase, TcpSocket};

use crate::netlink::exchange::attributes;

/// The states of TCP (include/net/tcp_states.h).
pub(super) const ESTABLISHED: u8 = 1;
pub(super) const SYN_SENT: u8 = 2;
pub(super) const SYN_RECV: u8 = 3;
pub(super) const FIN_WAIT1: u8 = 4;
pub(super) const FIN_WAIT2: u8 = 5;
const CLOSE: u8 = 7;
pub(super) const CLOSE_WAIT: u8 = 8;
pub(super) const LAST_ACK: u8 = 9;
pub(super) const LISTEN: u8 = 10;
pub(super) const CLOSING: u8 = 11;

/// The attributes `INET_DIAG_MEMINFO` and `INET_DIAG_INFO`, and the bits that ask for both.
const MEMORY: u16 = 1;
const TCP_INFO: u16 = 2;
pub(super) const ATTRIBUTES: u8 = 0b11;

/// How long the kernel keeps a socket in FIN-WAIT-2 that no program has, unless `tcp_fin_timeout` is changed.
const FIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The bit `TCPI_OPT_TIMESTAMPS`.
const TIMESTAMPS: u8 = 1;

/// A segment of so many bytes has passed all but the narrowest paths.
const LARGE_SEGMENT: u32 = 1200;

/// What the kernel assumes of the other end's segments until a larger one arrives.
const INITIAL_MSS: u32 = 536;

/// Offsets in `struct inet_diag_msg`.
mod header {
    pub(super) const FAMILY: usize = 0;
    pub(super) const STATE: usize = 1;
    pub(super) const OWN_PORT: usize = 4;
    pub(super) const OTHER_PORT: usize = 6;
    pub(super) const OWN_ADDRESS: usize = 8;
    pub(super) const OTHER_ADDRESS: usize = 24;
    pub(super) const COOKIE: usize = 44;
    pub(super) const EXPIRES: usize = 52;
    pub(super) const RECEIVE_QUEUE: usize = 56;
    pub(super) const SEND_QUEUE: usize = 60;
    pub(super) const INODE: usize = 68;
    pub(super) const LEN: usize = 72;
}

/// Offsets in `struct tcp_info`, and its length since Linux 5.4.
mod info {
    pub(super) const RETRANSMITS: usize = 2;
    pub(super) const PROBES: usize = 3;
    pub(super) const OPTIONS: usize = 5;
    pub(super) const RTO: usize = 8;
    pub(super) const SND_MSS: usize = 16;
    pub(super) const RCV_MSS: usize = 20;
    pub(super) const SACKED: usize = 28;
    pub(super) const LAST_DATA_SENT: usize = 44;
    pub(super) const LAST_DATA_RECV: usize = 52;
    pub(super) const LAST_ACK_RECV: usize = 56;
    pub(super) const BYTES_ACKED: usize = 120;
    pub(super) const BYTES_RECEIVED: usize = 128;
    pub(super) const NOTSENT_BYTES: usize = 144;
    pub(super) const DATA_SEGS_IN: usize = 152;
    pub(super) const DATA_SEGS_OUT: usize = 156;
    pub(super) const DELIVERY_RATE: usize = 160;
    pub(super) const BYTES_SENT: usize = 200;
    pub(super) const BYTES_RETRANS: usize = 208;
    pub(super) const RCV_OOOPACK: usize = 224;
    pub(super) const SND_WND: usize = 228;
    pub(super) const LEN: usize = 232;
}

/// For a listening socket, the two queues are the length of the accept queue and its limit.
pub(super) fn queue(message: &[u8]) -> Option<AcceptQueue> {
    let is_full = word(message, header::RECEIVE_QUEUE)? > word(message, header::SEND_QUEUE)?;
    Some(AcceptQueue { port: u16::from_be_bytes(bytes(message, header::OWN_PORT)?), is_full })
}

pub(super) fn socket(message: &[u8], now: Duration) -> Option<TcpSocket> {
    let mut tcp_info = None;
    let mut holds_memory = false;
    for (kind, value) in attributes(message.get(header::LEN..)?) {
        match kind {
            TCP_INFO => tcp_info = Some(value),
            MEMORY => holds_memory = word(value, 0)? > 0,
            _ => {}
        }
    }
    let (own, other) = ends(message)?;
    let phase = match message[header::STATE] {
        SYN_SENT => Phase::Opening,
        ESTABLISHED => Phase::Open,
        CLOSE_WAIT => Phase::PeerClosed,
        FIN_WAIT2 if tcp_info.is_none() => Phase::Unclosed,
        FIN_WAIT1 | FIN_WAIT2 => Phase::OwnClosed,
        LAST_ACK | CLOSING => Phase::BothClosed,
        // `tcp_disconnect` clears the other port, and most of the counters.
        CLOSE if other.port() == 0 => Phase::Aborted,
        CLOSE => Phase::Ended,
        _ => return None,
    };
    let is_aborted = phase == Phase::Aborted;
    let tcp_info: &[u8] = tcp_info.unwrap_or(&[0; info::LEN]);
    let number = |at| word(tcp_info, at);
    let count = |at| bytes(tcp_info, at).map(u64::from_ne_bytes);
    let since = |at| number(at).map(|millis| Duration::from_millis(millis.into()));

    let since_sent = since(info::LAST_DATA_SENT)?;
    let all_sent = count(info::BYTES_SENT)?;
    let retransmitted = count(info::BYTES_RETRANS)?;
    let sent = all_sent.saturating_sub(retransmitted);
    let acked = count(info::BYTES_ACKED)?;
    let mss = number(info::SND_MSS)?;
    let unread = word(message, header::RECEIVE_QUEUE)?;
    let pending = match phase {
        Phase::Ended => sent.saturating_sub(acked),
        Phase::Aborted => {
            word(message, header::SEND_QUEUE)?.saturating_sub(number(info::NOTSENT_BYTES)?).into()
        }
        _ => word(message, header::SEND_QUEUE)?.into(),
    };
    let rto = Duration::from_micros(number(info::RTO)?.into());
    let retransmits = tcp_info[info::RETRANSMITS];
    let probes = tcp_info[info::PROBES];
    let growth = |timeouts: u8| 1_u32 << timeouts.min(9);
    // Each timeout doubles the wait. What the container's own firewall drops is tried again by the timer of window probes, which
    // leaves the RTO as it is.
    let (timeouts, earlier_waits) = match number(info::SND_WND)? {
        window if window < mss && phase != Phase::Opening => (0, Duration::ZERO),
        _ if retransmits > 0 => (retransmits, rto - rto / growth(retransmits)),
        _ if pending > 0 => (probes, rto * (growth(probes) - 1)),
        _ => (0, Duration::ZERO),
    };
    let headers =
        (if other.is_ipv4() { 40 } else { 60 }) + 12 * u32::from(tcp_info[info::OPTIONS] & TIMESTAMPS);
    Some(TcpSocket {
        id: u64::from_ne_bytes(bytes(message, header::COOKIE)?),
        seen_at: now,
        own,
        other,
        phase,
        has_owner: word(message, header::INODE)? != 0,
        sent: if is_aborted { count(info::DELIVERY_RATE)?.min(1) + pending } else { sent },
        acked,
        pending,
        received: count(info::BYTES_RECEIVED)?,
        unread: unread.into(),
        segments_received: number(info::DATA_SEGS_IN)?,
        packet_size: if mss == 0 { 0 } else { u16::try_from(mss + headers).unwrap_or(u16::MAX) },
        sends_large: 3 * all_sent > 2 * u64::from(mss) * u64::from(number(info::DATA_SEGS_OUT)?),
        receives_large: number(info::RCV_MSS)? >= mss.clamp(INITIAL_MSS + 1, LARGE_SEGMENT),
        has_retransmitted: retransmitted > 0,
        peer_has_gap: number(info::SACKED)? > 0,
        // With nothing to read, only segments behind a gap take memory.
        has_gap: holds_memory && unread == 0 && number(info::RCV_OOOPACK)? > 0,
        timeouts,
        stalled_for: if timeouts > 0 { since_sent + earlier_waits } else { Duration::ZERO },
        since_sent,
        since_received: since(if is_aborted { info::LAST_ACK_RECV } else { info::LAST_DATA_RECV })?,
        since_heard: match phase {
            Phase::Unclosed => {
                FIN_TIMEOUT.saturating_sub(Duration::from_millis(word(message, header::EXPIRES)?.into()))
            }
            Phase::Aborted => Duration::ZERO,
            _ => since(info::LAST_ACK_RECV)?.min(since(info::LAST_DATA_RECV)?),
        },
    })
}

/// The socket's own address, and that of the other end.
pub(super) fn ends(message: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    address(message, header::OWN_ADDRESS, header::OWN_PORT).zip(address(
        message,
        header::OTHER_ADDRESS,
        header::OTHER_PORT,
    ))
}

/// Whether the socket has heard nothing from the other end yet.
pub(super) fn is_opening(message: &[u8]) -> bool {
    message.get(header::STATE) == Some(&SYN_SENT)
}

/// An IPv4-mapped IPv6 address becomes an IPv4 address.
fn address(message: &[u8], address_at: usize, port_at: usize) -> Option<SocketAddr> {
    let address = match i32::from(*message.get(header::FAMILY)?) {
        libc::AF_INET => IpAddr::from(bytes::<4>(message, address_at)?),
        _ => IpAddr::from(bytes::<16>(message, address_at)?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_be_bytes(bytes(message, port_at)?)))
}

fn word(message: &[u8], at: usize) -> Option<u32> {
    bytes(message, at).map(u32::from_ne_bytes)
}

fn bytes<const N: usize>(message: &[u8], at: usize) -> Option<[u8; N]> {
    message.get(at..)?.first_chunk().copied()
}
