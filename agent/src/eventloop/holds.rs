//! Carries out requests about holds. [`overlay_core::containers::holds`] decides, and each pass shows the result.

use std::time::Duration;

use overlay_api::{ApiError, HoldAction, HoldRequest};
use overlayd_kernel::clock;

use super::EventLoop;
use crate::error;

impl EventLoop {
    /// Returns when the data path has the change.
    pub(super) async fn change_hold(&mut self, request: &HoldRequest) -> Result<(), ApiError> {
        if self.attachments.is_outdated() {
            self.reconcile().await;
        }
        let member = self.member.as_ref().ok_or_else(error::not_member)?;
        let me = member.node();
        let intent = member.intent();
        self.holds.change(
            request,
            (me, self.attachments.present()),
            &member.snapshot().view,
            clock::since_boot(),
        )?;
        match (request.action, self.holds.get(&request.name)) {
            (HoldAction::GiveUp, Some(hold)) => {
                let commands = self.unused_grants.give_up(me, &intent, hold.endpoints());
                self.propose(commands, Duration::ZERO);
            }
            // A pass would delay the successor's start. But only a pass asks for grants.
            (HoldAction::Renew, Some(hold)) if hold.has_addresses(me, &intent) => {
                self.follow_holds();
                return self.reconciler.renew_holds(&self.shown).map_err(error::internal);
            }
            _ => {}
        }
        self.reconcile().await;
        Ok(())
    }

    /// Ends the holds whose time is over, and brings what depends on the others up to date.
    pub(super) fn follow_holds(&mut self) {
        let intent = self.member.as_ref().map(super::Member::intent).unwrap_or_default();
        self.holds.expire(clock::since_boot());
        self.shown = self.holds.show(self.attachments.present(), &intent);
        self.vacated.hold(self.holds.kept().map(|(_, it)| it.endpoint.clone()).collect());
    }
}
