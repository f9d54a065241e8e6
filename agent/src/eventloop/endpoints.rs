//! Carries out the requests about endpoints and holds, and answers them when a pass has brought them to the kernel.

use overlay_api::model::{Endpoint, EndpointId};
use overlay_api::{ApiError, EndpointUpdate, HoldRequest};
use overlay_core::cluster::model::{Attachment, NetnsId};
use overlayd_kernel::process::tasks;

use super::steps::PendingStep;
use super::{AttachOutcome, AttachRequest, EventLoop, Reply};
use crate::error;

/// What has changed about endpoints since the last pass. The requests are answered after the next pass.
#[derive(Default)]
pub(super) struct EndpointChanges {
    attached: Vec<PendingAttach>,
    detached: Vec<(Attachment, Reply<Endpoint>)>,
    pub(super) steps: Vec<PendingStep>,
    /// Whether the health of backends has changed.
    pub(super) health: bool,
}

struct PendingAttach {
    attachment: Attachment,
    /// False if an earlier, equal request already attached the endpoint.
    is_new: bool,
    reply: Reply<AttachOutcome>,
}

impl EventLoop {
    /// Plans how to attach a namespace. The request is answered at once if it fails or needs a grant, and after the
    /// next pass otherwise.
    pub(super) async fn attach(
        &mut self,
        request: AttachRequest,
        reply: Reply<AttachOutcome>,
        changes: &mut EndpointChanges,
    ) {
        // The requests of one batch have all arrived before the first one is planned, so one look serves them all.
        if changes.attached.is_empty() && self.containers.attachments.is_outdated() {
            // An endpoint whose namespace is gone releases its name and addresses, which this request may need. A
            // missing endpoint may be back, and this request may be for the same endpoint.
            self.reconcile().await;
        }
        self.containers.follow_quarantine(self.member.as_ref());
        let Some(member) = &self.member else { return drop(reply.send(Err(error::not_member()))) };
        let attachment = match self.containers.plan_attach(member, &request) {
            Ok(attachment) => attachment,
            Err(answer) => return drop(reply.send(answer)),
        };
        let is_new = !self.containers.attachments.present().contains_key(&attachment.endpoint.id);
        if is_new || attachment.netns.is_host() {
            self.containers.attachments.insert(attachment.clone());
        }
        changes.attached.push(PendingAttach { attachment, is_new, reply });
    }

    /// Plans a change of an endpoint. The request is answered after the next pass.
    pub(super) fn update(
        &mut self,
        id: EndpointId,
        change: &EndpointUpdate,
        reply: Reply<AttachOutcome>,
        changes: &mut EndpointChanges,
    ) {
        let Some(member) = &self.member else { return drop(reply.send(Err(error::not_member()))) };
        match self.containers.plan_update(member, id, change) {
            Ok(attachment) if self.containers.attachments.present().get(&id) == Some(&attachment) => {
                drop(reply.send(Ok(AttachOutcome::Attached(Box::new(attachment)))));
            }
            Ok(attachment) => {
                self.containers.attachments.insert(attachment.clone());
                changes.attached.push(PendingAttach { attachment, is_new: false, reply });
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    /// Removes an endpoint, whether its namespace exists or not.
    pub(super) fn detach(&mut self, id: EndpointId, reply: Reply<Endpoint>, changes: &mut EndpointChanges) {
        match self.containers.attachments.remove(id) {
            Some(attachment) => changes.detached.push((attachment, reply)),
            None => drop(reply.send(Err(error::not_local(id)))),
        }
    }

    /// Begins, renews or ends a hold, and returns when the data path has the change.
    pub(super) async fn change_hold(&mut self, request: &HoldRequest) -> Result<(), ApiError> {
        if self.containers.attachments.is_outdated() {
            self.reconcile().await;
        }
        let member = self.member.as_ref().ok_or_else(error::not_member)?;
        if !self.containers.change_hold(member, request)? {
            return self.reconciler.renew_holds(&self.containers.shown).map_err(error::internal);
        }
        self.reconcile().await;
        Ok(())
    }

    /// Stores the changed endpoints, runs a pass, and answers the requests.
    pub(super) async fn apply_changes(&mut self, changes: EndpointChanges) {
        let EndpointChanges { attached, detached, steps, health } = changes;
        let needs_pass = !attached.is_empty()
            || !detached.is_empty()
            || health
            || steps.iter().any(|step| step.needs_pass);
        if !needs_pass && !steps.iter().any(PendingStep::has_changes) {
            return self.finish_steps(steps, &Ok(()));
        }
        let saved = self.containers.attachments.save().map_err(ApiError::from);
        match saved {
            Ok(()) if needs_pass => self.reconcile().await,
            Ok(()) => self.publish(),
            Err(_) => {}
        }
        self.finish_steps(steps, &saved);
        let mut failed = false;
        for PendingAttach { attachment, is_new, reply } in attached {
            let result = saved.clone().and_then(|()| self.check_interface(&attachment));
            if result.is_err() && is_new {
                self.containers.attachments.remove(attachment.endpoint.id);
                self.containers.detached(self.member.as_ref(), &attachment.endpoint);
                failed = true;
            }
            let netns = attachment.netns.id;
            self.answer_when_ready(
                netns,
                reply,
                result.map(|()| AttachOutcome::Attached(Box::new(attachment))),
            );
        }
        for (attachment, reply) in detached {
            if saved.is_ok() {
                self.containers.detached(self.member.as_ref(), &attachment.endpoint);
            } else {
                self.containers.attachments.insert(attachment.clone());
            }
            drop(reply.send(saved.clone().map(|()| attachment.endpoint)));
        }
        if failed {
            self.containers.attachments.save_or_warn();
            self.reconcile().await;
        }
    }

    /// Answers as soon as a namespace finds names, reaches the outside, and is held to its policies.
    pub(super) fn answer_when_ready<T: Send + 'static>(
        &self,
        netns: NetnsId,
        reply: Reply<T>,
        answer: Result<T, ApiError>,
    ) {
        let has_names = self.containers.resolvers.wait_for(netns);
        let has_egress = self.reconciler.host_stack.prepared();
        let is_closed = self.reconciler.policies.default_deny_applied(netns);
        tasks::detach(async move {
            is_closed.await;
            has_names.await;
            has_egress.await;
            drop(reply.send(answer));
        });
    }

    /// Checks that an endpoint that was just attached has its interface. The error says why it does not.
    pub(super) fn check_interface(&self, attachment: &Attachment) -> Result<(), ApiError> {
        let host = attachment.host_ifname(&self.config.veth_prefix);
        if attachment.netns.is_reservation() || self.reconciler.veths().contains(&host) {
            return Ok(());
        }
        let cause = self.reconciler.failure_of_device(&host).unwrap_or("the interface was not created");
        Err(error::attach_failed(cause))
    }
}
