//! What a node may say about itself.

use std::net::IpAddr;

use overlay_api::model::{Labels, Level, Nat, NodeId, ReservedAddress};

use super::refusal;
use crate::cluster::codec;
use crate::cluster::intent::{Intent, IntentError};
use crate::cluster::model::Node;

/// The largest encoded description, in bytes. It has room for some thousand subnets.
const MAX_SIZE: usize = 64 << 10;
/// The longest host name, in bytes, as in the DNS.
const MAX_HOSTNAME: usize = 253;
const OTHER_ADDRESS: &str = "give this node another address with --advertise-addr";

impl Intent {
    /// Checks a node that joins in place of the member `replaces`.
    ///
    /// # Errors
    /// As [`Intent::check_description`], or the node has chosen its id.
    pub fn check_newcomer(&self, node: &Node, replaces: Option<NodeId>) -> Result<(), IntentError> {
        if self.nodes.contains_key(&node.id) {
            // `apply` tells a repeated request from a stolen id, and changes nothing for either.
            return Ok(());
        }
        if Level::of_version(&node.version) < Level::SEVENTH {
            let cause = format!("overlayd {} on {} is older than 0.6.0", node.version, node.hostname);
            return Err(refusal(
                cause,
                "install the version that `overlayctl node ls` shows for the managers",
            ));
        }
        let hint = "join again; each attempt uses a new id";
        if !node.key.starts_with(&node.id.to_string()) {
            return Err(refusal(format!("the id {} is not derived from the node's key", node.id), hint));
        }
        if let Some(other) = self.nodes.values().find(|other| other.id.has_short_form_of(node.id)) {
            return Err(refusal(format!("the id {} starts like that of {}", node.id, other.hostname), hint));
        }
        self.check_in_place_of(node, replaces)
    }

    /// Checks what is new in a member's description of itself.
    ///
    /// # Errors
    /// It has another node's address or name, or an address that no node can have, or it is too large.
    pub fn check_description(&self, node: &Node) -> Result<(), IntentError> {
        let is_renamed = |known: &Node| !known.manager && known.hostname != node.hostname;
        let is_named = |other: &&Node| {
            other.id != node.id
                && (other.hostname == node.hostname || node.hostname.starts_with(&other.id.short()))
        };
        // Commands that name the other node would fail, or reach this one.
        if self.nodes.get(&node.id).is_some_and(is_renamed)
            && let Some(other) = self.nodes.values().find(is_named)
        {
            let cause = format!("the name {} stands for the node {}", node.hostname, other.display_name());
            return Err(refusal(cause, "give this host another name"));
        }
        self.check_in_place_of(node, None)
    }

    /// As [`Intent::check_description`], without the rule for new names, for a node that takes the place of `except`.
    pub(in crate::cluster::intent) fn check_in_place_of(
        &self,
        node: &Node,
        except: Option<NodeId>,
    ) -> Result<(), IntentError> {
        let known = self.nodes.get(&node.id);
        if known.is_none_or(|known| known.hostname != node.hostname)
            && (node.hostname.len() > MAX_HOSTNAME || node.hostname.contains(char::is_control))
        {
            let cause = format!("a host name has at most {MAX_HOSTNAME} bytes, and no control characters");
            return Err(refusal(cause, "change the host's name, or the setting hostname"));
        }
        let (bytes, before) = (size(node), known.map_or(0, size));
        if bytes > MAX_SIZE.max(before) {
            let subnets = node.underlay.len();
            let cause = format!(
                "the description of this node, with its {subnets} subnets, has {bytes} bytes; the limit is {MAX_SIZE}"
            );
            return Err(refusal(cause, "remove addresses that the host does not need"));
        }
        // A node that joins from behind NAT is granted another address. Whether it does shows only once it has a tunnel.
        let gets_another =
            node.tunnel.as_ref().map_or(self.encryption().needs_tunnel(), |it| it.nat.is_some());
        if known.map_or(gets_another, |known| known.addr == node.addr) {
            return Ok(());
        }
        self.check_sole_user(node, except)?;
        if Nat::is_granted(node.addr) && self.encryption().needs_tunnel() {
            let cause =
                format!("no node can choose the address {}: the managers grant it behind NAT", node.addr);
            return Err(refusal(cause, OTHER_ADDRESS));
        }
        self.check_underlay_address(node.addr)
    }

    /// Checks that no member but `except` has the address of `node`. Packets of endpoints are sent to that address, so
    /// other ports do not help.
    pub(in crate::cluster::intent) fn check_sole_user(
        &self,
        node: &Node,
        except: Option<NodeId>,
    ) -> Result<(), IntentError> {
        let has_it =
            |other: &&Node| other.addr == node.addr && other.id != node.id && Some(other.id) != except;
        self.nodes.values().find(has_it).map_or(Ok(()), |other| {
            let (addr, port, other) = (other.addr, other.gossip_port, other.hostname.clone());
            Err(IntentError::NodeAddressTaken { addr, port, other })
        })
    }

    /// Checks that packets for a node may be sent to this address.
    pub(crate) fn check_underlay_address(&self, addr: IpAddr) -> Result<(), IntentError> {
        if let Some(kind) = self.reserved(addr) {
            return Err(refusal(format!("no node can have the address {addr}: it is {kind}"), OTHER_ADDRESS));
        }
        self.networks.values().find(|network| network.subnet_of(addr).is_some()).map_or(Ok(()), |network| {
            let cause = format!("no node can have the address {addr}: it is in the network {}", network.name);
            Err(refusal(cause, format!("{OTHER_ADDRESS}, or create that network with another subnet")))
        })
    }

    /// Why this address leads to no other host. An operator who gives a manager such an address knows better, as on a
    /// link that has only link-local addresses.
    pub(crate) fn reserved(&self, addr: IpAddr) -> Option<ReservedAddress> {
        let kind = ReservedAddress::of(addr)?;
        self.managers().all(|manager| ReservedAddress::of(manager.addr) != Some(kind)).then_some(kind)
    }
}

/// The size of a description without the labels, which are the operator's.
fn size(node: &Node) -> usize {
    codec::encode(&Node { labels: Labels::new(), ..node.clone() }).map_or(usize::MAX, |bytes| bytes.len())
}
