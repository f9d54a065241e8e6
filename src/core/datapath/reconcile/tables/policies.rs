//! The part of the BPF maps that is about policies and limits on bandwidth.

use ipnet::IpNet;
use overlay_api::model::{PolicyMode, Vni};

use super::table::{Entries, tables};
use crate::addresses::EgressIpId;
use crate::policies::{Id, RuleEntry, SecurityIdentity};

tables! {
    /// The tables of policies.
    struct PolicyTables {
        /// Whether the programs look for guarded devices at all.
        is_on: bool,
    }

    /// One step of a plan.
    #[derive(Copy)]
    enum PolicyAction {
        /// Has all connections judged again, or turns the guards off.
        Judge(is_on: bool) {
            shows("have the connections judged by the policies: {is_on}"),
            sets(is_on = *is_on),
        }
    }

    /// The connections that are allowed.
    rules: Rules(rule: RuleEntry) {
        PutRule("write a rule of a policy"),
        DeleteRule("remove a rule of a policy"),
        differs_at(rules),
    }

    /// The security identities in each epoch: of the endpoints in each network, and of all other addresses.
    security_identities: SecurityIdentities(epoch: u32, vni: Option<Vni>, prefix: IpNet) -> security_identity: SecurityIdentity {
        PutSecurityIdentity("write what the policies say about {prefix}"),
        DeleteSecurityIdentity("remove what the policies say about {prefix}"),
        differs_at(security_identities),
    }

    /// The limits of containers in bits per second, for what they send and for what they get. 0 is none.
    limits: Limits(container: u32) -> rates: [u64; 2] {
        PutLimit("limit the bandwidth of the network namespace {container}"),
        DeleteLimit("remove the limit of the network namespace {container}"),
    }

    /// The guarded devices, by their indexes.
    guards: Guards(device: u32) -> guard: GuardEntry {
        PutGuard("guard device {device}"),
        DeleteGuard("no longer guard device {device}"),
        differs_at(guards),
    }
}

/// A device of a container that a policy selects, or that has a limit or an egress IP; or that of a host's own endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardEntry {
    /// The container's rules.
    pub policy_set: Id,
    /// The security identities that they refer to.
    pub epoch: u32,
    /// The inode of the container's network namespace.
    pub container: u32,
    /// The device's network; `None` on a bridge.
    pub vni: Option<Vni>,
    /// The index of the host device of its endpoint, or on a bridge of any endpoint of the container.
    pub endpoint: u32,
    /// What becomes of connections without a rule that the container opens, and of those that others open.
    pub modes: [Option<PolicyMode>; 2],
    /// Whether its connections are followed and judged.
    pub is_watched: bool,
    /// Whether they are counted, because a policy selects the container.
    pub is_recorded: bool,
    /// The egress IP by which the container must leave.
    pub egress_ip: Option<EgressIpId>,
    /// Whether the container has a limit.
    pub is_limited: bool,
}

impl GuardEntry {
    /// Whether any of its connections would be dropped, so that the container must use no device without a guard.
    pub fn is_enforced(&self) -> bool {
        self.modes.contains(&Some(PolicyMode::Enforce)) || self.egress_ip.is_some()
    }
}
