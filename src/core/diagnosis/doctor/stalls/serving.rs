//! Finds programs that leave their clients without an answer.
//!
//! A socket that has got data and sends none may belong to a long poll or to a one-way stream. So waiting alone is never a fault.
//! It is one if the program does not accept, does not read or resets. If clients only give up or are sent away, there must be a
//! reason to expect an answer: other backends answer on that port, or this one has done so before.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::slow::FirstRequests;
use super::socket::{AcceptQueue, Phase, TcpSocket};
use super::unread::ReceiveQueues;
use super::{MAX_CLIENT_WAIT, MIN_AFFECTED, MIN_CLIENT_WAIT, RECENT};
use crate::diagnosis::doctor::counters::Counters;

/// The time within which a working program accepts, reads and answers an ordinary request.
const PROMPT: Duration = Duration::from_secs(2);

/// The time after an answer in which a segment may be its ACK or a FIN, and the shortest idle timeout of a program.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(750);

/// The sizes of unread data that is no request: nothing, or the `close_notify` of TLS 1.3 or 1.2, each also with a FIN.
const NO_REQUEST: [u64; 6] = [0, 1, 24, 25, 31, 32];

/// How long unread requests count after the program has answered others.
const UNREAD_LASTS: Duration = Duration::from_secs(5);

/// How long it is remembered that another backend answers.
const SIBLING_LASTS: Duration = Duration::from_secs(60);

/// The maximum size of a request. More data is a stream.
const MAX_REQUEST_BYTES: u64 = 32 << 10;
const MAX_REQUEST_SEGMENTS: u32 = 24;

/// How many failures of one port are kept, and how many connections in use.
const MAX_FAILURES: usize = 1000;

/// The way in which a server fails its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerFault {
    /// It leaves them in the accept queue.
    Unaccepted,
    /// It has not read the request when the client gives up.
    Unread,
    /// It reads nothing on connections that stay open.
    StoppedReading,
    /// It has read the request, and does not notice that the client gives up.
    Held,
    /// The client gives up.
    Unanswered,
    /// It answers, but many clients give up first.
    Slow,
    /// It resets the connection without a byte.
    Reset,
    /// It closes the connection without a byte.
    Closed,
}

/// A port whose clients get no answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnservedPort {
    pub(super) port: u16,
    pub(super) how: ServerFault,
    /// The client of each connection that has suffered.
    pub(super) clients: Vec<IpAddr>,
    pub(super) is_certain: bool,
    pub(super) is_queue_full: bool,
    pub(super) sibling_answers: bool,
}

/// The ports on which a container listens.
#[derive(Debug, Default)]
pub(super) struct Serving {
    is_backend: bool,
    ports: BTreeMap<u16, Port>,
    /// As of the last listing: the connections that a program has reset, and the segments with new data or a FIN that were sent.
    aborts: u64,
    segments_sent: u64,
    /// The connections that have ended with a reset since then. Only the counters show which end has sent it.
    reset: Vec<TcpSocket>,
    /// The connections that had got a request lately when this look listed them.
    pub(super) in_use: BTreeMap<u64, TcpSocket>,
}

#[derive(Debug, Default)]
struct Port {
    /// When the program last sent data, and when it last did so soon after a request.
    sent_at: Option<Duration>,
    answered_at: Option<Duration>,
    sibling_answered_at: Option<Duration>,
    failures: BTreeMap<u64, Failure>,
    /// Whether a connection has left the accept queue during this look.
    accepts: bool,
    /// The clients that were in the accept queue during this look.
    queued: BTreeMap<u64, TcpSocket>,
    is_queue_full: bool,
    /// The clients that wait for their first byte in this listing and since when, and whether some have done so for long.
    waiting: Vec<(IpAddr, Duration)>,
    has_patient_clients: bool,
    outcomes: Outcomes,
    receive_queues: ReceiveQueues,
    first_requests: FirstRequests,
}

/// How connections have ended in the last looks: after an answer, or with a reset in its place.
#[derive(Debug, Default)]
struct Outcomes {
    answered: u64,
    reset: u64,
    reset_at: Option<Duration>,
    /// The resets of listed connections that have followed a request, less those that may have followed an answer.
    interruptions: i64,
    /// Whether clients send more than once, as with TLS. Otherwise the first data that they get is their answer.
    has_dialogues: bool,
}

#[derive(Debug, Clone, Copy)]
struct Failure {
    how: ServerFault,
    client: IpAddr,
    at: Duration,
}

impl Serving {
    pub(super) fn begin(&mut self, is_backend: bool) {
        self.is_backend = is_backend;
        self.reset.clear();
        for port in self.ports.values_mut() {
            (port.accepts, port.queued) = Default::default();
        }
    }

    pub(super) fn list(&mut self, queues: &[AcceptQueue], counters: &Counters, now: Duration) {
        self.count(counters);
        let mut before = std::mem::take(&mut self.ports);
        for queue in queues {
            let port = self.ports.entry(queue.port).or_insert_with(|| {
                let mut port = before.remove(&queue.port).unwrap_or_default();
                port.receive_queues.list();
                port.first_requests.forget_old(now);
                port.failures.retain(|_, failure| now < failure.at + RECENT);
                if port.outcomes.reset_at.is_none_or(|at| now >= at + RECENT) {
                    port.outcomes = Outcomes::default();
                }
                Port { is_queue_full: false, waiting: Vec::new(), has_patient_clients: false, ..port }
            });
            port.is_queue_full |= queue.is_full;
        }
    }

    fn count(&mut self, counters: &Counters) {
        let growth = |before: &mut u64, names: &[&str]| {
            let now = counters.sum(names).unwrap_or(*before);
            now.saturating_sub(std::mem::replace(before, now))
        };
        let aborts = growth(&mut self.aborts, &["TcpExtTCPAbortOnData", "TcpExtTCPAbortOnClose"]);
        let segments_sent = growth(&mut self.segments_sent, &["TcpExtTCPOrigDataSent"]);
        let ended = self.reset.len() as u64;
        let is_by_program = 2 * aborts >= ended;
        // Some servers end each connection with a reset after they have answered.
        let is_mute = 2 * segments_sent < ended;
        for socket in self.reset.drain(..) {
            let how = match socket.phase {
                Phase::Aborted if !is_mute => continue,
                _ if is_by_program => ServerFault::Reset,
                _ => ServerFault::Closed,
            };
            self.ports.entry(socket.own.port()).and_modify(|port| port.fail(&socket, how));
        }
    }

    /// Records a socket, and returns whether the other end has opened the connection.
    pub(super) fn see(&mut self, socket: &TcpSocket) -> bool {
        let Some(port) = self.ports.get_mut(&socket.own.port()) else { return false };
        let is_reset = match socket.phase {
            Phase::Aborted => true,
            // The program has sent no FIN, or the request has come after it.
            Phase::Ended => has_unanswered_request(socket) && (socket.acked == 0 || socket.received == 0),
            _ => false,
        };
        if matches!(socket.phase, Phase::Open | Phase::PeerClosed) && !socket.has_owner {
            // A client that has left at once without a word only wanted to know whether the port is open.
            if socket.phase == Phase::Open
                || socket.segments_received > 0
                || socket.client_wait() >= MIN_CLIENT_WAIT
            {
                port.queued.insert(socket.id, *socket);
            }
            return true;
        }
        port.accepts |= port.queued.remove(&socket.id).is_some() || socket.phase == Phase::Aborted;
        port.receive_queues.see(socket);
        port.first_requests.see(socket);
        let listed = self.in_use.remove(&socket.id);
        let has_request = socket.received > 0 && socket.since_received <= MAX_CLIENT_WAIT;
        if matches!(socket.phase, Phase::Ended | Phase::Aborted) {
            port.count(socket, is_reset, listed.as_ref());
        } else if socket.phase == Phase::Open && has_request && self.in_use.len() < MAX_FAILURES {
            self.in_use.insert(socket.id, *socket);
        }
        if is_reset && (socket.phase == Phase::Aborted || socket.since_received < MIN_CLIENT_WAIT) {
            self.reset.push(*socket);
        } else {
            port.see(socket);
        }
        true
    }

    pub(super) fn is_suspect(&self, now: Duration) -> bool {
        let is_silent = |port: &Port| !port.has_sent_within(PROMPT, now);
        let is_suspect = |port: &Port| {
            let can_compare = self.is_backend || port.answered_at.is_some();
            !port.accepts
                && port.queued.values().any(|it| is_silent(port) || it.since_received >= MIN_CLIENT_WAIT)
                || port.unaccepted().is_some()
                || port.receive_queues.is_suspect(port.sent_at)
                || port.failures(now).any(|failure| can_compare || failure.how != ServerFault::Closed)
                || port.slow().is_some()
                || can_compare
                    && !port.has_patient_clients
                    && port
                        .waiting
                        .iter()
                        .any(|(_, since)| is_silent(port) || now >= *since + MIN_CLIENT_WAIT)
        };
        self.ports.iter().any(|(number, port)| is_suspect(port) || is_silent(port) && self.has_reset(*number))
            || self.resets_some(now)
    }

    pub(super) fn listens(&self) -> bool {
        !self.ports.is_empty()
    }

    /// Whether 2 % of a port's connections are reset. A server that resets over 80 % may always close so, unless it interrupts its clients.
    pub(super) fn resets_some(&self, now: Duration) -> bool {
        self.ports.values().any(|port| {
            let Outcomes { answered, reset, reset_at, interruptions, .. } = port.outcomes;
            let is_fault = answered < 50 * reset && (interruptions > 0 || reset <= 4 * answered);
            is_fault && reset_at.is_some_and(|at| now < at + RECENT)
        })
    }

    pub(super) fn doubtful_ports(&self, now: Duration) -> Vec<u16> {
        let is_doubtful = |(number, port): &(&u16, &Port)| {
            let may_fail = !port.waiting.is_empty() || self.has_reset(**number);
            !port.sibling_answers(now)
                && (port.failures(now).next().is_some() || may_fail && !port.has_sent_within(PROMPT, now))
        };
        self.ports.iter().filter(is_doubtful).map(|(number, _)| *number).collect()
    }

    fn has_reset(&self, port: u16) -> bool {
        self.reset.iter().any(|socket| socket.own.port() == port)
    }

    pub(super) fn answers(&self, port: u16, now: Duration) -> bool {
        self.ports.get(&port).and_then(|port| port.answered_at).is_some_and(|at| now < at + RECENT)
    }

    pub(super) fn note_sibling(&mut self, port: u16, now: Duration) {
        self.ports.entry(port).and_modify(|port| port.sibling_answered_at = Some(now));
    }

    pub(super) fn unserved(&self, now: Duration) -> impl Iterator<Item = UnservedPort> {
        self.ports.iter().filter_map(move |(number, port)| {
            let (how, clients, is_certain) = port
                .unaccepted()
                .or_else(|| port.unanswered(now))
                .or_else(|| port.unread())
                .or_else(|| port.slow())?;
            let is_queue_full = port.is_queue_full;
            let sibling_answers = port.sibling_answers(now);
            Some(UnservedPort { port: *number, how, clients, is_certain, is_queue_full, sibling_answers })
        })
    }
}

impl Port {
    /// Counts a connection that has ended. `listed` is the same connection in an earlier listing.
    fn count(&mut self, socket: &TcpSocket, is_reset: bool, listed: Option<&TcpSocket>) {
        let TcpSocket { sent, since_sent, since_received, .. } = *socket;
        if !is_reset && (sent == 0 || NO_REQUEST.contains(&socket.unread)) {
            self.outcomes.answered += u64::from(sent > 0);
            self.outcomes.has_dialogues |= socket.segments_received > 1;
            return;
        }
        let is_prompt = since_sent < PROMPT && (sent == 0 || since_received < MIN_IDLE_TIMEOUT);
        let waits = |it: &TcpSocket| it.sent == 0 || it.since_received < it.since_sent;
        let has_waited = listed.is_some_and(|it| waits(it) && socket.at(since_sent) < it.seen_at);
        let is_reused = listed.is_some_and(|it| it.sent > 0 && it.segments_received > 1);
        let was_in_use = has_waited && since_received <= MAX_CLIENT_WAIT || is_reused && is_prompt;
        let is_due = was_in_use || is_prompt && (sent == 0 || self.outcomes.has_dialogues);
        // A request acknowledges all earlier answers.
        if is_due && socket.pending == 0 && since_received <= since_sent {
            self.outcomes.reset += 1;
            self.outcomes.reset_at = Some(socket.seen_at);
            let is_request = has_waited || socket.unread > 0 || since_sent >= since_received + MIN_PAUSE;
            self.outcomes.interruptions += i64::from(was_in_use) * if is_request { 1 } else { -1 };
        }
    }

    fn see(&mut self, socket: &TcpSocket) {
        if socket.sent > 0 || socket.pending > 1 {
            let at = Some(socket.at(socket.since_sent));
            self.sent_at = self.sent_at.max(at);
            if socket.segments_received > 0 && socket.since_received < socket.since_sent + PROMPT {
                self.answered_at = self.answered_at.max(at);
            }
            self.failures.remove(&socket.id);
        }
        // A request that has not arrived whole is the network's fault.
        if !has_unanswered_request(socket) || socket.has_gap || socket.received == 0 {
            return;
        }
        let waited = socket.since_received;
        let client_wait = socket.client_wait();
        let has_given_up = (MIN_CLIENT_WAIT..=MAX_CLIENT_WAIT).contains(&client_wait);
        let is_stuck = waited >= PROMPT && socket.since_heard >= MIN_CLIENT_WAIT;
        match socket.phase {
            Phase::Open if waited > MAX_CLIENT_WAIT => self.has_patient_clients = true,
            Phase::Open if self.waiting.len() < MAX_FAILURES => {
                self.waiting.push((socket.other.ip(), socket.at(waited)));
            }
            Phase::PeerClosed
                if is_stuck && client_wait >= MIN_CLIENT_WAIT && socket.unread >= socket.received =>
            {
                self.fail(socket, ServerFault::Unread);
            }
            Phase::PeerClosed if has_given_up && is_stuck => self.fail(socket, ServerFault::Held),
            Phase::PeerClosed if has_given_up => self.fail(socket, ServerFault::Unanswered),
            Phase::Ended if self.failures.contains_key(&socket.id) => {}
            Phase::Ended if has_given_up => self.fail(socket, ServerFault::Unanswered),
            Phase::Ended if waited < MIN_CLIENT_WAIT => self.fail(socket, ServerFault::Closed),
            _ => {}
        }
    }

    fn fail(&mut self, socket: &TcpSocket, how: ServerFault) {
        if socket.since_heard < RECENT {
            let failure = Failure { how, client: socket.other.ip(), at: socket.at(socket.since_heard) };
            self.failures.insert(socket.id, failure);
        }
        if self.failures.len() > MAX_FAILURES {
            self.failures.pop_first();
        }
    }

    fn has_sent_within(&self, time: Duration, now: Duration) -> bool {
        self.sent_at.is_some_and(|at| now < at + time)
    }

    fn sibling_answers(&self, now: Duration) -> bool {
        self.sibling_answered_at.is_some_and(|at| now < at + SIBLING_LASTS)
    }

    /// The recent failures since the program last sent anything.
    fn failures(&self, now: Duration) -> impl Iterator<Item = &Failure> {
        self.failures.values().filter(move |failure| {
            let lasts = if failure.how == ServerFault::Unread { UNREAD_LASTS } else { Duration::ZERO };
            now < failure.at + RECENT && self.sent_at.is_none_or(|sent_at| sent_at < failure.at + lasts)
        })
    }

    /// Returns the failure of clients that are stuck in the accept queue. A queue that moves belongs to a busy program, which is no
    /// fault until its clients give up there.
    fn unaccepted(&self) -> Option<(ServerFault, Vec<IpAddr>, bool)> {
        let longest = self.queued.values().map(|it| it.since_received).max()?;
        let has_given_up =
            |it: &TcpSocket| it.phase == Phase::PeerClosed && it.client_wait() >= MIN_CLIENT_WAIT;
        let given_up = self.queued.values().filter(|it| has_given_up(it)).count();
        let is_certain = self.is_queue_full || longest > MAX_CLIENT_WAIT || given_up > 0;
        let clients = Vec::from_iter(self.queued.values().map(|it| it.other.ip()));
        let is_stuck =
            !self.accepts && longest >= PROMPT && (self.is_queue_full || clients.len() >= MIN_AFFECTED);
        (is_stuck || given_up >= MIN_AFFECTED).then_some((ServerFault::Unaccepted, clients, is_certain))
    }

    fn unread(&self) -> Option<(ServerFault, Vec<IpAddr>, bool)> {
        let clients = self.receive_queues.stalled_clients(self.sent_at)?;
        let is_certain = clients.len() >= MIN_AFFECTED;
        Some((ServerFault::StoppedReading, clients, is_certain))
    }

    /// While the program sends nothing, [`Self::unanswered`] judges it. Clients that leave a long poll are no fault.
    fn slow(&self) -> Option<(ServerFault, Vec<IpAddr>, bool)> {
        let (clients, is_certain) = self.first_requests.impatient_clients()?;
        (is_certain || !self.has_patient_clients).then_some((ServerFault::Slow, clients, is_certain))
    }

    fn unanswered(&self, now: Duration) -> Option<(ServerFault, Vec<IpAddr>, bool)> {
        let count = |how| self.failures(now).filter(|failure| failure.how == how).count();
        let mut clients = Vec::from_iter(self.failures(now).map(|failure| failure.client));
        if let Some(how) =
            [ServerFault::Unread, ServerFault::Reset].into_iter().find(|how| count(*how) >= MIN_AFFECTED)
        {
            return Some((how, clients, true));
        }
        let is_closed = 2 * (count(ServerFault::Closed) + count(ServerFault::Reset)) > clients.len();
        let how = if is_closed { ServerFault::Closed } else { ServerFault::Unanswered };
        let are_many = clients.len() >= MIN_AFFECTED;
        let sibling_answers = self.sibling_answers(now);
        if are_many && sibling_answers {
            return Some((how, clients, true));
        }
        let is_likely = if sibling_answers {
            // One client that sends request after request fails only once or twice during a look.
            let has_given_up = !clients.is_empty() && !is_closed;
            clients.extend(
                self.waiting
                    .iter()
                    .filter(|(_, since)| now >= *since + MIN_CLIENT_WAIT)
                    .map(|(client, _)| client),
            );
            has_given_up && clients.len() > 1
        } else {
            are_many && self.answered_at.is_some() || count(ServerFault::Held) >= MIN_AFFECTED
        };
        (is_likely && !self.has_patient_clients).then_some((how, clients, false))
    }
}

fn has_unanswered_request(socket: &TcpSocket) -> bool {
    socket.sent == 0
        && socket.pending <= 1
        && socket.received <= MAX_REQUEST_BYTES
        && (1..=MAX_REQUEST_SEGMENTS).contains(&socket.segments_received)
}
