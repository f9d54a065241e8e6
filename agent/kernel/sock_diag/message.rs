//! Interprets the kernel's message about one socket.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::{DecodeError, Parseable as _};
use netlink_packet_sock_diag::constants::*;
use netlink_packet_sock_diag::inet::nlas::{Nla, TcpInfo, TcpInfoBuffer};
use netlink_packet_sock_diag::inet::{InetResponse, InetResponseHeader};
use overlay_core::diagnosis::doctor::{AcceptQueue, Phase, TcpSocket};

/// How long the kernel keeps a socket in FIN-WAIT-2 that no program has, unless `tcp_fin_timeout` is changed.
const FIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The bit `TCPI_OPT_TIMESTAMPS`.
const TIMESTAMPS: u8 = 1;

/// A segment of so many bytes has passed all but the narrowest paths.
const LARGE_SEGMENT: u32 = 1200;

/// What the kernel assumes of the other end's segments until a larger one arrives.
const INITIAL_MSS: u32 = 536;

/// The offset of `idiag_expires`. The library drops that field for a socket that no program has.
const EXPIRES: usize = 52;

/// A row of a table of sockets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    pub(crate) other: SocketAddr,
    /// A state of TCP. A UDP socket with a fixed peer is established.
    pub(crate) state: u8,
    /// The received bytes that are not read yet, or the length of a listener's accept queue.
    pub(crate) queued: usize,
    pub(crate) inode: u64,
}

pub(crate) struct Message {
    pub(super) header: InetResponseHeader,
    info: Option<TcpInfo>,
    holds_memory: bool,
    expires: Duration,
}

impl Message {
    pub(super) fn parse(body: &[u8]) -> Result<Self, DecodeError> {
        let InetResponse { header, nlas } = InetResponse::parse(body)?;
        let expires = body[EXPIRES..].first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
        let mut message = Self { header, info: None, holds_memory: false, expires: millis(expires) };
        for attribute in nlas {
            match attribute {
                Nla::TcpInfo(info) => message.info = Some(info),
                Nla::LegacyMemInfo(memory) => message.holds_memory = memory.receive_queue > 0,
                _ => {}
            }
        }
        Ok(message)
    }

    /// The socket's own address. An IPv4-mapped IPv6 address becomes an IPv4 address.
    pub(crate) fn own(&self) -> SocketAddr {
        let id = &self.header.socket_id;
        SocketAddr::new(id.source_address.to_canonical(), id.source_port)
    }

    pub(super) fn other(&self) -> SocketAddr {
        let id = &self.header.socket_id;
        SocketAddr::new(id.destination_address.to_canonical(), id.destination_port)
    }

    pub(super) fn row(&self) -> Row {
        let (own, header) = (self.own(), &self.header);
        Row {
            address: own.ip(),
            port: own.port(),
            other: self.other(),
            state: header.state,
            queued: header.recv_queue as usize,
            inode: header.inode.into(),
        }
    }

    /// For a listening socket, the two queues are the length of the accept queue and its limit.
    pub(super) fn queue(&self) -> AcceptQueue {
        AcceptQueue { port: self.own().port(), is_full: self.header.recv_queue > self.header.send_queue }
    }

    pub(super) fn socket(self, now: Duration) -> Option<TcpSocket> {
        let (own, other, header) = (self.own(), self.other(), self.header);
        let phase = match header.state {
            TCP_SYN_SENT => Phase::Opening,
            TCP_ESTABLISHED => Phase::Open,
            TCP_CLOSE_WAIT => Phase::PeerClosed,
            TCP_FIN_WAIT2 if self.info.is_none() => Phase::Unclosed,
            TCP_FIN_WAIT1 | TCP_FIN_WAIT2 => Phase::OwnClosed,
            TCP_LAST_ACK | TCP_CLOSING => Phase::BothClosed,
            // `tcp_disconnect` clears the other port, and most of the counters.
            TCP_CLOSE if other.port() == 0 => Phase::Aborted,
            TCP_CLOSE => Phase::Ended,
            _ => return None,
        };
        let is_aborted = phase == Phase::Aborted;
        let info = self.info.or_else(|| TcpInfo::parse(&[0; size_of::<TcpInfoBuffer>()]).ok())?;

        let since_sent = millis(info.last_data_sent);
        let sent = info.bytes_sent.saturating_sub(info.bytes_retrans);
        let mss = info.snd_mss;
        let pending = match phase {
            Phase::Ended => sent.saturating_sub(info.bytes_acked),
            Phase::Aborted => header.send_queue.saturating_sub(info.notsent_bytes).into(),
            _ => header.send_queue.into(),
        };
        let rto = Duration::from_micros(info.rto.into());
        let growth = |timeouts: u8| 1_u32 << timeouts.min(9);
        // Each timeout doubles the wait. What the container's own firewall drops is tried again by the timer of window probes,
        // which leaves the RTO as it is.
        let (timeouts, earlier_waits) = match info.snd_wnd {
            window if window < mss && phase != Phase::Opening => (0, Duration::ZERO),
            _ if info.retransmits > 0 => (info.retransmits, rto - rto / growth(info.retransmits)),
            _ if pending > 0 => (info.probes, rto * (growth(info.probes) - 1)),
            _ => (0, Duration::ZERO),
        };
        let headers = (if other.is_ipv4() { 40 } else { 60 }) + 12 * u32::from(info.options & TIMESTAMPS);
        Some(TcpSocket {
            id: u64::from_ne_bytes(header.socket_id.cookie),
            seen_at: now,
            own,
            other,
            phase,
            has_owner: header.inode != 0,
            sent: if is_aborted { info.delivery_rate.min(1) + pending } else { sent },
            acked: info.bytes_acked,
            pending,
            received: info.bytes_received,
            unread: header.recv_queue.into(),
            segments_received: info.data_segs_in,
            packet_size: if mss == 0 { 0 } else { u16::try_from(mss + headers).unwrap_or(u16::MAX) },
            sends_large: 3 * info.bytes_sent > 2 * u64::from(mss) * u64::from(info.data_segs_out),
            receives_large: info.rcv_mss >= mss.clamp(INITIAL_MSS + 1, LARGE_SEGMENT),
            has_retransmitted: info.bytes_retrans > 0,
            peer_has_gap: info.sacked > 0,
            // With nothing to read, only segments behind a gap take memory.
            has_gap: self.holds_memory && header.recv_queue == 0 && info.rcv_ooopack > 0,
            timeouts,
            stalled_for: if timeouts > 0 { since_sent + earlier_waits } else { Duration::ZERO },
            since_sent,
            since_received: millis(if is_aborted { info.last_ack_recv } else { info.last_data_recv }),
            since_heard: match phase {
                Phase::Unclosed => FIN_TIMEOUT.saturating_sub(self.expires),
                Phase::Aborted => Duration::ZERO,
                _ => millis(info.last_ack_recv.min(info.last_data_recv)),
            },
        })
    }
}

fn millis(millis: u32) -> Duration {
    Duration::from_millis(millis.into())
}
