//! SWIM between the hollow members and the agents. Each member chooses its partners at random, so an agent receives as many probes,
//! and as many copies of each update, as one member sends.

use std::time::Duration;

use foca::{Header, Member, Message, State};
use overlay_api::model::NodeId;
use rand::seq::IteratorRandom as _;

use super::crowd::{Crowd, Timer};
use super::swim_state::MAX_UPDATES;
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::membership::{PROBE_PERIOD, config};
use crate::gossip::wire::Payload;

/// The number of members to which the SWIM library sends its updates in each interval.
const GOSSIP_FANOUT: usize = 3;
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

impl Crowd {
    /// How often an agent has declared a living hollow member down.
    pub(crate) const fn false_verdicts(&self) -> usize {
        self.swim.false_verdicts
    }

    /// Takes a state if it is news, and passes it on.
    pub(super) fn spread(&mut self, state: Member<MemberIdentity>) -> bool {
        let rank = |it: &Member<MemberIdentity>| {
            let incarnation = if it.state() == State::Down { u16::MAX } else { it.incarnation() };
            (it.id().generation, it.id().renewal, incarnation, it.state() == State::Suspect)
        };
        let node = state.id().node();
        if self.swim.states.get(&node).is_some_and(|known| rank(known) >= rank(&state)) {
            return false;
        }
        self.swim.states.insert(node, state);
        let nodes = self.members.len() + self.agents.len();
        let transmissions = usize::from(config(nodes).max_transmissions.get());
        // The other agents send their share themselves.
        let copies = (transmissions * self.members.len()).div_ceil(nodes).max(1);
        for agent in self.agents.keys() {
            self.swim.backlogs.entry(*agent).or_default().insert(node, copies);
        }
        true
    }

    /// Spreads this state of a member, unless it has returned.
    pub(super) fn declare(&mut self, node: NodeId, state: State) {
        let known = &self.swim.states[&node];
        if !self.members[&node].is_alive {
            self.spread(Member::new(known.id().clone(), known.incarnation(), state));
        }
    }

    pub(super) fn receive_swim(&mut self, to: NodeId, packet: &[u8]) -> Option<()> {
        let (Header { src, src_incarnation, dst, message }, rest) =
            postcard::take_from_bytes::<Header<MemberIdentity>>(packet).ok()?;
        self.spread(Member::new(src.clone(), src_incarnation, State::Alive));
        let mut rest = rest.get(2..).unwrap_or_default();
        while let Ok((update, after)) = postcard::take_from_bytes(rest) {
            self.hear(&update);
            rest = after;
        }
        let answer = match message {
            Message::Ping(number) => Message::Ack(number),
            Message::Announce => Message::Feed,
            Message::TurnUndead => {
                self.hear(&Member::new(dst, 0, State::Down));
                return None;
            }
            Message::IndirectPing { origin, probe_number } => {
                Message::IndirectAck { target: origin, probe_number }
            }
            Message::PingReq { target, probe_number } => match self.members.get(&target.node()) {
                Some(member) => {
                    member.is_alive.then_some(Message::ForwardedAck { origin: target, probe_number })?
                }
                None => {
                    return self.send_swim(to, target, Message::IndirectPing { origin: src, probe_number });
                }
            },
            Message::IndirectAck { target, probe_number } => {
                return self.send_swim(to, target, Message::ForwardedAck { origin: src, probe_number });
            }
            _ => return None,
        };
        self.send_swim(to, src, answer)
    }

    /// Takes an agent's update. A living member refutes what is said against it.
    fn hear(&mut self, update: &Member<MemberIdentity>) {
        if self.spread(update.clone())
            && update.state() != State::Alive
            && let Some(member) = self.members.get_mut(&update.id().node()).filter(|it| it.is_alive)
        {
            if update.state() == State::Down {
                self.swim.false_verdicts += 1;
                member.identity.renewal += 1;
            }
            let alive = Member::new(member.identity.clone(), update.incarnation() + 1, State::Alive);
            self.spread(alive);
        }
    }

    pub(super) fn probe(&mut self, now: Duration) {
        for agent in Vec::from_iter(self.agents.keys().copied()) {
            self.send_from_any(agent, Message::Ping(0));
        }
        self.timers.set(now + PROBE_PERIOD, Timer::Probe);
    }

    pub(super) fn gossip(&mut self, now: Duration) {
        for agent in Vec::from_iter(self.agents.keys().copied()).repeat(GOSSIP_FANOUT) {
            if self.swim.backlogs.get(&agent).is_some_and(|backlog| !backlog.is_empty()) {
                self.send_from_any(agent, Message::Gossip);
            }
        }
        self.timers.set(now + GOSSIP_INTERVAL, Timer::Gossip);
    }

    fn send_from_any(&mut self, agent: NodeId, message: Message<MemberIdentity>) -> Option<()> {
        self.send_swim(
            self.any_member()?.identity.node(),
            self.swim.states.get(&agent)?.id().clone(),
            message,
        )
    }

    fn send_swim(
        &mut self,
        from: NodeId,
        dst: MemberIdentity,
        message: Message<MemberIdentity>,
    ) -> Option<()> {
        let updates = if message == Message::Feed {
            self.swim.active().cloned().sample(&mut rand::rng(), MAX_UPDATES)
        } else {
            self.swim.take_updates(dst.node())
        };
        let (own, addr) = (self.swim.states.get(&from)?, dst.addr);
        let header = Header { src: own.id().clone(), src_incarnation: own.incarnation(), dst, message };
        let mut packet = postcard::to_stdvec(&header).ok()?;
        packet.extend((updates.len() as u16).to_be_bytes());
        packet.extend(updates.iter().flat_map(postcard::to_stdvec).flatten());
        self.members.get_mut(&from)?.send(&Payload::Swim(&packet).encode(), [addr]);
        Some(())
    }
}
