//! Commands that change networks. As in `apply`, all checks come before the first change.

use std::collections::BTreeSet;

use overlay_api::model::{Labels, NetworkId, NetworkOptions, Vni};

use super::{CreateNetwork, Intent, IntentError, Reply, ServiceError, constraints, multicast, subnets};
use crate::cluster::model::Network;

/// The lowest VNI for new networks. Lower VNIs, which include all VLAN ids, are left to other users of VXLAN.
const FIRST_VNI: u32 = 4097;

pub(super) fn create(intent: &mut Intent, request: &CreateNetwork) -> Result<Reply, IntentError> {
    if let Some(network) = intent.networks.get(&request.id) {
        // Ids are random, so this is the same command again: the proposer did not get the first reply and retried.
        return Ok(Reply::Network(network.clone()));
    }
    if intent.network_named(&request.name).is_some() {
        return Err(IntentError::NetworkExists { name: request.name.clone() });
    }
    let mut network = Network {
        id: request.id,
        name: request.name.clone(),
        vni: free_vni(intent)?,
        subnets: subnets::of_new_network(intent, request)?,
        options: request.options.clone(),
        labels: request.labels.clone(),
        multicast: None,
    };
    network.read_labels(intent.level());
    check_options(intent, &network)?;
    subnets::check_overlap(intent, &network)?;
    intent.networks.insert(network.id, network.clone());
    intent.version += 1;
    Ok(Reply::Network(network))
}

pub(super) fn remove(intent: &mut Intent, id: NetworkId) -> Result<Reply, IntentError> {
    let Some(network) = intent.networks.get(&id) else {
        return Err(IntentError::NoSuchNetwork { reference: id.to_string() });
    };
    if let Some(service) = intent.services_in(id).next() {
        let network = network.name.clone();
        let service = service.name.clone();
        return Err(ServiceError::NetworkInUse { network, service }.into());
    }
    intent.networks.remove(&id);
    intent.grants.remove(&id);
    intent.version += 1;
    Ok(Reply::Done)
}

pub(super) fn update(
    intent: &mut Intent,
    id: NetworkId,
    options: &NetworkOptions,
    labels: &Labels,
) -> Result<(), IntentError> {
    let before =
        intent.networks.get(&id).ok_or_else(|| IntentError::NoSuchNetwork { reference: id.to_string() })?;
    let options = NetworkOptions { internal: before.options.internal, ..options.clone() };
    let mut network = Network { options, labels: labels.clone(), multicast: None, ..before.clone() };
    network.read_labels(intent.level());
    check_options(intent, &network)?;
    if before.options.allow_overlap && !network.options.allow_overlap {
        subnets::check_overlap(intent, &network)?;
    }
    intent.networks.insert(id, network);
    Ok(())
}

fn check_options(intent: &Intent, network: &Network) -> Result<(), IntentError> {
    if let Some(mtu) = network.options.mtu.filter(|mtu| !network.mtu_range().contains(mtu)) {
        let (lowest, highest) = network.mtu_range().into_inner();
        return Err(IntentError::MtuOutOfRange { mtu, lowest, highest });
    }
    multicast::check(intent, network)?;
    constraints::check_count(&network.options.constraints)
}

fn free_vni(intent: &Intent) -> Result<Vni, IntentError> {
    let taken: BTreeSet<Vni> = intent.networks.values().map(|network| network.vni).collect();
    (FIRST_VNI..=Vni::MAX)
        .filter_map(|value| Vni::new(value).ok())
        .find(|vni| !taken.contains(vni))
        .ok_or(IntentError::VnisExhausted { first: FIRST_VNI, last: Vni::MAX })
}
