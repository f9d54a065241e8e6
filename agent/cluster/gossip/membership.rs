//! Membership and failure detection, with the SWIM protocol of the `foca` crate: its settings, and what reaches
//! it. The crate does no I/O. It collects the packets to send, the timers to set and its notifications, and the
//! node handles them after every call.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::ops::Deref;
use std::time::Duration;

use foca::{AccumulatingRuntime, Foca, Message, NoCustomBroadcast, PostcardCodec};
use overlay_api::model::NodeId;
use rand::rngs::SmallRng;

use super::hearsay::{Hearsay, MemberIdentity};
use super::wire::MAX_SWIM;

/// How often each node probes one other member. With the library's default of one second, one in fifty failed nodes is
/// not probed for four seconds, however many nodes there are.
pub(super) const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// How long a node waits for the answer to a probe. Then it asks other members to probe the same one, in the rest of
/// the period.
const PROBE_RTT: Duration = Duration::from_millis(200);

/// How long a suspected member has to announce that it is alive, before it is declared down.
pub(super) const SUSPECT_TO_DOWN: Duration = Duration::from_secs(3);

/// How many times more often than by default the library repeats an update about a member. By default, the news of
/// every tenth failure does not reach one of 20 nodes, which then needs a whole round of probes to notice it. Updates
/// are rare and small.
const UPDATE_REPETITION_FACTOR: NonZeroU8 = NonZeroU8::new(4).unwrap();

/// A node misses an update that all others repeat so often with a chance of one in nine million, whatever their number.
const MAX_TRANSMISSIONS: NonZeroU8 = NonZeroU8::new(16).unwrap();

/// What a packet leaves for the node to handle.
#[derive(Default)]
pub(super) struct Received {
    /// The member whose answer to a request of this node it carries.
    pub(super) answer_of: Option<NodeId>,
    /// Its updates that would take active members down.
    pub(super) verdicts: Vec<foca::Member<MemberIdentity>>,
}

/// The state of the SWIM library.
pub(super) struct Membership {
    foca: Foca<MemberIdentity, PostcardCodec, SmallRng, NoCustomBroadcast>,
    pub(super) hearsay: Hearsay,
    /// The packets, timers and notifications that the node must handle after every call.
    pub(super) pending: AccumulatingRuntime<MemberIdentity>,
    /// The timer for spreading updates and its interval, while there is no update to spread.
    parked: Option<(Duration, foca::Timer<MemberIdentity>)>,
    /// The member and the number of the latest probe, until it is answered.
    open_probe: Option<(MemberIdentity, foca::ProbeNumber)>,
}

impl Membership {
    pub(super) fn new(me: MemberIdentity, rng: SmallRng) -> Self {
        let hearsay = Hearsay::new(&me);
        Self {
            foca: Foca::new(me, config(1), rng, PostcardCodec),
            hearsay,
            pending: AccumulatingRuntime::new(),
            parked: None,
            open_probe: None,
        }
    }

    /// Adapts the settings to the number of nodes: the more there are, the more often an update is repeated.
    pub(super) fn set_cluster_size(&mut self, nodes: usize) {
        if let Err(error) = self.foca.set_config(config(nodes)) {
            tracing::error!(%error, nodes, "cannot adapt the membership settings to the number of nodes");
        }
    }

    /// Handles a packet, without the updates that this node does not believe. `signer` has signed it, if anybody has.
    pub(super) fn receive(
        &mut self,
        packet: &[u8],
        signer: Option<NodeId>,
        now: Duration,
    ) -> anyhow::Result<Received> {
        let (header, rest) = postcard::take_from_bytes::<foca::Header<MemberIdentity>>(packet)?;
        if signer == Some(header.src.node()) {
            self.drop_false_identity(&header.src, now);
        }
        let mut believed = packet[..packet.len() - rest.len()].to_vec();
        let mut is_believed = self.filter();
        let third = match &header.message {
            Message::PingReq { target: third, .. } | Message::IndirectAck { target: third, .. } => {
                Some(third)
            }
            _ => None,
        };
        if !is_believed(&header.src) || third.is_some_and(|third| !is_believed(third)) {
            return Ok(Received::default());
        }
        let mut verdicts = Vec::new();
        // The header may be followed by the number of updates, big endian, and the updates.
        if let Some((count, mut rest)) = rest.split_first_chunk() {
            let mut kept = 0_u16;
            let mut updates = Vec::new();
            for _ in 0..u16::from_be_bytes(*count) {
                let (member, after) = postcard::take_from_bytes::<foca::Member<MemberIdentity>>(rest)?;
                let update = &rest[..rest.len() - after.len()];
                // Versions that sign no datagrams fill larger packets than the library accepts here.
                if believed.len() + count.len() + updates.len() + update.len() <= MAX_SWIM
                    && !self.brings_suspect(&member)
                    && is_believed(member.id())
                {
                    if self.takes_down(&member) {
                        verdicts.push(member);
                    } else {
                        updates.extend_from_slice(update);
                        kept += 1;
                    }
                }
                rest = after;
            }
            believed.extend(kept.to_be_bytes().into_iter().chain(updates));
        }
        drop(is_believed);
        self.foca.handle_data(&believed, &mut self.pending).map_err(|error| anyhow::anyhow!("{error}"))?;
        self.open_probe
            .take_if(|(member, number)| header.src == *member && header.message == Message::Ack(*number));
        // As for the library, the word of a member that is down does not count.
        if self.active(header.src.node()).is_none_or(|sender| *sender.id() != header.src) {
            return Ok(Received::default());
        }
        let answer_of = match header.message {
            Message::Ack(_) | Message::Feed => Some(header.src.node()),
            Message::ForwardedAck { origin, .. } => Some(origin.node()),
            _ => None,
        };
        Ok(Received { answer_of, verdicts })
    }

    /// The state of another member, unless it is down or unknown.
    pub(super) fn active(&self, node: NodeId) -> Option<&foca::Member<MemberIdentity>> {
        self.foca.iter_members().find(|member| member.id().node() == node)
    }

    /// The members that are suspected.
    pub(super) fn suspects(&self) -> Vec<NodeId> {
        self.foca
            .iter_members()
            .filter(|it| it.state() == foca::State::Suspect)
            .map(|it| it.id().node())
            .collect()
    }

    /// A node that has doubted itself still lists the dead as suspects, which would count as up here.
    fn brings_suspect(&self, update: &foca::Member<MemberIdentity>) -> bool {
        let node = update.id().node();
        update.state() == foca::State::Suspect
            && node != self.foca.identity().node()
            && self.active(node).is_none()
    }

    fn takes_down(&self, update: &foca::Member<MemberIdentity>) -> bool {
        update.state() == foca::State::Down
            && self.active(update.id().node()).is_some_and(|known| !known.id().outbids(update.id()))
    }

    /// The next packet to send, and its receiver.
    pub(super) fn next_packet(&mut self) -> Option<(MemberIdentity, impl Deref<Target = [u8]> + use<>)> {
        // The library also calls on the members that are down, such as this node before its restart.
        let own = self.foca.identity().addr;
        let (to, packet) = std::iter::from_fn(|| self.pending.to_send()).find(|(to, _)| to.addr != own)?;
        let header = postcard::take_from_bytes::<foca::Header<MemberIdentity>>(&packet);
        if let Ok((foca::Header { message: Message::Ping(number), .. }, _)) = header {
            self.open_probe = Some((to.clone(), number));
        }
        Some((to, packet))
    }

    /// Whether the node must wake for a timer. After the answer to a probe, no other member is asked to repeat it.
    pub(super) fn has_work(&self, timer: &foca::Timer<MemberIdentity>) -> bool {
        self.open_probe.is_some() || !matches!(timer, foca::Timer::SendIndirectProbe { .. })
    }

    fn filter(&self) -> impl FnMut(&MemberIdentity) -> bool {
        self.hearsay.filter(self.foca.iter_membership_state().map(|member| member.id().node()))
    }

    /// Forgets the identity that others have named for a node, if the one that it has `signed` proves them wrong.
    fn drop_false_identity(&mut self, signed: &MemberIdentity, now: Duration) {
        let known = self.foca.iter_membership_state().find(|member| member.id().node() == signed.node());
        let known = known.map(|member| member.id().clone());
        if self.hearsay.refutes(signed, known.as_ref(), now)
            && let Some(known) = known
        {
            tracing::warn!(node = %signed.node(), "some member has spread a false identity of this node");
            // The library forgets only members that are down.
            self.apply(vec![foca::Member::new(known.clone(), 0, foca::State::Down)], false);
            self.timer(foca::Timer::RemoveDown(known));
        }
    }

    /// The next timer to set, and its delay. The library would wake the node five times a second to look for updates, so that timer
    /// waits here until there is one.
    pub(super) fn next_timer(&mut self) -> Option<(Duration, foca::Timer<MemberIdentity>)> {
        let is_idle = self.foca.updates_backlog() == 0;
        while let Some(next) = self.pending.to_schedule() {
            match next {
                (_, foca::Timer::PeriodicGossip(_)) if is_idle => self.parked = Some(next),
                _ => return Some(next),
            }
        }
        // A timer that had run all the time would be due after half of its interval, on average.
        self.parked.take_if(|_| !is_idle).map(|(interval, timer)| (interval / 2, timer))
    }

    pub(super) fn timer(&mut self, timer: foca::Timer<MemberIdentity>) {
        if let Err(error) = self.foca.handle_timer(timer, &mut self.pending) {
            tracing::warn!(%error, "a membership timer failed");
        }
    }

    /// Asks to join the cluster through a node of which only the id and the address are known. The node answers with
    /// the members that it knows.
    pub(super) fn join_via(&mut self, node: NodeId, addr: SocketAddr) {
        if let Err(error) = self.foca.announce(MemberIdentity::new(node, addr, 0), &mut self.pending) {
            tracing::warn!(%error, %node, "cannot contact a node");
        }
    }

    /// The members that are not down, including this node. Two nodes that agree about all members return equal sets.
    pub(super) fn active_members(&self) -> BTreeSet<MemberIdentity> {
        let me = self.foca.identity().clone();
        self.foca.iter_members().map(|member| member.id().clone()).chain([me]).collect()
    }

    /// The state of all known members, including this node and the members that are down.
    pub(super) fn member_states(&self) -> Vec<foca::Member<MemberIdentity>> {
        let me = foca::Member::alive(self.foca.identity().clone());
        self.foca.iter_membership_state().cloned().chain([me]).collect()
    }

    /// Merges another node's [member states](Self::member_states). This node does not pass the changes on, since the
    /// SWIM protocol has already spread them. Returns the states that would take active members down.
    pub(super) fn merge(
        &mut self,
        mut members: Vec<foca::Member<MemberIdentity>>,
    ) -> Vec<foca::Member<MemberIdentity>> {
        // The library searches all members for each state, and most are known.
        let known: BTreeMap<_, _> =
            self.foca.iter_membership_state().map(|it| (it.id().node(), it)).collect();
        members
            .retain(|member| known.get(&member.id().node()) != Some(&member) && !self.brings_suspect(member));
        let mut is_believed = self.filter();
        members.retain(move |member| is_believed(member.id()));
        let (verdicts, others) = members.into_iter().partition(|member| self.takes_down(member));
        self.apply(others, false);
        verdicts
    }

    /// Takes these states, and passes the changes on if they are to be `spread`.
    pub(super) fn apply(&mut self, members: Vec<foca::Member<MemberIdentity>>, spread: bool) {
        if let Err(error) = self.foca.apply_many(members.into_iter(), spread, &mut self.pending) {
            tracing::warn!(%error, "cannot merge another node's member list");
        }
    }
}

pub(super) fn config(nodes: usize) -> foca::Config {
    let nodes = u32::try_from(nodes).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN);
    let lan = foca::Config::new_lan(nodes);
    foca::Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_RTT,
        suspect_to_down_after: SUSPECT_TO_DOWN,
        max_packet_size: NonZeroUsize::new(MAX_SWIM).unwrap_or(NonZeroUsize::MIN),
        max_transmissions: lan
            .max_transmissions
            .saturating_mul(UPDATE_REPETITION_FACTOR)
            .min(MAX_TRANSMISSIONS),
        notify_down_members: true,
        ..lan
    }
}
