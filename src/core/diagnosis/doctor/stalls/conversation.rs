//! Judges the connections of a container with one other end.
//!
//! A peer that has vanished looks the same from one socket. So a stall counts only with a sign that its peer is still there. A
//! container that only receives sees next to nothing of what is lost, so pings of several sizes measure its path.

use std::net::IpAddr;
use std::time::Duration;

use super::reach::Reach;
use super::socket::{Phase, TcpSocket};
use super::{MAX_CLIENT_WAIT, MIN_AFFECTED, MIN_CLIENT_WAIT, RECENT};

/// The number of timeouts in a row that make a stall. They take at least 1.4 s.
const MIN_TIMEOUTS: u8 = 3;

/// The number of timeouts in a row that make a stall if only one connection has them. They take at least 6 s.
const MIN_TIMEOUTS_ALONE: u8 = 5;

/// The bytes from which on a segment may be too large for a path.
pub(super) const LARGE: u64 = 1000;

/// A number of connections that one client does not open at once, so that its vanishing cannot explain them.
const CROWD: usize = 8;

/// Who the other end is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Inside,
    OutsideClient,
    OutsideServer,
}

/// The connections with one other end on one port of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Conversation {
    pub(super) side: Side,
    pub(super) peer: IpAddr,
    pub(super) port: u16,
    /// A policy or a firewall may admit the connections of one direction only.
    pub(super) is_incoming: bool,
}

/// The kind of data that is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    Large,
    Any,
    /// The answers of a server outside, if it sends any.
    Answers,
    /// The first request, for which a reset comes back.
    Requests,
}

/// The stalled connections of one conversation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stalled {
    pub(super) conversation: Conversation,
    pub(super) loss: Loss,
    pub(super) count: usize,
    /// Whether the container sends the data that is lost.
    pub(super) is_sender: bool,
    pub(super) is_certain: bool,
}

/// The sockets of one conversation.
pub(super) struct Sockets<'a> {
    pub(super) all: Vec<&'a TcpSocket>,
    pub(super) now: Duration,
}

impl Sockets<'_> {
    fn delivered_at(&self, loss: Loss) -> Option<Duration> {
        self.latest(loss, false).map(|(at, _)| at)
    }

    /// The socket that has last delivered data of this kind, of those that have retransmitted or of those that are well.
    fn latest(&self, loss: Loss, struggles: bool) -> Option<(Duration, &TcpSocket)> {
        let chosen =
            self.all.iter().filter(|it| if struggles { it.has_retransmitted } else { !is_troubled(it) });
        chosen.filter_map(|it| Some((delivered_at(it, loss)?, *it))).max_by_key(|(at, _)| *at)
    }

    /// The sockets that best show that the path works, if others are in trouble.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = u64> {
        let has_trouble = self.all.iter().any(|it| is_troubled(it));
        let kinds = [(Loss::Any, false), (Loss::Large, false), (Loss::Large, true)]
            .into_iter()
            .filter(move |_| has_trouble);
        kinds.filter_map(|(loss, struggles)| Some(self.latest(loss, struggles)?.1.id))
    }

    /// Returns the stalled sockets. Retransmissions become rare, so a socket notices late that its path works again. A stall counts
    /// the shorter, the more suggests that.
    pub(super) fn stalls(&self) -> Vec<&TcpSocket> {
        let [large, any] = [Loss::Large, Loss::Any].map(|loss| self.delivered_at(loss));
        let counts = |socket: &&TcpSocket| {
            let has_others_pass =
                (if socket.pending >= LARGE { large } else { any }) > Some(last_sign(socket));
            let lasts = match (matches!(socket.phase, Phase::Open | Phase::OwnClosed), has_others_pass) {
                (true, false) => 2 * RECENT,
                (false, true) => RECENT / 4,
                _ => RECENT,
            };
            // A client that resets its connection leaves no time for more.
            let has_lasted = socket.timeouts + u8::from(socket.phase == Phase::Ended) >= MIN_TIMEOUTS
                || socket.has_gap && socket.since_received > RECENT / 10;
            is_troubled(socket) && has_lasted && self.now < last_sign(socket) + lasts
        };
        self.all.iter().copied().filter(counts).collect()
    }

    pub(super) fn has_lasting_stall(&self) -> bool {
        self.stalls().iter().any(|it| it.phase == Phase::Open && it.timeouts >= MIN_TIMEOUTS_ALONE)
    }

    pub(super) fn stalled(
        &self,
        conversation: Conversation,
        reach: Option<Reach>,
        is_node: bool,
    ) -> Option<Stalled> {
        let mut stalls = self.stalls();
        let is_narrow = matches!(reach, Some(Reach::Narrow(_)));
        // On a congested link, some connections starve while others make their way through the loss.
        let struggled_at = self.latest(Loss::Large, true).map(|(at, _)| at);
        stalls.retain(|it| is_narrow || struggled_at.is_none_or(|at| at + RECENT / 4 < last_sign(it)));
        let is_first_large = |it: &TcpSocket| it.pending >= LARGE && it.acked < LARGE;
        let at_first_large = stalls.iter().filter(|it| is_first_large(it)).count();
        let cannot_have_vanished =
            conversation.side != Side::OutsideClient || reach.is_some() || at_first_large >= CROWD;
        let heard_at = self.all.iter().map(|it| it.at(it.since_heard)).max()?;
        stalls.retain(|socket| {
            let heard_at = if is_node { socket.at(socket.since_heard) } else { heard_at };
            is_narrow
                || socket.has_gap
                || is_first_large(socket) && (socket.peer_has_gap || cannot_have_vanished)
                || heard_at > socket.at(socket.stalled_for) + MIN_CLIENT_WAIT
        });
        let began_at = stalls.iter().map(|it| it.at(it.stalled_for)).max()?;
        let is_large = |it: &&TcpSocket| it.pending >= LARGE || it.has_gap && it.segments_received > 0;
        // A peer that keeps repeating its short request does not even get the acknowledgements.
        let repeats = |socket: &&&TcpSocket| {
            socket.acked <= 1 && socket.received < LARGE && socket.segments_received > u32::from(MIN_TIMEOUTS)
        };
        let acknowledgements_pass =
            2 * stalls.iter().filter(repeats).filter(|it| !it.has_gap).count() <= stalls.len();
        let small_ones_pass = stalls.iter().any(|it| it.has_gap || is_first_large(it))
            || self.delivered_at(Loss::Any) > Some(began_at);
        let only_large = stalls.iter().all(is_large)
            && small_ones_pass
            && acknowledgements_pass
            && self.delivered_at(Loss::Large) < Some(began_at);
        Some(Stalled {
            conversation,
            loss: if is_narrow || only_large { Loss::Large } else { Loss::Any },
            count: stalls.len(),
            is_sender: stalls.iter().any(|it| it.timeouts > 0),
            is_certain: true,
        })
    }

    /// The connections that wait or have waited for more from a server, if no large segment has come from it since.
    pub(super) fn starved(&self) -> Vec<&TcpSocket> {
        let fed_at = self.all.iter().filter(|it| it.receives_large).map(|it| it.at(it.since_received)).max();
        let waits = |socket: &&TcpSocket| {
            let is_waiting = match socket.phase {
                Phase::Unclosed => (MIN_CLIENT_WAIT..RECENT).contains(&socket.since_heard),
                _ => {
                    socket.sent > 0
                        && socket.received < LARGE
                        && socket.since_sent.min(socket.since_received) >= MIN_CLIENT_WAIT
                }
            };
            is_waiting && fed_at < Some(socket.at(socket.since_heard))
        };
        self.all.iter().copied().filter(waits).collect()
    }

    /// Finds connections that are reset after their first request, as by a firewall that inspects data.
    pub(super) fn resets(&self, conversation: Conversation) -> Option<Stalled> {
        let served_at = self.all.iter().filter(|it| it.acked > 1).map(|it| it.at(it.since_sent)).max();
        let counts = |socket: &&&TcpSocket| {
            is_reset(socket) && !conversation.is_incoming && served_at < Some(socket.seen_at)
        };
        let count = self.all.iter().filter(counts).count();
        let is_fault = count >= MIN_AFFECTED
            && 2 * count > self.all.iter().filter(|it| it.phase == Phase::Ended).count();
        is_fault.then_some(Stalled {
            conversation,
            loss: Loss::Requests,
            count,
            is_sender: true,
            is_certain: true,
        })
    }

    /// Finds connections that wait in vain for an outside server. With its data stuck, it cannot close its side either.
    pub(super) fn starves(&self, conversation: Conversation, reach: Option<Reach>) -> Option<Stalled> {
        let starved = (conversation.side == Side::OutsideServer).then(|| self.starved())?;
        let unclosed = starved.iter().filter(|it| it.phase == Phase::Unclosed).count();
        let stalled =
            |loss, count, is_certain| Stalled { conversation, loss, count, is_sender: false, is_certain };
        if matches!(reach, Some(Reach::Narrow(_))) && starved.len() >= MIN_AFFECTED {
            return Some(stalled(Loss::Large, starved.len(), unclosed > 0));
        }
        let is_unanswered = |it: &&TcpSocket| it.phase != Phase::Unclosed && it.since_sent <= MAX_CLIENT_WAIT;
        let is_mute =
            self.all.iter().all(|it| it.segments_received == 0) && starved.iter().any(is_unanswered);
        (is_mute && unclosed >= MIN_AFFECTED).then(|| stalled(Loss::Answers, unclosed, false))
    }
}

/// Whether data has timed out, or the first large segment is missing before later ones.
pub(super) fn is_troubled(socket: &TcpSocket) -> bool {
    socket.timeouts > 0 && socket.pending > 1 || socket.has_gap && !socket.receives_large
}

/// Whether a connection has ended at once after its first data, of which the other end has taken nothing.
pub(super) fn is_reset(socket: &TcpSocket) -> bool {
    (socket.phase, socket.acked, socket.received, socket.timeouts) == (Phase::Ended, 1, 0, 0)
        && socket.sent > 0
}

/// When a socket in trouble has last tried its path.
pub(super) fn last_sign(socket: &TcpSocket) -> Duration {
    socket.at(if socket.timeouts > 0 { socket.since_sent } else { socket.since_heard })
}

/// About when the other end last acknowledged data of this kind.
pub(super) fn delivered_at(socket: &TcpSocket, loss: Loss) -> Option<Duration> {
    let has_delivered = match loss {
        Loss::Large => socket.sends_large && socket.acked >= 2 * LARGE,
        _ => socket.sent > 0 && socket.acked > 1,
    };
    has_delivered.then(|| socket.at(socket.since_sent.max(socket.since_heard).max(socket.stalled_for)))
}
