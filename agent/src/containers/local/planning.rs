//! Gives the core what it needs to plan a new or changed endpoint of this node.

use std::collections::BTreeSet;

use overlay_api::model::{ContainerInfo, Endpoint, EndpointId};
use overlay_api::{ApiError, EndpointUpdate};
use overlay_core::cluster::model::Attachment;
use overlay_core::containers::attach::{self, AttachContext, AttachDecision};
use overlay_core::containers::life::{self, Halt, Transition};
use overlay_core::containers::quarantine::Quarantine;
use overlayd_kernel::clock;
use tracing::warn;

use super::LocalContainers;
use crate::error;
use crate::node::attachments::Endpoints;
use crate::node::member::Member;
use crate::requests::{AttachOutcome, AttachRequest, StepOutcome, StepRequest};

impl LocalContainers {
    /// Plans one attachment. The new endpoint replaces missing endpoints whose name or address the user chose for it.
    /// The error is the answer to a request that fails or needs a grant.
    pub(crate) fn plan_attach(
        &mut self,
        member: &Member,
        request: &AttachRequest,
    ) -> Result<Attachment, Result<AttachOutcome, ApiError>> {
        let intent = member.intent();
        let snapshot = member.snapshot();
        let mut missing = Endpoints::clone(self.attachments.missing());
        let endpoints = missing.values().map(|it| &it.endpoint);
        let replaced = endpoints.filter(|it| attach::replaces(&request.endpoint, it, &intent));
        let replaced = Vec::from_iter(replaced.map(|it| it.id));
        for id in &replaced {
            missing.remove(id);
        }
        let mut released = self.proposals.unused_grants.pending();
        // Only an endpoint that asks for a held address gets it.
        if request.endpoint.ip.is_none() && request.endpoint.ip6.is_none() {
            let held = self.holds.kept().map(|(_, it)| &it.endpoint);
            released.extend(held.flat_map(|it| it.addresses().map(|address| (it.network, address))));
        }
        let quarantine = self.quarantine.current.lock();
        let context = AttachContext {
            me: member.node(),
            intent: &intent,
            view: &snapshot.view,
            attachments: self.attachments.present(),
            missing: &missing,
            comes_back: !replaced.is_empty(),
            ifnames_taken: &request.ifnames,
            now: clock::since_epoch(),
            released: &released,
            quarantine: &quarantine,
            exhausted: &request.exhausted,
        };
        let decision = attach::plan(&request.endpoint, request.netns.clone(), &context, request.random)
            .map_err(|error| {
                if error.is_transient(&intent.hostname(member.node())) {
                    Ok(AttachOutcome::Retry(error.into()))
                } else {
                    Err(error.into())
                }
            })?;
        drop(quarantine);
        let mut attachment = match decision {
            AttachDecision::Ready(attachment) => attachment,
            AttachDecision::NeedsGrant(command) => {
                return Err(Ok(AttachOutcome::NeedsGrant(Box::new(command))));
            }
        };
        for id in replaced {
            self.attachments.remove(id);
            self.remove_drain(member, id);
        }
        self.select_labels(&mut attachment.endpoint);
        Ok(attachment)
    }

    /// Returns an endpoint as it is after a change.
    pub(crate) fn plan_update(
        &self,
        member: &Member,
        id: EndpointId,
        change: &EndpointUpdate,
    ) -> Result<Attachment, ApiError> {
        let intent = member.intent();
        let snapshot = member.snapshot();
        let mut others = Endpoints::clone(self.attachments.present());
        let attachment = others.remove(&id).ok_or_else(|| error::not_local(id))?;
        let context = AttachContext {
            me: member.node(),
            intent: &intent,
            view: &snapshot.view,
            attachments: &others,
            missing: self.attachments.missing(),
            comes_back: false,
            ifnames_taken: &BTreeSet::new(),
            now: clock::since_epoch(),
            released: &BTreeSet::new(),
            quarantine: &Quarantine::default(),
            exhausted: &BTreeSet::new(),
        };
        let mut attachment = attach::update(&attachment, change, &context)?;
        self.select_labels(&mut attachment.endpoint);
        Ok(attachment)
    }

    /// Plans a step in the life of a Docker container. The error is the answer to a step that halts.
    pub(crate) fn plan_step(
        &self,
        member: &Member,
        request: &StepRequest,
    ) -> Result<Transition, Result<StepOutcome, ApiError>> {
        let intent = member.intent();
        let snapshot = member.snapshot();
        let quarantine = self.quarantine.current.lock();
        let context = AttachContext {
            me: member.node(),
            intent: &intent,
            view: &snapshot.view,
            attachments: self.attachments.present(),
            missing: self.attachments.missing(),
            comes_back: false,
            ifnames_taken: &request.ifnames,
            now: clock::since_epoch(),
            released: &self.proposals.unused_grants.pending(),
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

    /// Keeps only those labels of an endpoint's container that travel to the other nodes.
    pub(crate) fn select_labels(&self, Endpoint { id, name, container_info, .. }: &mut Endpoint) {
        let Some(info) = container_info else { return };
        let others = self.attachments.present().values().filter(|other| other.endpoint.id != *id);
        info.select(&self.label_prefixes, others.filter_map(|other| other.endpoint.container_info.as_ref()));
        if let Some(bytes) = info.omitted_label_bytes {
            let limit = ContainerInfo::MAX_LABEL_BYTES;
            let node_limit = ContainerInfo::MAX_LABEL_BYTES_PER_NODE;
            warn!(
                endpoint = %id.short(), %name, bytes, limit, node_limit,
                hint = "shorten them", "the container's labels are too large, so proxies do not get it"
            );
        }
    }
}
