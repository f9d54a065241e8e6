//! Computes the difference between the desired and the observed state, as an ordered list of steps.
//!
//! If the states are equal, the plan is empty. If a step fails, the next plan continues from the state that was
//! reached.

mod planner;
mod policies;
mod services;

pub use planner::Planner;
pub use policies::{PolicyPlanner, plan_policies};
pub use services::plan_services;

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_api::model::{MacAddr, Vni};

use super::desired::DesiredLinks;
use super::links::{FarEnd, LinkAction, Links, VethSpec};
use super::tables::{Destination, Keys, Steps, TableAction, Tables};
use crate::cluster::intent::Intent;

/// Returns the steps from the observed devices to the desired ones.
///
/// Devices are removed first, because an old VXLAN device occupies the UDP port, and an old veth pair may have the
/// interface name that a new one needs. A veth pair that is down is created again: it is set up in the last step of its
/// creation, so one that is down is incomplete.
///
/// `complete` has the same meaning as for [`plan_tables`]. Until the facts are complete, no MTU changes, because a node
/// that is not known yet may have the largest one.
pub fn plan_links(desired: &DesiredLinks, observed: &Links, complete: bool) -> Vec<LinkAction> {
    let mut plan: Vec<LinkAction> = observed
        .veths
        .keys()
        .filter(|name| !desired.veths.contains_key(*name))
        .map(|name| LinkAction::Delete(name.clone()))
        .collect();
    plan_vxlan(desired, observed, &mut plan);
    match (&desired.gateway, &observed.gateway) {
        (Some(wanted), Some(existing)) if wanted == existing => {}
        (Some(wanted), _) => plan.push(LinkAction::CreateGateway(wanted.name.clone())),
        (None, Some(existing)) => plan.push(LinkAction::Delete(existing.name.clone())),
        (None, None) => {}
    }
    for (name, spec) in &desired.veths {
        match observed.veths.get(name) {
            Some(veth) if veth.up => {
                let may_change = complete && spec.far_end.handover_ifname.is_none();
                if may_change && veth.mtu != spec.mtu {
                    plan.push(LinkAction::SetMtu(spec.clone()));
                }
                if may_change && veth.gso_max_size != spec.gso_max_size {
                    plan.push(LinkAction::SetGsoMaxSize(spec.clone()));
                }
            }
            _ => plan.push(LinkAction::CreateVeth(spec.clone())),
        }
    }
    plan
}

/// Returns the steps for the interfaces of existing veth pairs. `applied` has their states by the names of the host ends, as
/// far as this agent has set them.
pub fn plan_far_ends(
    desired: &DesiredLinks,
    observed: &Links,
    applied: &BTreeMap<String, FarEnd>,
) -> Vec<LinkAction> {
    let existing =
        desired.veths.iter().filter(|(name, _)| observed.veths.get(*name).is_some_and(|veth| veth.up));
    let step = |(name, spec): (&String, &VethSpec)| match applied.get(name).unwrap_or(&FarEnd::default()) {
        applied if *applied == spec.far_end || spec.far_end.handover_ifname.is_some() => None,
        FarEnd { handover_ifname: Some(_), .. } => Some(LinkAction::CompleteVeth(spec.clone())),
        applied if applied.has_routes_of(&spec.far_end) => Some(LinkAction::UpdateRules(spec.clone())),
        FarEnd { .. } => Some(LinkAction::UpdateRoutes(spec.clone())),
    };
    existing.filter_map(step).collect()
}

/// Returns the steps for the interfaces whose link has gone down and up. `repaired` has [`super::links::Veth::flaps`] as of the
/// last repair, by the names of the host ends.
pub fn plan_repairs(
    desired: &DesiredLinks,
    observed: &Links,
    repaired: &BTreeMap<String, u32>,
) -> Vec<LinkAction> {
    let has_flapped = |name: &String| {
        observed
            .veths
            .get(name)
            .is_some_and(|veth| veth.up && veth.flaps > repaired.get(name).copied().unwrap_or(0))
    };
    let flapped = desired
        .veths
        .iter()
        .filter(|(name, spec)| spec.far_end.handover_ifname.is_none() && has_flapped(name));
    flapped.map(|(_, spec)| LinkAction::RepairVeth(spec.clone())).collect()
}

fn plan_vxlan(desired: &DesiredLinks, observed: &Links, plan: &mut Vec<LinkAction>) {
    match (&desired.vxlan, &observed.vxlan) {
        (None, None) => {}
        (None, Some(existing)) => plan.push(LinkAction::Delete(existing.name.clone())),
        (Some(wanted), None) => plan.push(LinkAction::CreateVxlan(wanted.clone())),
        (Some(wanted), Some(existing)) if wanted.name != existing.name || wanted.port != existing.port => {
            // The kernel can't change the port of a VXLAN device.
            plan.push(LinkAction::Delete(existing.name.clone()));
            plan.push(LinkAction::CreateVxlan(wanted.clone()));
        }
        (Some(wanted), Some(existing)) => {
            if wanted.up && !existing.up {
                plan.push(LinkAction::SetUp(wanted.name.clone()));
            }
        }
    }
}

/// Returns the steps from the observed tables to the desired ones.
///
/// New and changed entries are written first, and each entry is written after those that it depends on. So a remote
/// endpoint is added after its peer, and a local endpoint can send only when all others are known. Then old entries are
/// removed in the reverse order. A changed entry is replaced in one step, so there is no moment without it. If the
/// underlay is unknown, the node's entry does not change.
///
/// `complete` tells whether the facts of all nodes are known. After a restart, that takes a moment. Until then, no
/// entry for other nodes is removed, so traffic to them continues.
pub fn plan_tables(desired: &Tables, observed: &Tables, complete: bool) -> Vec<TableAction> {
    in_order(steps(desired, observed, None), desired, observed, complete)
}

/// All steps between the tables. With `keys`, they must differ at exactly these.
fn steps(desired: &Tables, observed: &Tables, keys: Option<&Keys>) -> Steps<TableAction> {
    let mut steps = desired.steps(observed, keys);
    let node =
        desired.node.filter(|node| observed.node != Some(*node) && keys.is_none_or(|keys| keys.small_tables));
    steps.puts.splice(..0, node.map(TableAction::PutNode));
    steps
}

/// Makes the plan of [`plan_tables`] of all steps.
fn in_order(
    steps: Steps<TableAction>,
    desired: &Tables,
    observed: &Tables,
    complete: bool,
) -> Vec<TableAction> {
    let deletes = steps.deletes.into_iter().filter(|action| complete || is_local(action, desired, observed));
    steps.puts.into_iter().chain(deletes).collect()
}

/// Removes the steps from a plan that would delete what leads to these VTEPs, unless a network's constraints shut them out. A
/// worker must not stay in a network by stopping its agent.
pub fn spare_peers(
    plan: &mut Vec<TableAction>,
    observed: &Tables,
    intent: &Intent,
    is_spared: impl Fn(&IpAddr) -> bool,
) {
    let is_admitted = |vni: Vni, vtep: IpAddr| {
        let network = intent.network_with_vni(vni.get());
        network.is_none_or(|network| intent.is_met_at(vtep, &network.options.constraints))
    };
    let is_theirs = |key: (Vni, MacAddr)| match observed.fdb.get(&key) {
        Some(Destination::Remote { vtep, .. }) => is_spared(vtep) && is_admitted(key.0, *vtep),
        _ => false,
    };
    plan.retain(|action| match action {
        TableAction::DeleteVtep(vtep) => !is_spared(vtep),
        TableAction::DeleteFdb(vni, mac) => !is_theirs((*vni, *mac)),
        TableAction::DeleteNeighbour(vni, address) => {
            !observed.neighbours.get(&(*vni, *address)).is_some_and(|mac| is_theirs((*vni, *mac)))
        }
        _ => true,
    });
}

/// Whether a removal only concerns local endpoints, after the plan's entries have been written.
fn is_local(action: &TableAction, desired: &Tables, observed: &Tables) -> bool {
    let remote = |key| match desired.fdb.get(&key).or_else(|| observed.fdb.get(&key)) {
        Some(Destination::Remote { .. }) => Some(true),
        Some(Destination::Local { .. }) => Some(false),
        None => None,
    };
    match action {
        TableAction::DeleteSource(_) => true,
        TableAction::DeleteFdb(vni, mac) => remote((*vni, *mac)) == Some(false),
        TableAction::DeleteNeighbour(vni, address) => {
            observed.neighbours.get(&(*vni, *address)).is_some_and(|mac| remote((*vni, *mac)) == Some(false))
        }
        TableAction::DeleteNetwork(vni) => {
            let keys = observed.fdb.keys().chain(desired.fdb.keys());
            !keys.filter(|(other, _)| other == vni).any(|key| remote(*key) == Some(true))
        }
        _ => false,
    }
}
