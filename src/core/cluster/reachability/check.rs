//! When one peer gets requests, and which ones.

use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::NodeId;

use super::path_mtu::PathMtu;
use super::pulse::{Liveness, MAX_ROUND_TRIP, Pulse, TICK};
use super::{Peer, Reply, Requests};

/// The interval between rounds, unless a packet of full size is lost.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// The rounds to a dead peer become up to so many times rarer. Gossip tells at once if it returns with its agent.
const MAX_BACKOFF: u32 = 10;

/// The interval between requests to a watched peer, and between rounds that have lost a packet.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between requests to a watched peer that is lost.
const LOST_INTERVAL: Duration = Duration::from_secs(1);

/// How many requests a lost peer gets at short intervals after news about it. A node that returns needs a moment to know this one.
const REQUESTS_AFTER_NEWS: u8 = 25;

/// The size of a request that measures no MTU, in bytes.
pub const SMALL_ECHO: u16 = 120;

/// Packets with a foreign source address don't arrive from a peer if its direct replies are missing for this time.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub(super) struct PeerCheck {
    pub(super) peer: Peer,
    pub(super) mtu: PathMtu,
    pub(super) pulse: Pulse,
    /// It differs between peers, so that the replies of a thousand peers don't always arrive together.
    round_interval: Duration,
    /// `None` until the first round.
    sent: Option<Sent>,
    /// The sizes of the latest round.
    sizes: Vec<u16>,
    /// How many of [`REQUESTS_AFTER_NEWS`] are left.
    urgent: u8,
    /// The time of the latest direct request with a reply.
    direct_reply: Option<Duration>,
}

/// All that a report says about one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CheckResult {
    pub(super) vtep: IpAddr,
    pub(super) liveness: Liveness,
    /// The time of the first request without a reply, if the peer is silent or lost.
    pub(super) silent_since: Option<Duration>,
    pub(super) has_departed: bool,
    pub(super) is_lossy: bool,
    pub(super) is_direct: Option<bool>,
    pub(super) mtu: Option<u16>,
}

/// When requests were sent.
#[derive(Debug, Clone, Copy)]
struct Sent {
    first_round: Duration,
    latest_round: Duration,
    latest: Duration,
}

impl PeerCheck {
    pub(super) fn new(node: NodeId, peer: Peer) -> Self {
        let [.., byte] = *node.as_bytes();
        let round_interval = ROUND_INTERVAL + Duration::from_millis(u64::from(byte) * 4);
        let (pulse, sent, sizes, urgent, direct_reply) = Default::default();
        Self { peer, mtu: PathMtu::new(peer.mtu), pulse, round_interval, sent, sizes, urgent, direct_reply }
    }

    pub(super) fn update(&mut self, peer: Peer) {
        if peer.hearsay != self.peer.hearsay && !peer.hearsay.has_departed {
            self.urgent = REQUESTS_AFTER_NEWS;
        }
        // Gaps from the rare rounds would be minutes old.
        if peer.is_watched != self.peer.is_watched {
            self.pulse.loss.restart();
        }
        self.peer = peer;
        self.mtu.set_limit(peer.mtu);
    }

    pub(super) fn replied(&mut self, [reply, direct_reply]: [Option<Reply>; 2], now: Duration) {
        self.direct_reply = direct_reply.map(|reply| reply.sent_at);
        let (Some(sent), Some(Reply { sent_at, size })) = (self.sent, reply) else { return };
        if sent_at > sent.latest {
            return;
        }
        self.pulse.replied(sent_at, now);
        if size != SMALL_ECHO {
            self.mtu.replied(sent_at, size);
        }
    }

    /// Whether a reply may be on its way.
    pub(super) fn awaits_reply(&self, now: Duration) -> bool {
        let is_open = self.pulse.unanswered_since().is_some() || !self.mtu.is_settled();
        is_open && self.sent.is_some_and(|sent| now <= sent.latest + MAX_ROUND_TRIP)
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.next_request(now) <= now
    }

    /// Returns the requests to send now, and records them.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Requests> {
        if !self.is_due(now) {
            return None;
        }
        let is_round = self.next_round(now) <= now;
        let sent = self.sent.get_or_insert(Sent { first_round: now, latest_round: now, latest: now });
        sent.latest = now;
        if is_round {
            sent.latest_round = now;
            self.sizes = self.mtu.next_round(now);
        }
        let answers = self.pulse.liveness(now) == Liveness::Answers;
        self.urgent = if answers { 0 } else { self.urgent.saturating_sub(1) };
        self.pulse.requested(now);
        // Only the latest reply can be read. That to a small request could hide one that the round waits for.
        let is_measuring = is_round || answers && !self.mtu.is_settled();
        let sizes = if is_measuring { self.sizes.clone() } else { vec![SMALL_ECHO] };
        Some(Requests { vtep: self.peer.vtep, sizes, direct: is_round })
    }

    /// When to read replies or to send a request.
    pub(super) fn next(&self, now: Duration) -> Duration {
        let request = self.next_request(now);
        if self.awaits_reply(now) { request.min(now + TICK) } else { request }
    }

    pub(super) fn result(&self, now: Duration) -> CheckResult {
        let liveness = self.pulse.liveness(now);
        let is_silent = matches!(liveness, Liveness::Silent | Liveness::Lost);
        CheckResult {
            vtep: self.peer.vtep,
            liveness,
            silent_since: if is_silent { self.pulse.unanswered_since() } else { None },
            has_departed: self.peer.hearsay.has_departed,
            is_lossy: self.pulse.loss.is_lossy(),
            is_direct: self.is_direct(now),
            mtu: self.mtu.known(),
        }
    }

    /// Whether one of the latest direct requests got a reply, or nothing if there have been too few of them.
    fn is_direct(&self, now: Duration) -> Option<bool> {
        let sent = self.sent?;
        if self.direct_reply.is_some_and(|reply| sent.latest_round.saturating_sub(reply) < DIRECT_TIMEOUT) {
            return Some(true);
        }
        (now.saturating_sub(sent.first_round) >= DIRECT_TIMEOUT).then_some(false)
    }

    fn next_request(&self, now: Duration) -> Duration {
        let Some(Sent { latest, .. }) = self.sent else { return now };
        let between_rounds = match self.pulse.liveness(now) {
            Liveness::Answers if self.urgent > 0 || self.pulse.is_in_doubt(now) => latest + TICK,
            Liveness::Answers if self.peer.is_watched => after(latest, SHORT_INTERVAL),
            Liveness::Silent => after(latest, SHORT_INTERVAL),
            Liveness::Lost if self.urgent > 0 => after(latest, SHORT_INTERVAL),
            Liveness::Lost if self.peer.is_watched => after(latest, LOST_INTERVAL),
            Liveness::Unknown | Liveness::Answers | Liveness::Lost => Duration::MAX,
        };
        between_rounds.min(self.next_round(now))
    }

    fn next_round(&self, now: Duration) -> Duration {
        let Some(Sent { latest_round, .. }) = self.sent else { return now };
        match self.pulse.liveness(now) {
            Liveness::Unknown => latest_round + SHORT_INTERVAL,
            Liveness::Answers if !self.mtu.is_settled() || self.mtu.is_in_doubt() => {
                latest_round + SHORT_INTERVAL
            }
            Liveness::Lost if self.peer.hearsay.has_departed => {
                let silence =
                    latest_round.saturating_sub(self.pulse.unanswered_since().unwrap_or(latest_round));
                let interval = (silence / 4).clamp(self.round_interval, self.round_interval * MAX_BACKOFF);
                after(latest_round + interval, SHORT_INTERVAL)
            }
            _ => after(latest_round + self.round_interval, SHORT_INTERVAL),
        }
    }
}

/// The next multiple of `interval`. With such times, the agent wakes once for all peers.
fn after(time: Duration, interval: Duration) -> Duration {
    time + interval - Duration::from_nanos((time.as_nanos() % interval.as_nanos()) as u64)
}
