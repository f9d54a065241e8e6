//! The shared addresses of networks with multicast. No node is granted one, and no service has one as its virtual address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{Labels, Level, Multicast, NetworkId, Subnet};
use overlay_api::{ApiError, ErrorCode, NetworkUpdate};

use super::{Command, Intent, IntentError, MulticastError, Reply};
use crate::cluster::model::Network;

impl Intent {
    /// Below the fifth level, the labels are a user's own, and entries of the log must keep their meaning.
    fn checked_multicast(&self, network: NetworkId) -> Option<&Multicast> {
        self.networks.get(&network)?.multicast.as_ref().filter(|_| self.level() >= Level::FIFTH)
    }

    /// The shared addresses of a network.
    pub(super) fn shared_addresses(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.checked_multicast(network).into_iter().flat_map(|multicast| multicast.shared.keys().copied())
    }

    /// What an address is, if it can be neither shared nor virtual.
    pub(super) fn why_not_reservable(
        &self,
        network: NetworkId,
        subnet: &Subnet,
        address: IpAddr,
    ) -> Option<String> {
        if !subnet.is_endpoint(address) {
            return Some("that of the gateway or of the subnet itself".to_owned());
        }
        let block = self.block_of(network, address)?;
        Some(format!("set aside for the containers of {}", self.hostname(block.node)))
    }

    /// The addresses of a network that no block may contain.
    pub(super) fn reserved_in(&self, network: NetworkId) -> BTreeSet<IpAddr> {
        self.vips_in(network).into_iter().chain(self.shared_addresses(network)).collect()
    }

    pub(super) fn check_not_shared(&self, network: &Network, address: IpAddr) -> Result<(), MulticastError> {
        match self.checked_multicast(network.id).and_then(|multicast| multicast.shared.get(&address)).cloned()
        {
            Some(service) => Err(MulticastError::Shared { address, network: network.name.clone(), service }),
            None => Ok(()),
        }
    }
}

/// Checks the options of a new or changed network.
pub(super) fn check(intent: &Intent, network: &Network) -> Result<(), MulticastError> {
    if intent.level() < Level::FIFTH {
        return Ok(());
    }
    Multicast::of_labels(&network.labels)
        .map_err(|error| MulticastError::Invalid { what: error.to_string() })?;
    for address in network.multicast.iter().flat_map(|it| it.shared.keys().copied()) {
        let subnet = network.subnet_of(address);
        let what = match (subnet, intent.service_with_vip(network.id, address)) {
            (None, _) => Some("in none of its subnets".to_owned()),
            (_, Some(service)) => Some(format!("the virtual address of the service {}", service.name)),
            (Some(subnet), None) => intent.why_not_reservable(network.id, subnet, address),
        };
        let Some(what) = what else { continue };
        let free = subnet.map(|subnet| intent.free_ranges(network, subnet)).unwrap_or_default();
        return Err(MulticastError::NotFree { address, network: network.name.clone(), what, free });
    }
    Ok(())
}

/// The labels of a network after a change.
fn changed_labels(network: &Network, change: &NetworkUpdate) -> Labels {
    let mut labels = network.labels.clone();
    let is_on = change.multicast.unwrap_or(network.multicast.is_some());
    let mut multicast = network.multicast.clone().unwrap_or_default();
    multicast.shared.retain(|address, _| !change.shared_addresses_rm.contains(address));
    multicast.shared.extend(change.shared_addresses_add.clone());
    Multicast::remove_labels(&mut labels);
    Multicast::add_labels(&mut labels, is_on, multicast.into_shared());
    labels
}

pub(super) fn update(
    intent: &mut Intent,
    id: NetworkId,
    change: &NetworkUpdate,
) -> Result<Reply, IntentError> {
    let unknown = || IntentError::NoSuchNetwork { reference: id.to_string() };
    let before = intent.networks.get(&id).ok_or_else(unknown)?;
    let mut network = Network { labels: changed_labels(before, change), multicast: None, ..before.clone() };
    network.read_labels(intent.level());
    check(intent, &network)?;
    intent.version += u64::from(network != *before);
    intent.networks.insert(id, network.clone());
    Ok(Reply::Network(network))
}

impl Command {
    /// The command that changes a network as a user asks. `None` if it is so already: that must not raise the level.
    ///
    /// # Errors
    /// An address to remove is not shared.
    pub fn of_update(network: &Network, change: NetworkUpdate) -> Result<Option<Self>, ApiError> {
        let name = &network.name;
        let is_shared =
            |address: &IpAddr| network.multicast.as_ref().is_some_and(|it| it.shared.contains_key(address));
        if let Some(address) = change.shared_addresses_rm.iter().find(|address| !is_shared(address)) {
            let error =
                ApiError::new(ErrorCode::NotFound, format!("{address} is no shared address of {name}"));
            return Err(
                error.hint(format!("`overlayctl network inspect {name}` lists them among the labels"))
            );
        }
        let after = Multicast::of_labels(&changed_labels(network, &change));
        let changes = after.is_err() || after != Multicast::of_labels(&network.shown_labels());
        Ok(changes.then_some(Self::UpdateNetwork { id: network.id, change }))
    }
}
