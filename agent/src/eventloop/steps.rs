//! Carries out the steps in the lives of Docker's containers. [`life`] decides, and this module stores.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_api::model::{Attachment, EndpointId};
use overlay_api::{ApiError, ContainerStep};
use overlay_core::containers::attach::AttachContext;
use overlay_core::containers::life::{self, Halt, Need, StepInput, Transition};
use overlayd_kernel::clock;

use super::{EventLoop, Reply};
use crate::error;

/// The parameters of [`Request::Step`](super::Request::Step).
pub struct StepRequest {
    /// The driver's request.
    pub step: ContainerStep,
    /// What the local API has found out for it.
    pub input: StepInput,
    /// The names of the interfaces that exist in the container's namespace.
    pub ifnames: BTreeSet<String>,
    /// The subnets in which the managers have given this request no further address.
    pub exhausted: BTreeSet<IpNet>,
}

/// The outcome of [`Request::Step`](super::Request::Step).
pub enum StepOutcome {
    /// The step is stored, and this is its endpoint.
    Done(Option<Box<Attachment>>),
    /// The managers must first provide this.
    Needs(Need),
    /// The step cannot be taken now, but a later attempt may succeed.
    Retry(ApiError),
}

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
        if is_first && self.attachments.is_outdated() {
            // A container whose namespace is gone has stopped, also if the driver could not tell.
            self.reconcile().await;
        }
        self.follow_quarantine();
        match self.decide(request) {
            Ok(transition) => Some(self.take(transition, reply)),
            Err(answer) => {
                drop(reply.send(answer));
                None
            }
        }
    }

    fn decide(&self, request: &StepRequest) -> Result<Transition, Result<StepOutcome, ApiError>> {
        let member = self.member.as_ref().ok_or_else(|| Err(error::not_member()))?;
        let intent = member.intent();
        let snapshot = member.snapshot();
        let quarantine = self.quarantine.lock();
        let context = AttachContext {
            me: member.node(),
            intent: &intent,
            view: &snapshot.view,
            attachments: self.attachments.present(),
            missing: self.attachments.missing(),
            comes_back: false,
            ifnames_taken: &request.ifnames,
            now: clock::since_epoch(),
            released: &self.unused_grants.pending(),
            quarantine: &quarantine,
            exhausted: &request.exhausted,
        };
        life::decide(&request.step, &request.input, &context, &self.vacated).map_err(|halt| match halt {
            Halt::Needs(need) => Ok(StepOutcome::Needs(need)),
            Halt::Refused(error) if error.is_transient(&intent.hostname(member.node())) => {
                Ok(StepOutcome::Retry((*error).into()))
            }
            Halt::Refused(error) => Err((*error).into()),
        })
    }

    fn take(
        &mut self,
        Transition { removed, mut stored, subject }: Transition,
        reply: Reply<StepOutcome>,
    ) -> PendingStep {
        let is_attached = |attachment: &Attachment| !attachment.netns.is_reservation();
        stored.iter_mut().filter(|it| is_attached(it)).for_each(|it| self.select_labels(&mut it.endpoint));
        stored.retain(|it| self.attachments.get(it.endpoint.id) != Some(it));
        removed
            .iter()
            .filter_map(|id| self.attachments.get(*id))
            .for_each(|it| self.vacated.record(&it.endpoint));
        let ids: Vec<_> = stored.iter().map(|it| it.endpoint.id).collect();
        let before: Vec<_> =
            removed.iter().chain(&ids).filter_map(|id| self.attachments.remove(*id)).collect();
        let needs_pass = before.iter().chain(&stored).any(is_attached);
        stored.into_iter().for_each(|it| self.attachments.insert(it));
        let subject = subject.and_then(|id| self.attachments.get(id)).cloned();
        PendingStep { before, stored: ids, needs_pass, subject, reply }
    }

    /// Answers the steps, or takes them back if they could not be stored.
    pub(super) fn finish_steps(&mut self, steps: Vec<PendingStep>, saved: &Result<(), ApiError>) {
        for PendingStep { before, stored, subject, reply, .. } in steps.into_iter().rev() {
            if let Err(error) = saved {
                stored.into_iter().for_each(|id| drop(self.attachments.remove(id)));
                before.into_iter().for_each(|it| self.attachments.insert(it));
                drop(reply.send(Err(error.clone())));
                continue;
            }
            for Attachment { endpoint, netns, .. } in &before {
                let has_stopped =
                    !netns.is_reservation() && !self.attachments.present().contains_key(&endpoint.id);
                if has_stopped || self.attachments.get(endpoint.id).is_none() {
                    self.endpoint_detached(endpoint);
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
