//! The return of unused address grants to the managers, so that other nodes can have them. A node returns the single
//! addresses and MAC addresses that users chose as soon as no local endpoint has them. So an endpoint can move to
//! another node with its address. A node also returns the unused parts of larger blocks if the network is running out
//! of addresses.
//!
//! A node returns grants only while a majority of the managers is available. So an endpoint that is removed and comes
//! back in the meantime still gets its address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Endpoint, EndpointId, NetworkId, NodeId};

use crate::cluster::intent::{Block, Claim, Command, GrantBlock, GrantMac, Intent, ReleaseBlock, ServiceKey};
use crate::cluster::model::{Attachment, Service};

/// The grants that this node no longer uses. Once this node has proposed to return a grant, it must not use the
/// addresses again, because a manager may have given them to another node.
#[derive(Debug, Clone, Default)]
pub struct UnusedGrants {
    /// The grants that this node is returning, until the managers' state shows it.
    pending: Blocks,
    /// The grants to return, which no local endpoint uses.
    returnable: Blocks,
    /// The grants that were unused at the latest scan.
    idle: Blocks,
}

/// Blocks or parts of blocks. The key has the network and the first address.
type Blocks = BTreeMap<(NetworkId, IpAddr), Block>;

/// This node's endpoints that use or reserve addresses.
pub trait Attachments<'a>: IntoIterator<Item = (&'a EndpointId, &'a Attachment)> {}

impl<'a, T: IntoIterator<Item = (&'a EndpointId, &'a Attachment)>> Attachments<'a> for T {}

impl UnusedGrants {
    /// Returns the addresses that this node is returning to the managers.
    pub fn pending(&self) -> BTreeSet<(NetworkId, IpAddr)> {
        let pending = self.pending.iter();
        pending
            .flat_map(|((network, _), block)| block.addresses().map(|address| (*network, address)))
            .collect()
    }

    /// Records that `endpoint` was detached from this node.
    pub fn detached(&mut self, me: NodeId, intent: &Intent, endpoint: &Endpoint) {
        for address in granted_addresses(endpoint) {
            let block = intent.block_of(endpoint.network, address);
            if let Some(block) = block.filter(|block| block.node == me && block.count == 1) {
                self.returnable.insert((endpoint.network, address), *block);
            }
        }
    }

    /// Searches for unused grants. A grant is returned only if the previous scan found it unused too, because a new
    /// grant is not used immediately.
    pub fn scan<'a>(&mut self, me: NodeId, intent: &Intent, attachments: impl Attachments<'a>) {
        let idle = idle(me, intent, attachments);
        let still_idle = idle.iter().filter(|(key, block)| self.idle.get(key) == Some(block));
        self.returnable.extend(still_idle.map(|(key, block)| (*key, *block)));
        self.idle = idle;
    }

    /// Whether there are grants to return. The caller then checks that a majority of the managers is available.
    pub fn is_due(&self) -> bool {
        !self.returnable.is_empty()
    }

    /// Returns the commands that return the grants. Call it only while a majority of the managers is available.
    pub fn take_commands<'a>(
        &mut self,
        me: NodeId,
        intent: &Intent,
        attachments: impl Attachments<'a>,
    ) -> Vec<Command> {
        let idle = idle(me, intent, attachments);
        let mut returnable = std::mem::take(&mut self.returnable);
        returnable.retain(|key, block| idle.get(key) == Some(block) && !self.pending.contains_key(key));
        self.pending.extend(returnable.clone());
        let command = |((network, _), block)| Command::ReleaseBlock(ReleaseBlock { network, block });
        returnable.into_iter().map(command).collect()
    }

    /// Returns the commands that return the addresses of these endpoints, so that they can move to another node. Call it only while a
    /// majority of the managers is available.
    pub fn give_up<'a>(
        &mut self,
        me: NodeId,
        intent: &Intent,
        endpoints: impl Iterator<Item = &'a Endpoint>,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        for (network, first) in
            endpoints.flat_map(|it| granted_addresses(it).map(|address| (it.network, address)))
        {
            if let Some(whole) = intent.block_of(network, first).filter(|block| block.node == me) {
                let block = Block { first, count: 1, ..*whole };
                self.pending.entry((network, first)).or_insert(block);
                commands.push(Command::ReleaseBlock(ReleaseBlock { network, block }));
            }
        }
        commands
    }

    /// Forgets the grants whose return is complete according to `intent`.
    pub fn forget_released(&mut self, intent: &Intent) {
        self.pending.retain(|(network, first), part| {
            intent.block_of(*network, *first).is_some_and(|whole| part.is_part_of(whole))
        });
    }
}

/// Requests the grants that this node's endpoints need but `intent` does not have. That happens after the managers went
/// back to an older state: from a backup, or because only one manager was left. Addresses that now belong to another
/// node are lost.
pub fn reclaim<'a>(me: NodeId, intent: &Intent, attachments: impl Attachments<'a>) -> Vec<Command> {
    if !intent.nodes.contains_key(&me) {
        return Vec::new();
    }
    let endpoints = attachments.into_iter().map(|(_, attachment)| &attachment.endpoint);
    let command = |endpoint: &Endpoint, claim| {
        let network = intent.networks.get(&endpoint.network)?;
        let (command, address) = match claim {
            Claim::Address(address) => {
                let subnet = network.subnet_of(address)?.net;
                let grant = GrantBlock { network: network.id, node: me, subnet, address: Some(address) };
                (Command::GrantBlock(grant), address)
            }
            Claim::Mac(mac) => {
                (Command::GrantMac(GrantMac { network: network.id, node: me, mac }), mac.link_local().into())
            }
            Claim::Id(_) => return None,
        };
        intent.block_of(network.id, address).is_none().then_some(command)
    };
    endpoints
        .filter(|endpoint| intent.admits(me, endpoint.network))
        .flat_map(|endpoint| {
            intent.ungranted_claims(me, endpoint).filter_map(move |claim| command(endpoint, claim))
        })
        .collect()
}

/// Makes every service forget that a removed backend was drained. The caller proposes these commands once every node
/// knows that the backend was removed.
pub fn forget_drain(intent: &Intent, backend: EndpointId) -> Vec<Command> {
    let services =
        intent.services.with(ServiceKey::Drains).filter(|service| service.drained_since(backend).is_some());
    let forget =
        |service: &Service| Command::DrainBackend { service: service.id, endpoint: backend, since: None };
    services.map(forget).collect()
}

/// Returns the grants of node `me` that are unused and that other nodes may need.
fn idle<'a>(me: NodeId, intent: &Intent, attachments: impl Attachments<'a>) -> Blocks {
    let endpoints = attachments.into_iter().map(|(_, attachment)| &attachment.endpoint);
    let used: BTreeSet<(NetworkId, IpAddr)> = endpoints
        .flat_map(|endpoint| granted_addresses(endpoint).map(|address| (endpoint.network, address)))
        .collect();
    let mut idle = Blocks::new();
    for (network, grants) in &intent.grants {
        let own = grants.blocks.iter().filter(|block| block.node == me);
        for block in
            own.filter(|block| block.count == 1 || intent.is_short_of_addresses(*network, block.first))
        {
            let parts = block.unused_parts(|address| used.contains(&(*network, address)));
            idle.extend(parts.into_iter().map(|part| ((*network, part.first), part)));
        }
    }
    idle
}

/// Returns the addresses that may have been granted for an endpoint. A MAC address is granted as its link-local IPv6
/// address.
fn granted_addresses(endpoint: &Endpoint) -> impl Iterator<Item = IpAddr> {
    endpoint.addresses().chain([endpoint.mac.link_local().into()])
}
