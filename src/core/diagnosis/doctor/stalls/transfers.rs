//! Finds data that the network does not deliver, although handshakes pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::conversation::{
    Conversation, LARGE, Loss, Side, Sockets, Stalled, delivered_at, is_reset, is_troubled, last_sign,
};
use super::reach::Reach;
use super::socket::{Phase, TcpSocket};
use super::{MIN_AFFECTED, RECENT};

/// How many sockets are kept of those in trouble, and how many of the others.
const MAX_KEPT: usize = 4096;

/// The sockets of one look that have been active lately.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    subnets: Vec<IpNet>,
    troubled: BTreeMap<u64, (Conversation, TcpSocket)>,
    well: BTreeMap<u64, (Conversation, TcpSocket)>,
    /// How many sockets of this listing `well` has no room for.
    left_out: usize,
}

impl Transfers {
    pub(super) fn begin(&mut self, subnets: Vec<IpNet>) {
        self.subnets = subnets;
    }

    pub(super) fn list(&mut self, now: Duration) {
        for sockets in [&mut self.troubled, &mut self.well] {
            sockets
                .retain(|_, (_, socket)| socket.phase == Phase::Ended && now < socket.seen_at + 2 * RECENT);
        }
        self.left_out = 0;
    }

    pub(super) fn see(&mut self, socket: &TcpSocket, is_incoming: bool) {
        if matches!(socket.phase, Phase::Opening | Phase::Aborted)
            || socket.since_heard > 2 * RECENT && !is_troubled(socket)
        {
            return;
        }
        let (kept, others) = match is_troubled(socket) {
            true => (&mut self.troubled, &mut self.well),
            false => (&mut self.well, &mut self.troubled),
        };
        if socket.phase == Phase::Ended {
            others.remove(&socket.id);
        }
        if kept.len() >= MAX_KEPT {
            self.left_out += usize::from(!is_troubled(socket));
            return;
        }
        let peer = socket.other.ip();
        let side = match is_incoming {
            _ if self.subnets.iter().any(|subnet| subnet.contains(&peer)) => Side::Inside,
            true => Side::OutsideClient,
            false => Side::OutsideServer,
        };
        let port = if is_incoming { socket.own.port() } else { socket.other.port() };
        kept.insert(socket.id, (Conversation { side, peer, port, is_incoming }, *socket));
    }

    /// Ends a look, and keeps only the sockets that prove a working path. Stalled sockets outlast their fault, so without that
    /// proof the finding would return when the traffic pauses.
    pub(super) fn end(&mut self) {
        let witnesses =
            BTreeSet::from_iter(self.conversations(Duration::ZERO).values().flat_map(Sockets::witnesses));
        self.troubled.clear();
        self.well.retain(|id, _| witnesses.contains(id));
        self.well.values_mut().for_each(|(_, socket)| socket.phase = Phase::Ended);
    }

    pub(super) fn is_suspect(&self, now: Duration) -> bool {
        self.are_many(|it| it.stalled_for.max(it.since_heard) < RECENT / 4, now)
            || self.well.values().any(|(conversation, it)| is_reset(it) && !conversation.is_incoming)
            || !self.stalled(&BTreeMap::new(), |_| false, now).is_empty()
    }

    /// Whether enough such connections are in trouble. A busy public server always has some whose clients have vanished.
    fn are_many(&self, counts: impl Fn(&TcpSocket) -> bool, now: Duration) -> bool {
        let stalls = || self.troubled.values().filter(|(_, it)| counts(it));
        let of_clients =
            stalls().filter(|(conversation, _)| conversation.side == Side::OutsideClient).count();
        stalls().count() - of_clients >= MIN_AFFECTED
            || of_clients >= MIN_AFFECTED && 10 * of_clients >= self.clients_that_are_well(Loss::Large, now)
    }

    pub(super) fn paths_to_measure(&self, now: Duration) -> BTreeMap<IpAddr, u16> {
        let are_many = self.are_many(|it| now < last_sign(it) + 2 * RECENT, now);
        let conversations = self.conversations(now).into_iter().filter(|(conversation, sockets)| {
            let stalls = || sockets.stalls().iter().any(|it| it.has_gap || it.pending >= LARGE);
            match conversation.side {
                Side::Inside => false,
                Side::OutsideClient => are_many && stalls(),
                Side::OutsideServer => stalls() || sockets.starved().len() >= MIN_AFFECTED,
            }
        });
        let size =
            |sockets: &Sockets<'_>| sockets.all.iter().map(|it| it.packet_size).max().filter(|it| *it > 0);
        conversations
            .filter_map(|(conversation, sockets)| Some((conversation.peer, size(&sockets)?)))
            .collect()
    }

    /// Returns the stalled conversations. `is_node` tells the addresses of nodes, which stand for many clients or backends.
    pub(super) fn stalled(
        &self,
        reaches: &BTreeMap<IpAddr, Reach>,
        is_node: impl Fn(IpAddr) -> bool,
        now: Duration,
    ) -> Vec<Stalled> {
        let found = self.conversations(now).into_iter().filter_map(|(conversation, sockets)| {
            if conversation.side == Side::OutsideClient && !sockets.all.iter().any(|it| is_troubled(it)) {
                return None;
            }
            let reach = reaches.get(&conversation.peer).copied();
            let is_node = is_node(conversation.peer);
            // The backends of a published port speak for themselves.
            let unanswered = || {
                sockets
                    .resets(conversation)
                    .or_else(|| sockets.starves(conversation, reach))
                    .filter(|_| !is_node)
            };
            Some((
                sockets.stalled(conversation, reach, is_node).or_else(unanswered)?,
                sockets.has_lasting_stall(),
            ))
        });
        let found = Vec::from_iter(found);
        let mut sums = BTreeMap::<Side, usize>::new();
        found.iter().for_each(|(it, _)| *sums.entry(it.conversation.side).or_default() += it.count);
        let [large, any] = [Loss::Large, Loss::Any].map(|loss| self.clients_that_are_well(loss, now));
        let judged = found.into_iter().filter_map(|(stalled, is_lasting)| {
            let sum = sums[&stalled.conversation.side];
            let is_large = stalled.loss == Loss::Large;
            let (is_fault, is_certain) = match stalled.conversation.side {
                Side::OutsideClient if is_large => (sum >= MIN_AFFECTED && 10 * sum >= large, true),
                Side::OutsideClient => (sum >= MIN_AFFECTED && 10 * sum >= any, sum > any),
                _ => (sum >= MIN_AFFECTED || is_lasting, sum >= MIN_AFFECTED),
            };
            is_fault.then_some(Stalled { is_certain: stalled.is_certain && is_certain, ..stalled })
        });
        judged.collect()
    }

    /// The number of connections on which clients outside have lately got what others lose.
    fn clients_that_are_well(&self, loss: Loss, now: Duration) -> usize {
        let of_clients =
            self.well.values().filter(|(conversation, _)| conversation.side == Side::OutsideClient);
        let count =
            of_clients.filter(|(_, it)| delivered_at(it, loss).is_some_and(|at| now < at + RECENT)).count();
        count + count * self.left_out / MAX_KEPT
    }

    fn conversations(&self, now: Duration) -> BTreeMap<Conversation, Sockets<'_>> {
        let mut conversations = BTreeMap::new();
        for (conversation, socket) in self.troubled.values().chain(self.well.values()) {
            conversations
                .entry(*conversation)
                .or_insert_with(|| Sockets { all: Vec::new(), now })
                .all
                .push(socket);
        }
        conversations
    }
}
