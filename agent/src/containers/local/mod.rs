//! This node's endpoints, and all that begins and ends with them. The event loop owns this state, and runs the passes.
//!
//! | module | does |
//! |---|---|
//! | `planning` | plans new and changed endpoints |
//! | `proposals` | returns unused addresses to the managers, and claims what endpoints use |
//! | `quarantine` | keeps the quarantine of addresses on the disk |
//! | `resolvers` | makes the gateways the resolvers of the endpoints' namespaces |

mod planning;
mod proposals;
mod quarantine;
mod resolvers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, LabelPrefixes};
use overlay_api::{ApiError, HoldAction, HoldRequest};
use overlay_core::containers::attach;
use overlay_core::containers::holds::{Holds, Shown};
use overlay_core::containers::life::Vacated;
use overlay_core::membership;
use overlayd_cluster::store::Store;
use overlayd_kernel::clock;

use self::proposals::Proposals;
use self::quarantine::QuarantineStore;
use self::resolvers::Resolvers;
use crate::node::attachments::Attachments;
use crate::node::member::Member;

/// The delay between detaching a drained backend and removing its drain from the intent. By then, every node knows that
/// the backend is gone. Otherwise a node could take it for an active backend again.
const DRAIN_REMOVAL_DELAY: Duration = Duration::from_secs(60);

/// The endpoints of this node, with their holds, their addresses and their resolvers.
pub(crate) struct LocalContainers {
    pub(crate) attachments: Attachments,
    pub(crate) vacated: Vacated,
    pub(crate) proposals: Proposals,
    pub(crate) resolvers: Resolvers,
    pub(crate) holds: Holds,
    /// The endpoints as the last pass has shown them.
    pub(crate) shown: Shown,
    pub(crate) quarantine: QuarantineStore,
    /// The setting that selects the labels which travel to other nodes.
    label_prefixes: LabelPrefixes,
}

impl LocalContainers {
    pub(crate) fn new(attachments: Attachments, store: Store, label_prefixes: LabelPrefixes) -> Self {
        Self {
            attachments,
            vacated: Vacated::default(),
            proposals: Proposals::default(),
            resolvers: Resolvers::start(),
            holds: Holds::default(),
            shown: Shown::default(),
            quarantine: QuarantineStore::load(store),
            label_prefixes,
        }
    }

    /// Returns the time until the next hold ends, which needs a pass.
    pub(crate) fn next_step(&self) -> Option<Duration> {
        self.holds.next_end().map(|end| end.saturating_sub(clock::since_boot()))
    }

    /// Evicts the endpoints whose addresses others have now, and brings the holds and the quarantine up to date.
    pub(crate) fn begin_pass(&mut self, member: Option<&Member>) {
        if let Some(member) = member {
            let endpoints = self.attachments.present().values().map(|attachment| &attachment.endpoint);
            let displaced = membership::displaced(member.node(), &member.intent(), endpoints);
            self.attachments.evict(&displaced);
            self.attachments.choose_primaries(member.node(), &member.intent());
        }
        self.follow_holds(member);
        self.follow_quarantine(member);
        self.quarantine.save();
    }

    /// Does the periodic work: looks for unused grants, and releases the addresses whose quarantine is over.
    pub(crate) fn tick(&mut self, member: &Member) {
        self.proposals.find_unused_grants(member, &self.attachments, &self.holds);
        member.handle().with_knowledge(|known| self.quarantine.current.lock().expire(known));
    }

    /// Writes the lists whole that were edited, so that the edits do not pile up.
    pub(crate) fn compact(&mut self) {
        self.attachments.compact();
        self.quarantine.compact();
    }

    /// Begins, renews or ends a hold, and returns whether that needs a pass. If not, only the deadlines have changed.
    pub(crate) fn change_hold(&mut self, member: &Member, request: &HoldRequest) -> Result<bool, ApiError> {
        let (me, intent) = (member.node(), member.intent());
        let own = (me, &**self.attachments.present());
        self.holds.change(request, own, &member.snapshot().view, clock::since_boot())?;
        match (request.action, self.holds.get(&request.name)) {
            (HoldAction::GiveUp, Some(hold)) => {
                let commands = self.proposals.unused_grants.give_up(me, &intent, hold.endpoints());
                self.proposals.propose(member, commands, Duration::ZERO);
            }
            // A pass would delay the successor's start. But only a pass asks for grants.
            (HoldAction::Renew, Some(hold)) if hold.has_addresses(me, &intent) => {
                self.follow_holds(Some(member));
                return Ok(false);
            }
            _ => {}
        }
        Ok(true)
    }

    /// Ends the holds whose time is over, and brings what depends on the others up to date.
    pub(crate) fn follow_holds(&mut self, member: Option<&Member>) {
        let intent = member.map(Member::intent).unwrap_or_default();
        self.holds.expire(clock::since_boot());
        self.shown = self.holds.show(self.attachments.present(), &intent);
        self.vacated.hold(self.holds.kept().map(|(_, it)| it.endpoint.clone()).collect());
    }

    /// Notes the endpoints that have begun or ended since the last call.
    pub(crate) fn follow_quarantine(&self, member: Option<&Member>) {
        let Some(member) = member else { return };
        let placeholders = self.holds.kept().map(|(id, it)| (*id, it.clone())).collect();
        let own = self.attachments.present();
        member
            .handle()
            .with_knowledge(|known| self.quarantine.current.lock().follow(known, own, &placeholders));
    }

    /// Returns the grants of a detached endpoint to the managers, and removes its drain.
    pub(crate) fn detached(&mut self, member: Option<&Member>, endpoint: &Endpoint) {
        let Some(member) = member else { return };
        self.release(member, endpoint);
        self.remove_drain(member, endpoint.id);
    }

    /// Withdraws the endpoints whose namespace is gone. The grants for their fixed addresses are returned, so that the
    /// addresses can move to another node. A drain stays until its endpoint is detached.
    pub(crate) fn withdraw(&mut self, member: Option<&Member>) {
        for withdrawn in self.attachments.withdraw() {
            let Some(member) = member else { return };
            self.release(member, &withdrawn.endpoint);
            if !self.attachments.missing().contains_key(&withdrawn.endpoint.id) {
                self.remove_drain(member, withdrawn.endpoint.id);
            }
        }
    }

    /// Attaches the missing endpoints again whose namespaces exist again, and returns whether there were any. The host has these
    /// `veths`, whose names begin with `prefix`.
    pub(crate) fn restore(&mut self, member: &Member, veths: &BTreeSet<String>, prefix: &str) -> bool {
        let (intent, snapshot) = (member.intent(), member.snapshot());
        // An interface that still exists leads to the old namespace. It must be removed first.
        if self.attachments.missing().values().any(|missing| veths.contains(&missing.host_ifname(prefix))) {
            return false;
        }
        let present = Arc::clone(self.attachments.present());
        self.attachments
            .restore(|missing| attach::is_replaced(missing, member.node(), &intent, &snapshot.view, &present))
    }

    fn release(&mut self, member: &Member, endpoint: &Endpoint) {
        self.proposals.unused_grants.detached(member.node(), &member.intent(), endpoint);
        self.proposals.check_majority(member);
    }

    /// Removes the drain of a backend that is gone for good.
    fn remove_drain(&mut self, member: &Member, id: EndpointId) {
        self.proposals.propose(member, attach::forget_drain(&member.intent(), id), DRAIN_REMOVAL_DELAY);
    }
}
