//! The multicast groups that a node's containers have joined. A container's own kernel knows them, so this only decides when to ask it,
//! and how much of the answer counts. Times count from the host's boot.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{EndpointId, NetworkId};

use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;

/// How many groups of one endpoint count.
pub const MAX_GROUPS: usize = 256;

/// A group is left only after this time, so that a program which restarts causes no gossip.
const LEAVE_DELAY: Duration = Duration::from_secs(2);
/// After this time, a kernel is asked again, in case that its reports were lost.
const REFRESH: Duration = Duration::from_secs(30);

/// The groups of the containers in networks with multicast.
#[derive(Debug, Clone, Default)]
pub struct Memberships {
    endpoints: BTreeMap<EndpointId, Member>,
}

#[derive(Debug, Clone)]
struct Member {
    network: NetworkId,
    netns: NetnsId,
    /// Each with the time at which it was first missed.
    groups: BTreeMap<IpAddr, Option<Duration>>,
    has_too_many: bool,
    /// When its kernel must be asked next.
    due: Duration,
}

/// Whether only members get a group's packets. All containers get those of the link's own groups, such as mDNS and VRRP, and those of
/// an interface's groups never leave it (RFC 4291, section 2.7).
fn needs_membership(group: &IpAddr) -> bool {
    group.is_multicast()
        && match group {
            IpAddr::V4(group) => !matches!(group.octets(), [224, 0, 0, _]),
            IpAddr::V6(group) => !matches!(group.segments()[0], 0xff01 | 0xff02),
        }
}

/// Whether any network has multicast.
pub fn is_used(intent: &Intent) -> bool {
    intent.networks.values().any(|network| network.multicast.is_some())
}

impl Memberships {
    /// Follows the node's endpoints, and returns those whose kernels must be asked now.
    pub fn due<'a>(
        &mut self,
        intent: &Intent,
        attachments: &'a SharedMap<EndpointId, Attachment>,
        now: Duration,
    ) -> Vec<&'a Attachment> {
        let has_multicast = |it: &Attachment| {
            intent.networks.get(&it.endpoint.network).is_some_and(|it| it.multicast.is_some())
        };
        let counts = |it: &Attachment| has_multicast(it) && !it.endpoint.is_of_host();
        self.endpoints.retain(|id, member| {
            attachments.get(id).is_some_and(|it| counts(it) && it.netns.id == member.netns)
        });
        let is_due =
            |it: &Attachment| self.endpoints.get(&it.endpoint.id).is_none_or(|member| member.due <= now);
        let has_any = is_used(intent);
        attachments.values().take_while(|_| has_any).filter(|it| counts(it) && is_due(it)).collect()
    }

    /// Notes that an endpoint has sent a report of IGMP or MLD.
    pub fn has_reported(&mut self, endpoint: EndpointId) {
        self.endpoints.entry(endpoint).and_modify(|member| member.due = Duration::ZERO);
    }

    /// Takes the answer of an endpoint's kernel, and returns whether anything has changed. Earlier groups keep their place.
    pub fn set(&mut self, attachment: &Attachment, joined: &BTreeSet<IpAddr>, now: Duration) -> bool {
        let member = self.endpoints.entry(attachment.endpoint.id).or_insert_with(|| Member {
            network: attachment.endpoint.network,
            netns: attachment.netns.id,
            groups: BTreeMap::new(),
            has_too_many: false,
            due: now,
        });
        let before = (Vec::from_iter(member.groups.keys().copied()), member.has_too_many);
        member.groups.retain(|group, missed| {
            *missed = (!joined.contains(group)).then(|| missed.unwrap_or(now));
            missed.is_none_or(|since| now < since + LEAVE_DELAY)
        });
        let new = joined.iter().filter(|group| needs_membership(group) && !member.groups.contains_key(group));
        let new = Vec::from_iter(new.take(MAX_GROUPS - member.groups.len()).map(|group| (*group, None)));
        member.groups.extend(new);
        member.has_too_many = joined.iter().filter(|group| needs_membership(group)).count() > MAX_GROUPS;
        member.due =
            member.groups.values().flatten().min().map_or(now + REFRESH, |since| *since + LEAVE_DELAY);
        !member.groups.keys().eq(&before.0) || member.has_too_many != before.1
    }

    /// When [`Self::due`] next returns an endpoint that it knows.
    pub fn next_due(&self) -> Option<Duration> {
        self.endpoints.values().map(|member| member.due).min()
    }

    /// The groups of an endpoint.
    pub fn of(&self, endpoint: EndpointId) -> impl Iterator<Item = IpAddr> {
        self.endpoints.get(&endpoint).into_iter().flat_map(|member| member.groups.keys().copied())
    }

    /// What the node tells the others.
    pub fn announced(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        self.endpoints
            .values()
            .flat_map(|member| member.groups.keys().map(|group| (member.network, *group)))
            .collect()
    }

    /// The endpoints that have joined more than [`MAX_GROUPS`].
    pub fn with_too_many(&self) -> BTreeSet<EndpointId> {
        self.endpoints.iter().filter(|(_, member)| member.has_too_many).map(|(id, _)| *id).collect()
    }
}
