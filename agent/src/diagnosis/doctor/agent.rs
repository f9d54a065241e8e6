//! Observes the agent: what its state says at this moment. That is cheap, so each reader of the findings does it.

use std::time::SystemTime;

use overlay_api::text::Hinted;
use overlay_core::diagnosis::doctor::{AgentObservation, Certificate, ManagerContact};
use overlay_core::services::declared;
use overlayd_cluster::follower::{Majority, ManagerLink, ProposeError};
use overlayd_cluster::managers::Recall;
use overlayd_cluster::store::Store;

use crate::node::state::{AgentState, MemberHandle};

pub(super) fn observe(state: &AgentState, store: &Store) -> AgentObservation {
    let local = &state.local;
    let of_any_host = AgentObservation {
        failures: local.failures.clone(),
        is_docker_down: local.is_docker_down,
        firewall: local.firewall.clone(),
        ..AgentObservation::default()
    };
    let Some(member) = &state.member else {
        return AgentObservation { is_in_no_cluster: true, ..of_any_host };
    };
    let intent = member.intent();
    let link = member.manager.borrow().clone();
    let left = member.peers.certificate_end().duration_since(SystemTime::now()).unwrap_or_default();
    let not_the_node = member.address.borrow().problem().map(|(cause, hint)| Hinted::new(cause, hint));
    let renewal_error = member.certificate_error.borrow().clone();
    let manager_error = member.role.status().borrow().last_error.clone();
    // What this node keeps by itself, and the nodes that it still calls.
    let unrecovered =
        [member.log.leftovers().describe(), Recall::load(store).unwrap_or_default().describe(&intent)];
    let image_labels = state.attachments.values().filter_map(|attachment| {
        let keys = declared::used_from_image(&intent, &attachment.endpoint)?;
        Some((attachment.endpoint.name.to_string(), keys))
    });
    let own_fork = member.log.fork().map(|manager| ProposeError::Forked(manager).to_string());
    AgentObservation {
        not_the_node,
        is_stopped_by_fork: own_fork.is_some() || member.role.behind().is_some(),
        fork: member.role.describe_fork().or(own_fork),
        unreached_managers: member.unreached_managers.borrow().clone(),
        address_refusal: if link.brings_changes() { member.address.borrow().refusal.clone() } else { None },
        excluded: link.excluded.map(|excluded| Hinted::new(excluded.to_string(), excluded.hint())),
        underlay_error: local.underlay_error.clone(),
        certificate: intent
            .cluster
            .as_ref()
            .map(|it| Certificate { left, lifetime: it.cert_lifetime.duration() }),
        renewal_error,
        manager_error,
        managers: contact(link, member),
        lag: member.lag(),
        lacks_tunnel: local.tunnel.is_none() && intent.encryption().has_tunnel(),
        ignored_labels: state.ignored_labels(&intent),
        image_labels: image_labels.collect(),
        unrecovered: unrecovered.concat(),
        ..of_any_host
    }
}

fn contact(
    ManagerLink { addr, reachable, majority, last_error, .. }: ManagerLink,
    member: &MemberHandle,
) -> ManagerContact {
    match (majority, last_error) {
        // The follower waits for the same disk, so the link is outdated.
        _ if member.role.is_stalled() => {
            ManagerContact::NoAgreement("this manager waits for its disk".to_owned())
        }
        (Majority::Lost { cause, .. }, _) if member.is_majority_lost() => ManagerContact::NoMajority(cause),
        (Majority::Lost { cause, .. }, _) => ManagerContact::NoAgreement(cause),
        (Majority::Answers, _) if reachable => ManagerContact::Works,
        _ if reachable => ManagerContact::MajorityUnknown,
        (_, Some(cause)) => ManagerContact::Unreachable(addr, cause),
        (_, None) => ManagerContact::NoneYet,
    }
}
