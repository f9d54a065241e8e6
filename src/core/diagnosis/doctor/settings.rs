//! Faults that every node can read from the intent and the facts: subnets without a free address, and devices whose MTU is less
//! than that of most nodes.

use std::collections::BTreeMap;

use overlay_api::model::Subnet;
use overlay_api::{Finding, Place};

use super::Examination;
use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::model::Network;
use crate::membership::held_by_dead_nodes;

pub(super) fn findings(examination: &Examination<'_>) -> Vec<Finding> {
    let subnets = examination.intent.networks.values().flat_map(|network| {
        network.subnets.iter().filter_map(move |subnet| exhausted(examination, network, subnet))
    });
    subnets.chain(small_devices(examination)).collect()
}

fn exhausted(examination: &Examination<'_>, network: &Network, subnet: &Subnet) -> Option<Finding> {
    let granted = examination.intent.granted_if_exhausted(network, subnet)?;
    let endpoints = examination.view.endpoints().filter(|(_, endpoint)| endpoint.network == network.id);
    let addresses = endpoints.flat_map(|(_, endpoint)| endpoint.addresses());
    let used = addresses.filter(|address| subnet.net.contains(address)).count();
    let mut evidence = vec![format!("running containers have {used} of its {granted} addresses")];
    let mut hint =
        "remove containers that you do not need, or move them to a network with a larger subnet".to_owned();
    if let Some(held) = held_by_dead_nodes(examination.intent, examination.view, &network.name, subnet.net) {
        evidence.push(held.cause);
        hint = held.hint;
    } else if used < granted {
        evidence.push(
            "the rest is kept for stopped containers, or by nodes that have not given it back".to_owned(),
        );
    }
    Some(Finding {
        severity: FindingKind::SubnetExhausted.severity_unless(used < granted),
        summary: format!("The subnet {} of the network {} has no free address", subnet.net, network.name),
        evidence,
        affected: format!("new containers and services in {}", network.name),
        hint,
        ..FindingKind::SubnetExhausted
            .finding(Place { network: Some(network.name.to_string()), ..Place::default() })
    })
}

fn small_devices(examination: &Examination<'_>) -> Option<Finding> {
    let mut counts = BTreeMap::<u16, usize>::new();
    examination.view.nodes().for_each(|(_, fact)| *counts.entry(fact.underlay_mtu).or_default() += 1);
    let (usual, _) = counts.into_iter().max_by_key(|(mtu, count)| (*count, *mtu))?;
    let small: Vec<_> = examination.view.nodes().filter(|(_, fact)| fact.underlay_mtu < usual).collect();
    let usual = examination.on_the_wire(usual);
    let place = examination.place(small.iter().map(|(node, _)| *node));
    let evidence = small.iter().map(|(node, fact)| {
        format!(
            "{} has an MTU of {}, most nodes have {usual}",
            examination.intent.hostname(*node),
            examination.on_the_wire(fact.underlay_mtu)
        )
    });
    (!small.is_empty()).then(|| Finding {
        summary: format!(
            "On {}, the network device has a smaller MTU than on the other nodes",
            list(&place.nodes)
        ),
        evidence: evidence.collect(),
        affected: "traffic to and from there uses smaller packets, and large datagrams are fragmented"
            .to_owned(),
        hint: format!("if that is not intended, run `ip link set DEVICE mtu {usual}` there"),
        ..FindingKind::SmallMtu.finding(place)
    })
}
