//! The shared addresses of networks with multicast. No node is granted one, and no service has one as its virtual address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Level, Multicast, Name, Network, NetworkId};
use overlay_api::{ApiError, ErrorCode, NetworkUpdate};

use super::{Batch, Intent, MulticastError, UpdateNetwork};

impl Intent {
    /// Below the fifth level, the labels are a user's own, and entries of the log must keep their meaning.
    fn shared_in(&self, network: NetworkId) -> BTreeMap<IpAddr, Name> {
        let network = self.networks.get(&network).filter(|_| self.level() >= Level::FIFTH);
        network.and_then(Network::multicast).unwrap_or_default().shared
    }

    /// The shared addresses of a network.
    pub(super) fn shared_addresses(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> + use<> {
        self.shared_in(network).into_keys()
    }

    /// The addresses of a network that no block may contain.
    pub(super) fn reserved_in(&self, network: NetworkId) -> BTreeSet<IpAddr> {
        self.vips_in(network).into_iter().chain(self.shared_addresses(network)).collect()
    }

    pub(super) fn check_not_shared(&self, network: &Network, address: IpAddr) -> Result<(), MulticastError> {
        match self.shared_in(network.id).remove(&address) {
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
    let multicast = Multicast::of_labels(&network.labels)
        .map_err(|error| MulticastError::Invalid { what: error.to_string() })?;
    for address in multicast.unwrap_or_default().shared.into_keys() {
        let subnet = network.subnet_of(address);
        let what = if subnet.is_none() {
            "in none of its subnets".to_owned()
        } else if subnet.is_some_and(|subnet| !subnet.is_endpoint(address)) {
            "that of the gateway or of the subnet itself".to_owned()
        } else if let Some(block) = intent.block_of(network.id, address) {
            format!("set aside for the containers of {}", intent.hostname(block.node))
        } else if let Some(service) = intent.service_with_vip(network.id, address) {
            format!("the virtual address of the service {}", service.name)
        } else {
            continue;
        };
        let free = subnet.map(|subnet| intent.free_ranges(network, subnet)).unwrap_or_default();
        return Err(MulticastError::NotFree { address, network: network.name.clone(), what, free });
    }
    Ok(())
}

impl Batch {
    /// The batch that changes a network as a user asks.
    ///
    /// # Errors
    /// An address to remove is not shared.
    pub fn of_update(network: &Network, update: &NetworkUpdate) -> Result<Self, ApiError> {
        let before = network.multicast();
        let mut labels = network.labels.clone();
        labels.retain(|key, _| key != Multicast::LABEL && key != Multicast::SHARED_LABEL);
        if update.multicast.unwrap_or(before.is_some()) {
            labels.insert(Multicast::LABEL.to_owned(), true.to_string());
        }
        let mut shared = before.unwrap_or_default().shared;
        if let Some(address) =
            update.shared_addresses_rm.iter().find(|address| shared.remove(address).is_none())
        {
            let error = ApiError::new(
                ErrorCode::NotFound,
                format!("{address} is no shared address of {}", network.name),
            );
            return Err(error
                .hint(format!("`overlayctl network inspect {}` lists them among the labels", network.name)));
        }
        shared.extend(update.shared_addresses_add.clone());
        if !shared.is_empty() {
            labels.insert(Multicast::SHARED_LABEL.to_owned(), Multicast::list(shared));
        }
        let update = UpdateNetwork { id: network.id, options: network.options.clone(), labels };
        Ok(Self { update_networks: vec![update], ..Self::default() })
    }
}
