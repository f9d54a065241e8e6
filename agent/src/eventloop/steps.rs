//! Carries out the steps in the lives of Docker's containers. [`overlay_core::containers::life`] decides, and this module stores.

use overlay_api::ApiError;
use overlay_api::model::EndpointId;
use overlay_core::cluster::model::Attachment;
use overlay_core::containers::life::Transition;

use super::{EventLoop, Reply, StepOutcome, StepRequest};
use crate::error;

/// A step that is taken, but not yet stored.
pub(super) struct PendingStep {
    /// The endpoints that the step has removed or changed, as they were before.
    before: Vec<Attachment>,
    /// The endpoints that it has added or changed.
    stored: Vec<EndpointId>,
    /// Whether it has changed more than reservations, which neither the kernel nor other nodes know.
    pub(super) needs_pass: bool,
    subject: Option<Attachment>,
    reply: Reply<StepOutcome>,
}

impl PendingStep {
    pub(super) fn has_changes(&self) -> bool {
        !self.before.is_empty() || !self.stored.is_empty()
    }
}

impl EventLoop {
    /// Takes a step in memory. The request is answered at once if the step halts. Only the first step of a batch looks for
    /// namespaces that are gone.
    pub(super) async fn step(
        &mut self,
        request: &StepRequest,
        is_first: bool,
        reply: Reply<StepOutcome>,
    ) -> Option<PendingStep> {
        if is_first && self.containers.attachments.is_outdated() {
            // A container whose namespace is gone has stopped, also if the driver could not tell.
            self.reconcile().await;
        }
        self.containers.follow_quarantine(self.member.as_ref());
        let member = self.member.as_ref().ok_or_else(|| Err(error::not_member()));
        match member.and_then(|member| self.containers.plan_step(member, request)) {
            Ok(transition) => Some(self.take(transition, reply)),
            Err(answer) => {
                drop(reply.send(answer));
                None
            }
        }
    }

    fn take(
        &mut self,
        Transition { removed, mut stored, subject }: Transition,
        reply: Reply<StepOutcome>,
    ) -> PendingStep {
        let is_attached = |attachment: &Attachment| !attachment.netns.is_reservation();
        stored
            .iter_mut()
            .filter(|it| is_attached(it))
            .for_each(|it| self.containers.select_labels(&mut it.endpoint));
        stored.retain(|it| self.containers.attachments.get(it.endpoint.id) != Some(it));
        removed
            .iter()
            .filter_map(|id| self.containers.attachments.get(*id))
            .for_each(|it| self.containers.vacated.record(&it.endpoint));
        let ids: Vec<_> = stored.iter().map(|it| it.endpoint.id).collect();
        let before: Vec<_> =
            removed.iter().chain(&ids).filter_map(|id| self.containers.attachments.remove(*id)).collect();
        let needs_pass = before.iter().chain(&stored).any(is_attached);
        stored.into_iter().for_each(|it| self.containers.attachments.insert(it));
        let subject = subject.and_then(|id| self.containers.attachments.get(id)).cloned();
        PendingStep { before, stored: ids, needs_pass, subject, reply }
    }

    /// Answers the steps, or takes them back if they could not be stored.
    pub(super) fn finish_steps(&mut self, steps: Vec<PendingStep>, saved: &Result<(), ApiError>) {
        for PendingStep { before, stored, subject, reply, .. } in steps.into_iter().rev() {
            if let Err(error) = saved {
                stored.into_iter().for_each(|id| drop(self.containers.attachments.remove(id)));
                before.into_iter().for_each(|it| self.containers.attachments.insert(it));
                drop(reply.send(Err(error.clone())));
                continue;
            }
            for Attachment { endpoint, netns, .. } in &before {
                let has_stopped = !netns.is_reservation()
                    && !self.containers.attachments.present().contains_key(&endpoint.id);
                if has_stopped || self.containers.attachments.get(endpoint.id).is_none() {
                    self.containers.detached(self.member.as_ref(), endpoint);
                }
            }
            match subject {
                // After this error, Docker ends the connection. That keeps the container's addresses.
                Some(attachment) if !attachment.netns.is_reservation() => {
                    let result = self.check_interface(&attachment);
                    let netns = attachment.netns.id;
                    self.answer_when_ready(
                        netns,
                        reply,
                        result.map(|()| StepOutcome::Done(Some(attachment.into()))),
                    );
                }
                subject => drop(reply.send(Ok(StepOutcome::Done(subject.map(Box::new))))),
            }
        }
    }
}
