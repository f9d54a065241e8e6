//! Holds: while a container is replaced, new connections to it wait instead of failing.
//!
//! A hold concerns only the container's own node, so it needs no level and no common clock. That node drops SYNs for the held
//! endpoints, and *shows* them as healthy to its own tables and to all other nodes, of whatever release. While an endpoint has no
//! container, a *placeholder* is shown: the endpoint as it was when the hold began. A successor
//! [inherits](super::life::Vacated) its addresses and its id, so no node ever sees the endpoint go.
//!
//! Holds are kept in memory, and all times count from the host's boot.

mod requests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{
    CONTAINER_LABEL, ContainerState, DefaultRoute, Endpoint, EndpointId, HELD_LABEL, IDENTITY_LABEL, MacAddr,
    Name, NodeId, Vni,
};
use overlay_api::{ApiError, ErrorCode, HOLD_TIME, HoldAction, HoldRequest};

pub use self::requests::Activity;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId, NetnsRef};
use crate::cluster::shared::SharedMap;

type Attachments = SharedMap<EndpointId, Attachment>;

/// The holds of one node.
#[derive(Debug, Clone, Default)]
pub struct Holds(BTreeMap<Name, Hold>);

/// The hold of one client.
#[derive(Debug, Clone)]
pub struct Hold {
    placeholders: Vec<Attachment>,
    began: Duration,
    /// The end of its lease, and the latest end that a renewal can give it.
    end: Duration,
    limit: Duration,
    /// Whether its addresses are for another node.
    is_given_up: bool,
}

/// A node's endpoints as its tables and the other nodes see them.
#[derive(Debug, Clone, Default)]
pub struct Shown {
    /// The endpoints that exist, and the placeholders. Those that are held have the label [`HELD_LABEL`].
    pub endpoints: Arc<Attachments>,
    /// Until when the data path drops SYNs for each of those.
    pub deadlines: BTreeMap<(Vni, MacAddr), Duration>,
}

impl Holds {
    /// Carries out a request at the node `me`, whose endpoints are `present`. A hold that has ended never comes back by a renewal,
    /// and one without endpoints does not begin.
    ///
    /// # Errors
    /// The node would hold too many endpoints, or a container uses the addresses that it shall give up.
    pub fn change(
        &mut self,
        request: &HoldRequest,
        (me, present): (NodeId, &Attachments),
        view: &View,
        now: Duration,
    ) -> Result<(), ApiError> {
        self.expire(now);
        let is_meant = |endpoint: &Endpoint| request.endpoints.contains(&endpoint.id);
        match (request.action, self.0.get_mut(&request.name)) {
            (HoldAction::Begin, None) => {
                let own = present.values().filter(|it| is_meant(&it.endpoint));
                let placeholders = own.map(|attachment| Attachment {
                    ports: attachment.ports.clone(),
                    ..placeholder(&attachment.endpoint, attachment.netns.id.ino)
                });
                self.begin(request, placeholders.collect(), now)?;
            }
            (HoldAction::Adopt, None) => {
                let held = view.endpoints().filter(|(node, it)| *node != me && it.is_held() && is_meant(it));
                let held = Vec::from_iter(held.map(|(_, endpoint)| endpoint));
                let container = |of: &Endpoint| {
                    let is_sibling =
                        |it: &&&Endpoint| it.labels.get(CONTAINER_LABEL) == of.labels.get(CONTAINER_LABEL);
                    let first = held.iter().find(is_sibling).map_or(of.id, |it| it.id);
                    (u128::from_be_bytes(*first.as_bytes()) >> 64) as u64
                };
                self.begin(request, held.iter().map(|it| placeholder(it, container(it))).collect(), now)?;
            }
            (HoldAction::GiveUp, Some(hold)) => {
                if let Some(user) = hold.placeholders.iter().find_map(|it| user_of(&it.endpoint, present)) {
                    let cause = format!("{} still uses the addresses of the hold", user.endpoint.name);
                    return Err(ApiError::new(ErrorCode::Conflict, cause).hint("stop it first"));
                }
                hold.is_given_up = true;
            }
            (HoldAction::Release, _) => drop(self.0.remove(&request.name)),
            (_, Some(hold)) => hold.end = hold.limit.min(now + HoldRequest::LEASE.duration()),
            (_, None) => {}
        }
        Ok(())
    }

    fn begin(
        &mut self,
        request: &HoldRequest,
        placeholders: Vec<Attachment>,
        now: Duration,
    ) -> Result<(), ApiError> {
        let others: usize = self.0.values().map(|hold| hold.placeholders.len()).sum();
        if others + placeholders.len() > HoldRequest::MAX_ENDPOINTS {
            let cause = format!("a node can hold at most {} endpoints", HoldRequest::MAX_ENDPOINTS);
            return Err(ApiError::new(ErrorCode::Conflict, cause).hint("replace fewer containers at once"));
        }
        let limit = now + request.limit.unwrap_or(HOLD_TIME).duration().min(HOLD_TIME.duration());
        let end = limit.min(now + HoldRequest::LEASE.duration());
        if !placeholders.is_empty() {
            self.0.insert(
                request.name.clone(),
                Hold { placeholders, began: now, end, limit, is_given_up: false },
            );
        }
        Ok(())
    }

    /// Ends the holds whose time is over.
    pub fn expire(&mut self, now: Duration) {
        self.0.retain(|_, hold| now < hold.end);
    }

    /// When the next hold ends, unless its client renews it.
    pub fn next_end(&self) -> Option<Duration> {
        self.0.values().map(|hold| hold.end).min()
    }

    /// The hold with this name.
    pub fn get(&self, name: &Name) -> Option<&Hold> {
        self.0.get(name)
    }

    /// The placeholders whose addresses this node keeps for a successor.
    pub fn kept(&self) -> impl Iterator<Item = (&EndpointId, &Attachment)> {
        let kept = self.0.values().filter(|hold| !hold.is_given_up);
        kept.flat_map(|hold| &hold.placeholders).map(|it| (&it.endpoint.id, it))
    }

    /// What to show of a node whose endpoints are `present`. Without holds, it is the same `Arc`.
    pub fn show(&self, present: &Arc<Attachments>, intent: &Intent) -> Shown {
        let mut shown = Shown { endpoints: Arc::clone(present), deadlines: BTreeMap::new() };
        for hold in self.0.values() {
            for attachment in hold.shown(present) {
                let Endpoint { id, network, mac, .. } = attachment.endpoint;
                if let Some(network) = intent.networks.get(&network) {
                    let deadline = shown.deadlines.entry((network.vni, mac)).or_default();
                    *deadline = hold.end.max(*deadline);
                }
                Arc::make_mut(&mut shown.endpoints).insert(id, attachment);
            }
        }
        shown
    }
}

impl Hold {
    /// How long it has lasted.
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.began)
    }

    /// Its endpoints, as they were when it began.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.placeholders.iter().map(|it| &it.endpoint)
    }

    /// Whether the node `me` may use all of their addresses.
    pub fn has_addresses(&self, me: NodeId, intent: &Intent) -> bool {
        self.endpoints().all(|endpoint| intent.ungranted_claims(me, endpoint).next().is_none())
    }

    /// The network namespaces of the containers that it holds at the moment.
    pub fn containers<'a>(&self, present: &'a Attachments) -> BTreeMap<NetnsId, &'a NetnsRef> {
        let held = self
            .endpoints()
            .filter_map(|former| user_of(former, present).filter(|it| succeeds(&it.endpoint, former)));
        held.map(|it| (it.netns.id, &it.netns)).collect()
    }

    /// All endpoints of those containers, also in networks that are new to them, and the placeholders whose addresses nobody uses.
    fn shown(&self, present: &Attachments) -> Vec<Attachment> {
        let containers = self.containers(present);
        let held = present.values().filter(|it| containers.contains_key(&it.netns.id)).map(|attachment| {
            let mut endpoint = as_held(&attachment.endpoint);
            if let Some(former) = self.endpoints().find(|former| share_address(former, &endpoint)) {
                lend_names(former, &mut endpoint);
            }
            Attachment { endpoint, ..attachment.clone() }
        });
        let vacant = self.placeholders.iter().filter(|it| user_of(&it.endpoint, present).is_none());
        held.chain(vacant.cloned()).collect()
    }
}

/// The placeholders of one container have the same number, which stands for their network namespace.
fn placeholder(endpoint: &Endpoint, container: u64) -> Attachment {
    Attachment {
        endpoint: as_held(endpoint),
        netns: NetnsRef { id: NetnsId { dev: 0, ino: container }, ..NetnsRef::reservation() },
        ifname: String::new(),
        ports: Vec::new(),
        awaits_handover: false,
        default_route: DefaultRoute::Fallback,
        lease: None,
    }
}

/// Nodes refuse the clients of a service without a healthy backend, and proxies forget a container that does not run.
fn as_held(endpoint: &Endpoint) -> Endpoint {
    let mut endpoint = endpoint.clone();
    endpoint.labels.insert(HELD_LABEL.to_owned(), String::new());
    if let Some(membership) = &mut endpoint.service {
        membership.health = None;
    }
    if let Some(info) = &mut endpoint.container_info {
        info.state = ContainerState::Running;
        info.health = None;
    }
    endpoint
}

/// Docker tells a container's names and labels only after its start. Until then, those of its predecessor stand in.
fn lend_names(former: &Endpoint, successor: &mut Endpoint) {
    let undescribed = successor.container_info.as_mut().filter(|info| info.dns_names.is_empty());
    if let (Some(info), Some(known), true) =
        (undescribed, &former.container_info, former.is_joined_by_docker())
    {
        info.dns_names.clone_from(&known.dns_names);
        info.labels.clone_from(&known.labels);
        info.exposed.clone_from(&known.exposed);
        successor.aliases.clone_from(&former.aliases);
    }
}

/// The endpoint that has an address of `former` now.
fn user_of<'a>(former: &Endpoint, present: &'a Attachments) -> Option<&'a Attachment> {
    present.values().find(|it| share_address(former, &it.endpoint))
}

fn share_address(one: &Endpoint, other: &Endpoint) -> bool {
    one.network == other.network && one.addresses().any(|address| other.addresses().any(|it| it == address))
}

/// Another container may have got the address. Its clients must not wait, and it must not get the names.
fn succeeds(endpoint: &Endpoint, former: &Endpoint) -> bool {
    endpoint.labels.get(IDENTITY_LABEL) == former.labels.get(IDENTITY_LABEL)
}
