//! Attaches and detaches endpoints, withdraws those whose network namespace is gone, and restores them when it exists
//! again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Attachment, ContainerInfo, Endpoint, EndpointId, NetnsId};
use overlay_api::{ApiError, EndpointUpdate};
use overlay_core::containers::attach::{self, AttachContext, AttachDecision};
use overlay_core::containers::quarantine::Quarantine;
use overlayd_kernel::{clock, docker_dns};
use tracing::warn;

use super::steps::PendingStep;
use super::{AttachOutcome, AttachRequest, DRAIN_REMOVAL_DELAY, EventLoop, Reply};
use crate::error;
use crate::node::attachments::Endpoints;
use crate::node::member::Member;
use crate::node::resolv_conf::gateways;

/// What has changed about endpoints since the last pass. The requests are answered after the next pass.
#[derive(Default)]
pub(super) struct EndpointChanges {
    attached: Vec<PendingAttach>,
    detached: Vec<(Attachment, Reply<Endpoint>)>,
    pub(super) steps: Vec<PendingStep>,
    /// Whether the health of backends has changed.
    pub(super) health: bool,
}

/// Why an endpoint was not attached.
struct AttachFailure {
    error: ApiError,
    /// Whether a later attempt may succeed.
    is_transient: bool,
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
        if changes.attached.is_empty() && self.attachments.is_outdated() {
            // An endpoint whose namespace is gone releases its name and addresses, which this request may need. A
            // missing endpoint may be back, and this request may be for the same endpoint.
            self.reconcile().await;
        }
        self.follow_quarantine();
        let answer = match self.plan(&request) {
            Ok(AttachDecision::Ready(mut attachment)) => {
                self.select_labels(&mut attachment.endpoint);
                let is_new = !self.attachments.present().contains_key(&attachment.endpoint.id);
                if is_new || attachment.netns.is_host() {
                    self.attachments.insert(attachment.clone());
                }
                return changes.attached.push(PendingAttach { attachment, is_new, reply });
            }
            Ok(AttachDecision::NeedsGrant(command)) => Ok(AttachOutcome::NeedsGrant(Box::new(command))),
            Err(AttachFailure { error, is_transient: true }) => Ok(AttachOutcome::Retry(error)),
            Err(AttachFailure { error, .. }) => Err(error),
        };
        drop(reply.send(answer));
    }

    /// Plans one attachment. The new endpoint replaces missing endpoints whose name or address the user chose for it.
    fn plan(&mut self, request: &AttachRequest) -> Result<AttachDecision, AttachFailure> {
        let Some(member) = &self.member else {
            return Err(AttachFailure { error: error::not_member(), is_transient: false });
        };
        let intent = member.intent();
        let snapshot = member.snapshot();
        let mut missing = Endpoints::clone(self.attachments.missing());
        let endpoints = missing.values().map(|it| &it.endpoint);
        let replaced = endpoints.filter(|it| attach::replaces(&request.endpoint, it, &intent));
        let replaced = Vec::from_iter(replaced.map(|it| it.id));
        for id in &replaced {
            missing.remove(id);
        }
        let mut released = self.unused_grants.pending();
        // Only an endpoint that asks for a held address gets it.
        if request.endpoint.ip.is_none() && request.endpoint.ip6.is_none() {
            let held = self.holds.kept().map(|(_, it)| &it.endpoint);
            released.extend(held.flat_map(|it| it.addresses().map(|address| (it.network, address))));
        }
        let quarantine = self.quarantine.lock();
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
                let is_transient = error.is_transient(&intent.hostname(member.node()));
                AttachFailure { error: error.into(), is_transient }
            })?;
        drop(quarantine);
        if let AttachDecision::Ready(_) = decision {
            for id in replaced {
                self.attachments.remove(id);
                self.remove_drain(id);
            }
        }
        Ok(decision)
    }

    /// Plans a change of an endpoint. The request is answered after the next pass.
    pub(super) fn update(
        &mut self,
        id: EndpointId,
        change: &EndpointUpdate,
        reply: Reply<AttachOutcome>,
        changes: &mut EndpointChanges,
    ) {
        match self.plan_update(id, change) {
            Ok(attachment) if self.attachments.present().get(&id) == Some(&attachment) => {
                drop(reply.send(Ok(AttachOutcome::Attached(Box::new(attachment)))));
            }
            Ok(attachment) => {
                self.attachments.insert(attachment.clone());
                changes.attached.push(PendingAttach { attachment, is_new: false, reply });
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn plan_update(&self, id: EndpointId, change: &EndpointUpdate) -> Result<Attachment, ApiError> {
        let member = self.member.as_ref().ok_or_else(error::not_member)?;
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

    /// Keeps only those labels of an endpoint's container that travel to the other nodes.
    pub(super) fn select_labels(&self, Endpoint { id, name, container_info, .. }: &mut Endpoint) {
        let Some(info) = container_info else { return };
        let others = self.attachments.present().values().filter(|other| other.endpoint.id != *id);
        info.select(
            &self.config.label_prefixes,
            others.filter_map(|other| other.endpoint.container_info.as_ref()),
        );
        if let Some(bytes) = info.omitted_label_bytes {
            let limit = ContainerInfo::MAX_LABEL_BYTES;
            let node_limit = ContainerInfo::MAX_LABEL_BYTES_PER_NODE;
            warn!(
                endpoint = %id.short(), %name, bytes, limit, node_limit,
                hint = "shorten them", "the container's labels are too large, so proxies do not get it"
            );
        }
    }

    /// Removes an endpoint, whether its namespace exists or not.
    pub(super) fn detach(&mut self, id: EndpointId, reply: Reply<Endpoint>, changes: &mut EndpointChanges) {
        match self.attachments.remove(id) {
            Some(attachment) => changes.detached.push((attachment, reply)),
            None => drop(reply.send(Err(error::not_local(id)))),
        }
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
        let saved = self.attachments.save().map_err(ApiError::from);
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
                self.attachments.remove(attachment.endpoint.id);
                self.endpoint_detached(&attachment.endpoint);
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
                self.endpoint_detached(&attachment.endpoint);
            } else {
                self.attachments.insert(attachment.clone());
            }
            drop(reply.send(saved.clone().map(|()| attachment.endpoint)));
        }
        if failed {
            self.attachments.save_or_warn();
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
        let has_names = self.docker_dns.wait_for(netns);
        let has_egress = self.reconciler.firewall_prepared();
        let is_closed = self.reconciler.default_deny_applied(netns);
        tokio::spawn(async move {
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

    /// Returns the grants of a detached endpoint to the managers, and removes its drain.
    pub(super) fn endpoint_detached(&mut self, endpoint: &Endpoint) {
        if let Some(member) = &self.member {
            self.unused_grants.detached(member.node(), &member.intent(), endpoint);
            self.check_majority();
            self.remove_drain(endpoint.id);
        }
    }

    /// Handles an endpoint whose namespace is gone. The grants for its fixed addresses are returned, so that the
    /// addresses can move to another node. Its drain stays until the endpoint is detached.
    pub(super) fn endpoint_withdrawn(&mut self, endpoint: &Endpoint) {
        let Some(member) = &self.member else { return };
        if !self.attachments.missing().contains_key(&endpoint.id) {
            return self.endpoint_detached(endpoint);
        }
        self.unused_grants.detached(member.node(), &member.intent(), endpoint);
        self.check_majority();
    }

    /// Makes the gateways the resolvers of the endpoints' network namespaces.
    pub(super) fn update_resolvers(&mut self) {
        let intent = self.member.as_ref().map(Member::intent).unwrap_or_default();
        let (present, missing) = (&**self.attachments.present(), &**self.attachments.missing());
        self.resolv_conf.update([present, missing], &intent, &self.config);

        let route = |Attachment { endpoint, netns, ifname, .. }: &Attachment| {
            let IpAddr::V4(gateway) = gateways(endpoint, &intent).find(IpAddr::is_ipv4)? else { return None };
            let (address, ifname) = (endpoint.ip4?, ifname.clone());
            Some((netns.id, docker_dns::Route { netns: netns.clone(), ifname, address, gateway }))
        };
        let mut routes = docker_dns::Routes::new();
        let outdated = self.with_docker_dns.update(present, &intent, |all| {
            // Any gateway of a container answers for all of its networks.
            let mut ready = all.iter().copied().filter(|it| !it.awaits_handover && !it.endpoint.is_of_host());
            routes.extend(ready.find_map(route));
            all[0].netns.id
        });
        self.docker_dns.update(Some(&outdated.into_iter().flatten().collect()), routes);
    }

    /// Removes the drain of a backend that is gone for good.
    pub(super) fn remove_drain(&mut self, id: EndpointId) {
        if let Some(member) = &self.member {
            let commands = attach::forget_drain(&member.intent(), id);
            self.propose(commands, DRAIN_REMOVAL_DELAY);
        }
    }

    /// Attaches the missing endpoints again whose namespaces exist again, and returns whether there were any.
    pub(super) fn restore_endpoints(&mut self) -> bool {
        let Some(member) = &self.member else { return false };
        let intent = member.intent();
        let snapshot = member.snapshot();
        let prefix = &self.config.veth_prefix;
        let veths = self.reconciler.veths();
        // An interface that still exists leads to the old namespace. It must be removed first.
        if self.attachments.missing().values().any(|missing| veths.contains(&missing.host_ifname(prefix))) {
            return false;
        }
        let present = Arc::clone(self.attachments.present());
        self.attachments
            .restore(|missing| attach::is_replaced(missing, member.node(), &intent, &snapshot.view, &present))
    }
}
